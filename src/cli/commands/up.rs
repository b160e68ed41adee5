//! `dkv up`: runs a cluster, or one linked cluster for each region, on this machine.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::cli::certificates;
use crate::cli::output::{FAILED, USAGE, fail, print, warn};
use crate::cli::supervisor::Engines;
use crate::cli::up::{self, Change, Error, NODES_MAX, Notice, Options, Ready};
use crate::core::shard::GROUPS_MAX;
use crate::lab::mesh::{Region, RoundTrips};
use crate::server::client::Login;
use crate::server::embed::config::engine;
use crate::server::node::EngineKind;

const NOT_WITH_REGIONS: [&str; 6] = ["shards", "spares", "tls", "record", "demo", "demo_port"];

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
    /// Engine of all members, or of each one: memory, redb, fjall or disk; a member keeps its engine unless this names another [default: memory]
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', value_parser = engine::engine)]
    engine: Vec<EngineKind>,
    /// Size of the cache of each member on disk, such as 64MiB; at least 1MiB [default: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = engine::cache_size)]
    cache_bytes: Option<u64>,
    /// Use TLS for peers and clients in this and all later runs; certificates are created in the data
    /// directory
    #[arg(long)]
    tls: bool,
    /// Replace the members whose data directories are gone; a majority must be left
    #[arg(long)]
    replace: bool,
    /// Record each member's consensus inputs in this directory, for `dkv replay`
    #[arg(long, value_name = "DIRECTORY")]
    record: Option<PathBuf>,
    /// Serve a page that injects faults and shows how the cluster recovers
    #[arg(long, conflicts_with = "tls")]
    demo: bool,
    /// Port of the demo page [default: any free port]
    #[arg(long, value_name = "PORT", requires = "demo", value_parser = clap::value_parser!(u16).range(1024..))]
    demo_port: Option<u16>,
    /// Run a cluster for each of 2 to 5 regions, such as eu,us,ap, and link them with delays between them
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', conflicts_with_all = NOT_WITH_REGIONS)]
    regions: Vec<String>,
    /// Round trips between regions, from 0 to 500 milliseconds [default: us-ap=120,eu-ap=200, and otherwise 80]
    #[arg(long, value_name = "A-B=MS,…", value_delimiter = ',', requires = "regions", conflicts_with_all = NOT_WITH_REGIONS)]
    rtt: Vec<String>,
    /// Prefix of the keys that the regions replicate; may be repeated
    #[arg(long, default_value = "/global/", requires = "regions", conflicts_with_all = NOT_WITH_REGIONS)]
    prefix: Vec<String>,
    #[command(flatten)]
    login: Login,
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
        replace: arguments.replace,
        login: arguments.login.clone(),
        record: arguments.record.clone(),
        demo_port: arguments.demo.then(|| arguments.demo_port.unwrap_or(0)),
    };
    let result = if arguments.regions.is_empty() {
        up::run(&options, &|notice| show("", notice))
    } else {
        let round_trips = match RoundTrips::parse(&arguments.regions, &arguments.rtt) {
            Ok(round_trips) => round_trips,
            Err(error) => return fail(USAGE, &error),
        };
        let notify = |region: &str, notice: Notice<'_>| show(&format!("{region}/"), notice);
        up::regions::run(&options, &round_trips, &arguments.prefix, &notify, &|data, regions| {
            print(&region_instructions(data, regions, &round_trips, &arguments.prefix)).unwrap_or(());
        })
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ (Error::Engines(_) | Error::Shards(_))) => fail(USAGE, &error),
        Err(error) => fail(FAILED, &error),
    }
}

/// Prints a notice, with `scope` before the name of a member. The cluster keeps running if standard output is closed.
fn show(scope: &str, notice: Notice<'_>) {
    match notice {
        Notice::Ready(ready) => print(&instructions(&ready)).unwrap_or(()),
        Notice::Member { name, change } => match change {
            Change::Serving { message } => print(&format!("{scope}{message}\n")).unwrap_or(()),
            Change::Restarting(status) => {
                warn(&format_args!("{scope}{name} exited ({status}) and will be restarted"))
            }
            Change::GivenUp(status) => {
                warn(&format_args!(
                    "{scope}{name} exited ({status}) and will not be restarted: it keeps failing during startup"
                ));
            }
            Change::Added => {}
            Change::NotAdded(reason) => {
                warn(&format_args!("cannot add the spare {scope}{name} yet: {reason}"))
            }
            Change::Removed => {
                print(&format!("{scope}{name} was removed from the cluster and will not be restarted\n"))
                    .unwrap_or(());
            }
            Change::Failed(error) => warn(&error),
        },
        Notice::Converting { name, from, to } => {
            warn(&format_args!("{scope}{name} converts its data from {from} to {to}"))
        }
        Notice::UnusedCache => eprintln!("dkv: {}", engine::UNUSED_CACHE),
        Notice::StillStarting { names, elapsed } => {
            warn(&format_args!(
                "still waiting for {scope}{} after {} s",
                names.join(&format!(", {scope}")),
                elapsed.as_secs()
            ));
        }
        Notice::ClusterReplaced { data } => {
            warn(&format_args!(
                "the cluster in {} has lost all its data; starting a new one",
                data.display()
            ));
        }
        Notice::PortChanged { name, usual, port } => {
            let last = usual.saturating_add(2);
            warn(&format_args!(
                "{scope}{name} uses port {port} for this run, because a port from {usual} to {last} is in use"
            ));
        }
        Notice::NotSaved(error) => warn(&format_args!("cannot record the state of the members: {error}")),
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

/// How to use linked clusters. There are at least two regions and one prefix.
fn region_instructions(
    data: &Path,
    regions: &[Region],
    round_trips: &RoundTrips,
    prefixes: &[String],
) -> String {
    let width = regions.iter().map(|region| region.name.len()).max().unwrap_or_default();
    let line = |Region { name, addresses }: &Region| {
        format!("  {name:<width$}  {}  http://{}/\n", addresses.join(","), addresses[0])
    };
    let [here, there] = [0, 1].map(|region| &regions[region].addresses[0]);
    let key = format!("'{}hello'", prefixes[0].replace('\'', r"'\''"));
    format!(
        "{} linked regions, data in {}\nRound trips: {round_trips}\n\n{}\n\
         Every region can write the keys under {}. Of two concurrent writes to a key, one is lost.\n\n  \
         dkv put {key} world --endpoints {here}\n  dkv get {key} --endpoints {there}\n  \
         dkv geo status --endpoints {there}\n\n\
         Ctrl-C stops the clusters. The same command restarts them with their data.\n",
        regions.len(),
        data.display(),
        regions.iter().map(line).collect::<String>(),
        prefixes.join(" and "),
    )
}
