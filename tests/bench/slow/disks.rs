//! One client for each member puts keys, while `strace` delays every sync of every member.

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::{Cluster, SIZE, encode, highest_term, in_parallel, port_for, post};
use crate::members::{Result, command};

/// How long `strace` gets to attach to all threads.
const ATTACH_TIME: Duration = Duration::from_secs(1);
const PUT_PAUSE: Duration = Duration::from_millis(200);

/// Whether each put was acknowledged.
fn put_until(end: Instant, client: u16) -> Vec<bool> {
    let request = json!({"key": encode(format!("k{client}")), "value": encode("v")});
    let mut outcomes = Vec::new();
    while Instant::now() < end {
        sleep(PUT_PAUSE);
        outcomes.push(post(port_for(client), "kv/put", &request).is_ok());
    }
    outcomes
}

pub(crate) fn measure(mut cluster: Cluster, sync_time: Duration, length: Duration) -> Result<String> {
    let first_term = highest_term()?;
    let delay = format!("inject=fsync,fdatasync:delay_enter={}", sync_time.as_micros());
    for id in cluster.process_ids() {
        let strace = command("strace", &format!("-f -e trace=fsync,fdatasync -e {delay} -p {id}"));
        cluster.run_beside(strace, Stdio::null())?;
    }
    sleep(ATTACH_TIME);

    let end = Instant::now() + length;
    let outcomes = in_parallel(SIZE, |client| put_until(end, client)).concat();
    let acknowledged = outcomes.iter().filter(|&&is_acknowledged| is_acknowledged).count();
    let new_terms = highest_term()? - first_term;
    Ok(format!("{acknowledged} of {} puts acknowledged, {new_terms} new terms", outcomes.len()))
}
