//! Runs the same loads against three etcd members and three dkv members per engine, on the same machine and disk.
//!
//! Each load runs against one cluster after the other, so all meet the same conditions. Members and
//! clients share the machine, so the ratios say more than the single figures. The fsync latency shows whether the disk
//! really syncs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Error;
use super::cluster::{Cluster, System, wait_for_history};
use super::load::{Load, Measurement, Operation, measure};
use crate::node::EngineKind;
use crate::tools::up::data_directory;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_600;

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

/// The results of one load on one engine.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) load: &'static str,
    pub(crate) engine: String,
    clients: u16,
    pub(crate) dkv: Measurement,
    pub(crate) etcd: Measurement,
    /// dkv's throughput divided by etcd's.
    pub(crate) ratio: f64,
}

/// What is compared.
pub(crate) struct Settings<'a> {
    pub(crate) data: Option<&'a Path>,
    /// Each engine gets its own cluster.
    pub(crate) engines: &'a [EngineKind],
    pub(crate) is_puts_only: bool,
    /// The duration of each load against each cluster.
    pub(crate) duration: Duration,
    pub(crate) value_bytes: u32,
    pub(crate) keys: u64,
}

/// Starts all clusters and runs each load against each. Fails if a request fails.
pub(crate) async fn run(settings: &Settings<'_>) -> Result<Comparison, Error> {
    let Settings { data, engines, is_puts_only, duration, value_bytes, keys } = *settings;
    let data = data_directory(data)?;
    let sync_ms = sync_ms(&data).map_err(|source| Error::Sync { path: data.clone(), source })?;
    let mut etcd = Cluster::start(System::Etcd, &data, FIRST_PORT)?;
    let mut clusters: Vec<(EngineKind, Cluster)> = Vec::new();
    for &engine in engines {
        if clusters.iter().all(|(started, _)| *started != engine) {
            let first_port = FIRST_PORT + 100 * (1 + clusters.len() as u16);
            clusters.push((engine, Cluster::start(System::Dkv(engine), &data, first_port)?));
        }
    }
    let leader = etcd.wait_for_leader().await?;
    for (_, dkv) in &mut clusters {
        dkv.wait_for_leader().await?;
        wait_for_history(&dkv.connect(0).await?).await?;
    }
    let etcd_version = etcd.status(leader).await?.version;
    let mut loads = Vec::new();
    for (name, operation, clients) in LOADS {
        if is_puts_only && operation != Operation::Put {
            continue;
        }
        let run = async |cluster: &Cluster| {
            let load = Load { operation, clients, value_bytes, keys };
            let measurement = measure(load, &cluster.endpoints(), duration).await?;
            measurement.check().map_err(|source| Error::Comparison {
                system: cluster.system,
                load: name,
                source,
            })?;
            Ok::<_, Error>(measurement)
        };
        let etcd = run(&etcd).await?;
        for (engine, cluster) in &clusters {
            let (engine, dkv, etcd) = (engine.to_string(), run(cluster).await?, etcd.clone());
            loads.push(Row {
                load: name,
                engine,
                clients,
                ratio: dkv.per_second / etcd.per_second,
                dkv,
                etcd,
            });
        }
    }
    etcd.stop().await;
    for (_, dkv) in clusters {
        dkv.stop().await;
    }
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
