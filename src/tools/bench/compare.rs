//! Runs the same loads against three etcd members and three dkv members, on the same machine and disk.
//!
//! Each load runs against one cluster and then at once against the other, so both meet the same conditions. Members and
//! clients share the machine, so the ratios say more than the single figures. The fsync latency shows whether the disk
//! really syncs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Error;
use super::cluster::{Cluster, System};
use super::load::{Load, Measurement, Operation, measure};
use crate::tools::up::data_directory;

const KEYS: u64 = 10_000;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 22_379;

/// The name, the operation and the number of clients of each load.
const LOADS: [(&str, Operation, u16); 5] = [
    ("puts, 64 clients", Operation::Put, 64),
    ("puts, 1 client", Operation::Put, 1),
    ("linearizable reads, 64 clients", Operation::Get, 64),
    ("serializable reads, 64 clients", Operation::SerializableGet, 64),
    ("transactions, 64 clients", Operation::Txn, 64),
];

/// The results of all loads.
#[derive(Serialize)]
pub(crate) struct Comparison {
    pub(crate) etcd_version: String,
    /// The median latency of an fsync.
    pub(crate) sync_ms: f64,
    pub(crate) loads: Vec<Row>,
}

/// The results of one load.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) load: &'static str,
    clients: u16,
    pub(crate) dkv: Measurement,
    pub(crate) etcd: Measurement,
    /// dkv's throughput divided by etcd's.
    pub(crate) ratio: f64,
}

/// Starts both clusters and runs each load against each for `duration`. Fails if a request fails.
pub(crate) async fn run(
    data: Option<&Path>,
    duration: Duration,
    value_bytes: u32,
) -> Result<Comparison, Error> {
    let data = data_directory(data)?;
    let sync_ms = sync_ms(&data).map_err(|source| Error::Sync { path: data.clone(), source })?;
    let mut etcd = Cluster::start(System::Etcd, &data, FIRST_PORT)?;
    let mut dkv = Cluster::start(System::Dkv, &data, FIRST_PORT + 100)?;
    let leader = etcd.wait_for_leader().await?;
    dkv.wait_for_leader().await?;
    dkv.wait_for_history().await?;
    let etcd_version = etcd.status(leader).await?.version;
    let mut loads = Vec::new();
    for (name, operation, clients) in LOADS {
        let run = async |cluster: &Cluster| {
            let load = Load { operation, clients, value_bytes, keys: KEYS };
            let measurement = measure(load, &cluster.endpoints(), duration).await?;
            measurement.check().map_err(|source| Error::Comparison {
                system: cluster.system,
                load: name,
                source,
            })?;
            Ok::<_, Error>(measurement)
        };
        let (etcd, dkv) = (run(&etcd).await?, run(&dkv).await?);
        loads.push(Row { load: name, clients, ratio: dkv.per_second / etcd.per_second, dkv, etcd });
    }
    etcd.stop().await;
    dkv.stop().await;
    Ok(Comparison { etcd_version, sync_ms, loads })
}

/// The median latency of a small write and its fsync.
fn sync_ms(data: &Path) -> io::Result<f64> {
    fs::create_dir_all(data)?;
    let path = data.join(format!("bench-sync-{}", std::process::id()));
    let mut file = File::create_new(&path)?;
    let mut times = Vec::new();
    for _ in 0..101 {
        let begin = Instant::now();
        file.write_all(&[0; 512])?;
        file.sync_data()?;
        times.push(begin.elapsed());
    }
    fs::remove_file(path)?;
    times.sort_unstable();
    Ok(times[times.len() / 2].as_secs_f64() * 1e3)
}
