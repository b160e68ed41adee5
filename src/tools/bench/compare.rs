//! `dkv bench compare`: the same loads against three members of etcd and three of dkv, on this machine, with everything written
//! to the same disk.
//!
//! Each load is put to one right after the other, while the other has nothing to do, so that both meet the same machine.
//! Members and clients share it: ratios say more than single figures. How long a sync of the disk takes is
//! measured first, for those who want to know whether it was one.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use tokio::process::Command;

use super::cluster::{Cluster, Data, MEMBERS, System};
use super::{Load, Loop, Measured};

const KEYS: u64 = 10_000;

/// The first member's port for clients, if it is free.
const FIRST_PORT: u16 = 22_379;

/// What is compared: a name, the load, how many clients.
const LOADS: [(&str, Load, u16); 4] = [
    ("puts, 64 clients", Load::Put, 64),
    ("puts, 1 client", Load::Put, 1),
    ("linearizable reads, 64 clients", Load::Get, 64),
    ("serializable reads, 64 clients", Load::Sget, 64),
];

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// How long each load is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The size of values, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_bytes: u32,
    #[command(flatten)]
    data: Data,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Runs everything and returns a table; fails if a request did.
pub(crate) async fn run(arguments: &Arguments) -> Result<String, String> {
    let version = Command::new("etcd").arg("--version").output().await;
    let version = version.map_err(|error| format!("cannot run `etcd`, which this needs: {error}"))?;
    let version = String::from_utf8_lossy(&version.stdout);
    let version = version.lines().next().and_then(|line| line.split_whitespace().last()).unwrap_or("?");
    let data = arguments.data.directory()?;
    let sync_ms = sync_ms(&data).map_err(|error| format!("{}: {error}", data.display()))?;
    let rows = rows(arguments, &data).await?;
    if arguments.json {
        let loads: Vec<_> = rows.iter().map(Row::object).collect();
        return Ok(format!("{}\n", json!({ "etcd_version": version, "sync_ms": sync_ms, "loads": loads })));
    }
    let mut text = format!("{:<30}{:^27}{:^27}\n{:<30}", "", "dkv", format!("etcd {version}"), "");
    text.push_str(&format!("{:>9}{:>9}{:>9}", "/s", "p50 ms", "p99 ms").repeat(2));
    text.push_str("  dkv/etcd\n");
    rows.iter().for_each(|row| text.push_str(&row.line()));
    text.push_str(&format!(
        "\n{MEMBERS} members each on this machine, {} s for each load, values of {} bytes; a sync takes {sync_ms:.2} ms\n",
        arguments.seconds, arguments.value_bytes,
    ));
    Ok(text)
}

/// Starts both clusters, puts every load to both, and stops them.
async fn rows(arguments: &Arguments, data: &Path) -> Result<Vec<Row>, String> {
    let mut etcd = Cluster::start(System::Etcd, data, FIRST_PORT)?;
    let mut dkv = Cluster::start(System::Dkv, data, FIRST_PORT + 100)?;
    etcd.has_leader().await?;
    dkv.has_leader().await?;
    let mut rows = Vec::new();
    for (name, load, clients) in LOADS {
        let options = |cluster: &Cluster| Loop {
            clients,
            seconds: arguments.seconds,
            value_bytes: arguments.value_bytes,
            keys: KEYS,
            json: false,
            endpoints: cluster.endpoints(),
        };
        let of_etcd = etcd.measure(load, &options(&etcd)).await?;
        let of_dkv = dkv.measure(load, &options(&dkv)).await?;
        rows.push(Row { name, clients, dkv: of_dkv, etcd: of_etcd });
    }
    etcd.stop().await?;
    dkv.stop().await?;
    Ok(rows)
}

/// What came of a load.
struct Row {
    name: &'static str,
    clients: u16,
    dkv: Measured,
    etcd: Measured,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.dkv.per_second() / self.etcd.per_second()
    }

    fn line(&self) -> String {
        let part = |of: &Measured| {
            format!("{:>9.0}{:>9.2}{:>9.2}", of.per_second(), of.milliseconds(500), of.milliseconds(990))
        };
        format!("{:<30}{}{}{:>10.2}\n", self.name, part(&self.dkv), part(&self.etcd), self.ratio())
    }

    fn object(&self) -> Value {
        json!({
            "load": self.name, "clients": self.clients, "dkv": self.dkv.object(), "etcd": self.etcd.object(),
            "ratio": self.ratio(),
        })
    }
}

/// How long it takes until a few bytes are on disk: the median of some attempts.
fn sync_ms(data: &Path) -> std::io::Result<f64> {
    fs::create_dir_all(data)?;
    let path = data.join("bench-sync");
    let mut file = File::create(&path)?;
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
