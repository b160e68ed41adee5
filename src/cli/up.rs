//! `dkv up`: runs a cluster on this machine.

use std::path::PathBuf;
use std::process::ExitCode;

use super::{FAILED, USAGE, engine_flags, fail, print};
use crate::node::EngineKind;
use crate::shard::GROUPS_MAX;
use crate::tools::certificates;
use crate::tools::supervisor::Engines;
use crate::tools::up::{self, Change, Error, NODES_MAX, Notice, Options, Ready};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Number of members of a new cluster [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Divide the keys of a new cluster among this many Raft groups [default: an unsharded cluster]
    #[arg(long, value_name = "COUNT", conflicts_with = "demo", value_parser = clap::value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    shards: Option<u16>,
    /// Add spares until the cluster has this many, and let them replace members that are dead for 5 seconds
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    spares: Option<u8>,
    /// Transport between the members in this and later runs; quic creates peer certificates [default: tcp, then as in the previous run]
    #[arg(long, value_name = "TRANSPORT", value_parser = ["tcp", "quic"], conflicts_with = "demo")]
    peer_transport: Option<String>,
    /// Directory for the members' data directories [default: dkv in the user's data directory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
    /// The first member's client port; ports in use are skipped [default: 2379, then the ports of the previous run]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=60_000))]
    ports: Option<u16>,
    /// Engine of all members, or of each one: memory, redb, fjall or disk; data of another engine is converted
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', default_value = "memory", value_parser = engine_flags::engine)]
    engine: Vec<EngineKind>,
    /// Size of the cache of each member on disk, such as 64MiB; at least 1MiB [default: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = engine_flags::cache_size)]
    cache_bytes: Option<u64>,
    /// Use TLS for peers and clients in this and all later runs; certificates are created in the data
    /// directory
    #[arg(long)]
    tls: bool,
    /// Record each member's consensus inputs in this directory, for `dkv replay`
    #[arg(long, value_name = "DIRECTORY")]
    record: Option<PathBuf>,
    /// Serve a page that injects faults and shows how the cluster recovers
    #[arg(long, conflicts_with = "tls")]
    demo: bool,
    /// Port of the demo page [default: any free port]
    #[arg(long, value_name = "PORT", requires = "demo", value_parser = clap::value_parser!(u16).range(1024..))]
    demo_port: Option<u16>,
}

/// Runs the cluster until it is interrupted.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let options = Options {
        nodes: arguments.nodes,
        shards: arguments.shards,
        spares: arguments.spares.unwrap_or(0),
        quic: arguments.peer_transport.as_ref().map(|transport| transport == "quic"),
        data: arguments.data.clone(),
        first_port: arguments.ports,
        engines: Engines { kinds: arguments.engine.clone(), cache_bytes: arguments.cache_bytes },
        tls: arguments.tls,
        record: arguments.record.clone(),
        demo_port: arguments.demo.then(|| arguments.demo_port.unwrap_or(0)),
    };
    match up::run(&options, &show) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ (Error::Engines(_) | Error::Shards(_))) => fail(USAGE, &error),
        Err(error) => fail(FAILED, &error),
    }
}

/// Prints a notice. The cluster keeps running if standard output is closed.
fn show(notice: Notice<'_>) {
    match notice {
        Notice::Ready(ready) => print(&instructions(&ready)).unwrap_or(()),
        Notice::Member { name, change } => match change {
            Change::Serving { message } => print(&format!("{message}\n")).unwrap_or(()),
            Change::Restarting(status) => eprintln!("dkv: {name} exited ({status}) and will be restarted"),
            Change::GivenUp(status) => {
                eprintln!(
                    "dkv: {name} exited ({status}) and will not be restarted: it keeps failing during startup"
                );
            }
            Change::Added => {}
            Change::NotAdded(reason) => eprintln!("dkv: cannot add the spare {name} yet: {reason}"),
            Change::Removed => {
                print(&format!("{name} was removed from the cluster and will not be restarted\n"))
                    .unwrap_or(());
            }
            Change::Failed(error) => eprintln!("dkv: {error}"),
        },
        Notice::Converting { name, from, to } => {
            eprintln!("dkv: {name} converts its data from {from} to {to}")
        }
        Notice::StillStarting { names, elapsed } => {
            eprintln!("dkv: still waiting for {} after {} s", names.join(", "), elapsed.as_secs());
        }
        Notice::ClusterReplaced { data } => {
            eprintln!("dkv: the cluster in {} has lost all its data; starting a new one", data.display());
        }
        Notice::PortChanged { name, usual, port } => {
            let last = usual.saturating_add(2);
            eprintln!(
                "dkv: {name} uses port {port} for this run, because a port from {usual} to {last} is in use"
            );
        }
        Notice::NotSaved(error) => eprintln!("dkv: cannot record the state of the members: {error}"),
    }
}

/// How to use the cluster.
fn instructions(
    Ready { data, nodes, spares, is_sharded, endpoints, page, certificates }: &Ready<'_>,
) -> String {
    let members = match (endpoints.len(), *nodes) {
        (1, 1) => "1 member".to_owned(),
        (serving, _) if serving == *nodes => format!("{nodes} members"),
        (serving, _) => format!("{serving} of {nodes} members"),
    };
    let members = match spares {
        0 => members,
        1 => members + " including 1 spare",
        _ => format!("{members} including {spares} spares"),
    };
    let members = if *is_sharded { members + ", sharded" } else { members };
    let credentials = certificates.map(|directory| format!(" {}", certificates::of_clients(directory)));
    let flags = format!("--endpoints {}{}", endpoints.join(","), credentials.unwrap_or_default());
    format!(
        "{members}, data in {}\n\n  {page}\n  etcdctl {flags} put hello world\n  dkv get hello {flags}\n\n\
         Ctrl-C stops the cluster. The same command restarts it with its data.\n",
        data.display()
    )
}
