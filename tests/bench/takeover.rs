//! Measures the lag of a takeover, and for how long its switch holds writes.
//!
//! ```sh
//! cargo bench --profile dev --bench takeover -- ETCD DKV [MEGABYTES [LEASES]]
//! ```
//!
//! Three members of each program run on this machine, dkv's on disk. A client puts 1 KB at a fixed rate, without waiting
//! for replies. It first writes to etcd, and a watcher at dkv measures the time from etcd's reply to the event. It then
//! writes through dkv while `dkv takeover finish` runs.

mod members;

use std::collections::BTreeMap;
use std::env;
use std::time::{Duration, Instant};

use dkv::api::messages::{PutResponse, Request, RequestOp, TxnRequest};
use dkv::api::proto::{LeaseGrantRequest, WatchResponse};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tonic::Streaming;
use tonic::transport::Channel;

use self::members::{LARGE_QUOTA, Members, Result, call, command, put, report, watch};

/// The first client port of each cluster.
const ETCD_PORT: u16 = 28_820;
const DKV_PORT: u16 = 28_830;

const PUT_INTERVAL: Duration = Duration::from_millis(1);
const MEASURED_PUTS: usize = 20_000;
const TIMEOUT: Duration = Duration::from_secs(900);

/// A put that has succeeded.
struct Written {
    revision: i64,
    sent: Instant,
    answered: Instant,
}

/// Writes values of 10 KB, and grants leases.
async fn fill(etcd: &Channel, megabytes: usize, leases: usize) -> Result<()> {
    for batch in 0..megabytes {
        let puts = (0..100).map(|number| Request::Put(put(format!("data/{batch:05}/{number:02}"), 10_000)));
        let success = puts.map(|put| RequestOp { request: Some(put) }).collect();
        call::<()>(etcd.clone(), "/etcdserverpb.KV/Txn", TxnRequest { success, ..TxnRequest::default() })
            .await?;
    }
    for _ in 0..leases {
        call::<()>(etcd.clone(), "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl: 3600, id: 0 })
            .await?;
    }
    Ok(())
}

/// Puts keys at the fixed rate, for as long as `goes_on` accepts the number of the next put.
async fn load(channel: &Channel, goes_on: impl Fn(usize) -> bool) -> Result<Vec<Written>> {
    let mut ticks = interval(PUT_INTERVAL);
    let mut puts = JoinSet::new();
    for number in (0..).take_while(|number| goes_on(*number)) {
        let sent = ticks.tick().await.into_std();
        let reply =
            call(channel.clone(), "/etcdserverpb.KV/Put", put(format!("load/{}", number % 1000), 1000));
        puts.spawn(async move {
            let PutResponse { header, .. } = reply.await?;
            Ok(Written { revision: header.unwrap_or_default().revision, sent, answered: Instant::now() })
        });
    }
    puts.join_all().await.into_iter().collect()
}

/// When each revision of the load has reached the watcher.
async fn arrivals(mut stream: Streaming<WatchResponse>) -> Result<BTreeMap<i64, Instant>> {
    let mut arrived = BTreeMap::new();
    while arrived.len() < MEASURED_PUTS {
        let events = stream.message().await?.ok_or("the watch has ended")?.events;
        arrived.extend(events.into_iter().filter_map(|event| Some((event.kv?.mod_revision, Instant::now()))));
    }
    Ok(arrived)
}

async fn takeover(dkv: String, line: String) -> Result<()> {
    let begun = Instant::now();
    let arguments = format!("takeover {line} --endpoints 127.0.0.1:{DKV_PORT}");
    let status =
        tokio::process::Command::new(dkv).args(arguments.split(' ')).kill_on_drop(true).status().await?;
    println!("`{line}` took {:.1?}", begun.elapsed());
    if status.success() { Ok(()) } else { Err("the command has failed".into()) }
}

async fn measure(members: &mut Members, program: &str, megabytes: usize, leases: usize) -> Result<()> {
    let etcd = members.connect(ETCD_PORT).await?;
    let dkv = members.connect(DKV_PORT).await?;
    fill(&etcd, megabytes, leases).await?;
    takeover(program.to_owned(), format!("start --from 127.0.0.1:{ETCD_PORT}")).await?;

    let stream = watch(dkv.clone(), "load/", "load0").await?;
    let (direct, arrived) = tokio::try_join!(load(&etcd, |number| number < MEASURED_PUTS), arrivals(stream))?;
    report("put at etcd", direct.iter().map(|put| put.answered - put.sent));
    report("lag", direct.iter().map(|put| arrived[&put.revision].saturating_duration_since(put.answered)));

    let finish = tokio::spawn(takeover(program.to_owned(), "finish".to_owned()));
    let forwarded = load(&dkv, |_| !finish.is_finished()).await?;
    report("put at dkv during `finish`", forwarded.iter().map(|put| put.answered - put.sent));
    finish.await?
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // cargo adds `--bench`.
    let arguments = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let [etcd, dkv, sizes @ ..] = &arguments[..] else {
        return Err("usage: takeover ETCD DKV [MEGABYTES [LEASES]]".into());
    };
    let megabytes = sizes.first().map_or(Ok(1000), |text| text.parse())?;
    let leases = sizes.get(1).map_or(Ok(100), |text| text.parse())?;

    let mut members = Members::new("takeover")?;
    members.start(3, ETCD_PORT, || command(etcd, LARGE_QUOTA))?;
    members.start(3, DKV_PORT, || command(dkv, &format!("serve --engine disk {LARGE_QUOTA}")))?;
    timeout(TIMEOUT, measure(&mut members, dkv, megabytes, leases)).await?
}
