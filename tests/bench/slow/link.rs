//! Many clients put large values, while all traffic between the members shares 40 Mbit/s.
//!
//! At each member, another client reads a key and keeps a short lease alive.

use std::fmt;
use std::process::Stdio;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::{
    CLIENT_PORTS, Cluster, PEER_PORTS, READY, RETRY_PAUSE, SIZE, encode, etcdctl, highest_term, in_parallel,
    number, port_for, post, random_value, run,
};
use crate::members::Result;

const WRITERS: u16 = 33;
const VALUE_BYTES: usize = 1_000_000;
const LEASE_SECONDS: u64 = 5;

const READ_PAUSE: Duration = Duration::from_millis(100);
const FAILED_PUT_PAUSE: Duration = Duration::from_millis(500);

/// A lease whose client has given up needs this long to end.
const EXPIRY_TIME: Duration = Duration::from_secs(2 * LEASE_SECONDS);

/// The result of one run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) lost_leases: u64,
    pub(crate) new_terms: u64,
    pub(crate) slowest_read_s: f64,
    pub(crate) puts: usize,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome { lost_leases, new_terms, slowest_read_s, puts } = self;
        write!(f, "{lost_leases} leases lost, {new_terms} new terms, ")?;
        write!(f, "slowest read {slowest_read_s:.2} s, {puts} large puts")
    }
}

/// The totals and the extremes of several runs.
pub(crate) fn summary(runs: &[Outcome]) -> String {
    let total = |count: fn(&Outcome) -> u64| runs.iter().map(count).sum::<u64>();
    let lost = total(|run| run.lost_leases);
    let runs_with_loss = total(|run| u64::from(run.lost_leases > 0));
    let new_terms = total(|run| run.new_terms);
    let runs_with_election = total(|run| u64::from(run.new_terms > 0));
    let slowest = runs.iter().map(|run| run.slowest_read_s).fold(0.0, f64::max);
    let puts_min = runs.iter().map(|run| run.puts).min().unwrap_or_default();
    let puts_max = runs.iter().map(|run| run.puts).max().unwrap_or_default();
    format!(
        "{lost} leases lost in {runs_with_loss} runs, {new_terms} new terms in {runs_with_election} runs, \
         slowest read {slowest:.2} s, {puts_min} to {puts_max} large puts"
    )
}

/// Slows the packets from and to the peer ports. Those of the clients are not slowed.
fn limit_peer_traffic() -> Result<()> {
    run("tc", "qdisc add dev lo root handle 1: htb")?;
    run("tc", "class add dev lo parent 1: classid 1:1 htb rate 40mbit quantum 60000")?;
    run("tc", "qdisc add dev lo parent 1:1 bfifo limit 500000")?;
    for port in PEER_PORTS {
        for end in ["sport", "dport"] {
            run(
                "tc",
                &format!(
                    "filter add dev lo parent 1: protocol ip u32 match ip {end} {port} 0xffff flowid 1:1"
                ),
            )?;
        }
    }
    Ok(())
}

/// Returns how many puts were acknowledged.
fn put_until(end: Instant, writer: u16) -> usize {
    let request = json!({"key": encode(format!("bulk/{writer}")), "value": random_value(VALUE_BYTES)});
    // Writing the JSON for each put would take CPU time from the members.
    let body = request.to_string();
    let mut acknowledged = 0;
    while Instant::now() < end {
        match post(port_for(writer), "kv/put", &body) {
            Ok(_) => acknowledged += 1,
            Err(_) => sleep(FAILED_PUT_PAUSE),
        }
    }
    acknowledged
}

/// Returns the time of the slowest read. A read that fails is repeated for up to `timeout`.
fn read_until(end: Instant, reader: u16, timeout: Duration) -> Duration {
    let request = json!({"key": encode(READY)});
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        sleep(READ_PAUSE);
        let begun = Instant::now();
        while post(port_for(reader), "kv/range", &request).is_err() && begun.elapsed() < timeout {
            sleep(RETRY_PAUSE);
        }
        slowest = slowest.max(begun.elapsed());
    }
    slowest
}

/// Gives each member a client that keeps a lease alive. Each lease has one key.
fn hold_leases(cluster: &mut Cluster) -> Result<()> {
    for port in CLIENT_PORTS {
        let lease = number(&post(port, "lease/grant", &json!({"TTL": LEASE_SECONDS}))?, "ID")?;
        post(port, "kv/put", &json!({"key": encode(format!("owner/{port}")), "lease": lease}))?;
        cluster.run_beside(etcdctl(port, &format!("lease keep-alive {lease:x}")), Stdio::null())?;
    }
    Ok(())
}

fn lost_leases() -> Result<u64> {
    let request = json!({"key": encode("owner/"), "range_end": encode("owner0"), "count_only": true});
    let owners = post(CLIENT_PORTS.start, "kv/range", &request)?;
    Ok(u64::from(SIZE) - number(&owners, "count")?)
}

pub(crate) fn measure(mut cluster: Cluster, length: Duration) -> Result<Outcome> {
    hold_leases(&mut cluster)?;
    let first_term = highest_term()?;

    limit_peer_traffic()?;
    let end = Instant::now() + length;
    let readers = thread::spawn(move || in_parallel(SIZE, |reader| read_until(end, reader, length)));
    let puts: usize = in_parallel(WRITERS, |writer| put_until(end, writer)).into_iter().sum();
    let reads = readers.join().expect("a client does not panic");
    run("tc", "qdisc del dev lo root")?;

    sleep(EXPIRY_TIME);
    let lost_leases = lost_leases()?;
    let new_terms = highest_term()? - first_term;
    let slowest_read_s = reads.into_iter().max().unwrap_or_default().as_secs_f64();
    Ok(Outcome { lost_leases, new_terms, slowest_read_s, puts })
}
