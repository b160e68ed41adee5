//! `dkv up`: a whole cluster on this machine, each member a process of its own.
//!
//! A member that stops is started again, unless it no longer gets as far as serving clients. All stop when this process does,
//! however it ends: their standard input ends with it. With `--demo` they can be killed, cut off and slowed down from a page
//! ([`demo`]). What makes the members one cluster is kept beside them ([`Founding`]).

mod bootstrap;
mod demo;

use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(super) use self::bootstrap::kept_in;
use self::bootstrap::{Founding, NODES_MAX};
use self::demo::Demo;
use super::certificates as cert;
use crate::node::disk::Directory;
use crate::node::quota;

/// The token of clusters that nobody gave another one.
pub(crate) const DEFAULT_TOKEN: &str = "dkv";

/// What a member says, after its name, as soon as it does.
pub(crate) const SERVES: &str = "serves clients on";

/// Where clients of etcd look first.
const PORT: u16 = 2379;

/// How long members that had the ports may take to give them back, and how often that is looked at.
const PORTS_PATIENCE: Duration = Duration::from_secs(2);
const PORTS_PAUSE: Duration = Duration::from_millis(20);

/// How far the ports of two members are apart.
const PORTS_APART: u16 = 10;

/// Before a member that stopped is started again.
const PAUSE: Duration = Duration::from_secs(1);

/// If no further member serves for so long, clients are told of those that do.
const WELCOME: Duration = Duration::from_secs(5);

/// A member that ends so often in a row before it serves anybody is given up.
const STARTS_MAX: u32 = 3;

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// How many members a new cluster has [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Where they keep everything, a directory for each [default: dkv below the user's data directory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
    /// The first member's port for clients; others are taken if it is in use [default: 2379, and then the same ones again]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=60_000))]
    ports: Option<u16>,
    /// Members and clients speak TLS from now on, with certificates below the data
    #[arg(long)]
    tls: bool,
    /// Members record in this directory what happens to their consensus, for `dkv replay`
    #[arg(long, value_name = "DIRECTORY")]
    record: Option<PathBuf>,
    /// Serve a page that breaks the cluster and shows how it copes
    #[arg(long, conflicts_with = "tls")]
    demo: bool,
    /// The port of that page [default: any that is free]
    #[arg(long, value_name = "PORT", requires = "demo", value_parser = clap::value_parser!(u16).range(1024..))]
    demo_port: Option<u16>,
}

/// A member's name and its two ports.
pub(super) struct Place {
    pub(super) name: String,
    pub(super) clients: u16,
    pub(super) peers: u16,
}

impl Place {
    /// Where clients find the member.
    fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.clients)
    }

    /// All ports that the member may need.
    fn ports(&self) -> RangeInclusive<u16> {
        self.clients..=self.behind_links()
    }

    /// Where the member listens for others if there are links at the port where they look for it.
    fn behind_links(&self) -> u16 {
        self.peers + 1
    }
}

/// What a member's process is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    /// Running; it is started again if it ends.
    Running,
    /// Killed, until further notice.
    Killed,
    /// Stopped for good.
    Over,
}

/// The settings of `dkv serve` for how much memory keys may take, and for how much it tells, as the environment has them.
const QUOTA: &str = "DKV_QUOTA_BACKEND_BYTES";
const LOG_LEVEL: &str = "DKV_LOG_LEVEL";

/// What all members have in common.
struct Common<'a> {
    taken: &'a Directory,
    data: &'a Path,
    founding: Founding,
    certificates: Option<PathBuf>,
    recordings: Option<&'a Path>,
    /// How much memory the keys of each may take, unless the environment says it.
    quota_bytes: u64,
    /// The port of the page that can break the links between them, if there is to be one: 0 is any.
    demo: Option<u16>,
}

/// Where programs keep data of this user.
pub(super) fn default_data() -> Option<PathBuf> {
    let given = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    given.or_else(|| Some(std::env::home_dir()?.join(".local/share"))).map(|data| data.join("dkv"))
}

/// Whether a member whose port for clients this is can have the ports that it needs.
fn is_free(port: u16) -> bool {
    (port..port + 3).all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
}

/// Ports for so many members: those that they had, as far as these are free, and else the first free ones from `base` on.
///
/// # Errors
/// There are none.
pub(super) fn places(nodes: u16, had: &[u16], base: u16) -> Result<Vec<Place>, String> {
    let is_nobodys = |port: &u16| had.iter().all(|had| had.abs_diff(*port) > 2) && is_free(*port);
    let mut others = (base..u16::MAX - 2).step_by(usize::from(PORTS_APART)).filter(is_nobodys);
    let place = |number: u16| {
        let same = had.get(usize::from(number) - 1).copied().filter(|port| is_free(*port));
        let port = same.or_else(|| others.next()).ok_or_else(|| format!("no free ports from {base} on"))?;
        Ok(Place { name: format!("n{number}"), clients: port, peers: port + 1 })
    };
    (1..=nodes).map(place).collect()
}

/// The members' ports: the same ones each time, so that clients find them, unless somebody wants others. Whose port is taken has
/// another one until the next start.
fn settle(founding: &mut Founding, data: &Directory, wanted: Option<u16>) -> Result<Vec<Place>, String> {
    let are_wanted = wanted.is_none_or(|port| founding.ports.first() == Some(&port));
    let had = if are_wanted { founding.ports.clone() } else { Vec::new() };
    // Members that have just been killed may still be at it.
    let end = Instant::now() + PORTS_PATIENCE;
    while !had.iter().all(|port| is_free(*port)) && Instant::now() < end {
        thread::sleep(PORTS_PAUSE);
    }
    let places = places(founding.nodes, &had, wanted.unwrap_or(PORT))?;
    for (Place { name, clients, .. }, had) in
        places.iter().zip(&had).filter(|(place, had)| place.clients != **had)
    {
        eprintln!(
            "dkv: {name} is at port {clients} this time, since somebody else uses one of {had} to {}",
            had + 2
        );
    }
    if had.is_empty() {
        let ports = places.iter().map(|place| place.clients).collect();
        let kept = founding.keep_ports(data, ports);
        kept.map_err(|error| format!("the ports cannot be written down: {error}"))?;
    }
    Ok(places)
}

/// Runs the cluster until it is interrupted.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let data = arguments.data.clone().or_else(default_data);
    let data = data.ok_or("there is no home directory; say where with --data")?;
    // Held as long as this process runs: two that keep the same members running would only be in each other's way.
    let taken = Directory::take(&data).map_err(|error| format!("{}: {error}", data.display()));
    taken.and_then(|taken| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let (places, common) = prepare(arguments, &taken, &data)?;
        runtime.block_on(supervise(&places, common))
    })
}

fn print(text: &str) -> io::Result<()> {
    io::stdout().write_all(text.as_bytes())
}

fn prepare<'a>(
    arguments: &'a Arguments,
    taken: &'a Directory,
    data: &'a Path,
) -> Result<(Vec<Place>, Common<'a>), String> {
    let mut founding = Founding::read_or_begin(taken, data, arguments.nodes)?;
    if arguments.tls {
        founding.speak_tls(taken).map_err(|error| format!("{}: {error}", data.display()))?;
    }
    if founding.tls && arguments.demo {
        return Err("its members speak TLS, and the page of --demo does not: name another --data".to_owned());
    }
    let places = settle(&mut founding, taken, arguments.ports)?;
    let demo = arguments.demo.then(|| arguments.demo_port.unwrap_or_default());
    if let Some(place) = places.iter().find(|place| demo.is_some_and(|port| place.ports().contains(&port))) {
        return Err(format!("--demo-port is one of those that {} needs: name another one", place.name));
    }
    let certificates = founding.tls.then(|| certificates(&places, data)).transpose()?;
    let recordings = arguments.record.as_deref();
    if let Some(directory) = recordings {
        fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    // They share this machine's memory.
    let quota_bytes = quota::default_bytes() / places.len() as u64;
    Ok((places, Common { taken, data, founding, certificates, recordings, quota_bytes, demo }))
}

/// Makes the certificates that are not there yet. Returns where they are.
fn certificates(places: &[Place], data: &Path) -> Result<PathBuf, String> {
    let directory = data.join("certs");
    let hosts = ["127.0.0.1", "localhost"].map(str::to_owned);
    let missing = places.iter().filter(|place| !cert::exists(&directory, &place.name));
    let missing: Vec<_> = missing.map(|place| (place.name.clone(), hosts.to_vec())).collect();
    cert::make(&directory, &missing, cert::DAYS)?;
    Ok(directory)
}

/// The process of a member.
fn command(program: &Path, place: &Place, cluster: &str, common: &Common<'_>) -> Command {
    let Common { data, founding, certificates, recordings, demo, .. } = common;
    let directory = data.join(&place.name);
    let mut command = Command::new(program);
    command.args(["serve", "--until-input-ends", "--name", &place.name]);
    command.arg("--listen-client-urls").arg(place.endpoint());
    command.args(["--initial-cluster", cluster, "--initial-cluster-token", &founding.token]);
    command.args(["--initial-cluster-state", founding.state_of(&directory)]).arg("--data-dir").arg(directory);
    if let Some(certificates) = certificates {
        command.args(cert::settings(certificates, &place.name));
    }
    if let Some(recordings) = recordings {
        command.arg("--record").arg(recordings);
    }
    if demo.is_some() {
        command.arg("--listen-peer-urls").arg(format!("127.0.0.1:{}", place.behind_links()));
    }
    // Who leads is shown on the page, and everybody would say it here.
    for (setting, value) in [(QUOTA, common.quota_bytes.to_string()), (LOG_LEVEL, "warn".to_owned())] {
        if std::env::var_os(setting).is_none() {
            command.env(setting, value);
        }
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

async fn supervise(places: &[Place], mut common: Common<'_>) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let cluster: Vec<_> =
        places.iter().map(|place| format!("{}=127.0.0.1:{}", place.name, place.peers)).collect();
    let (serve, mut serving) = mpsc::channel(places.len());
    let (mut lives, mut members) = (Vec::new(), JoinSet::new());
    for place in places {
        let command = command(&program, place, &cluster.join(","), &common);
        let (life, wanted) = watch::channel(Life::Running);
        lives.push(life);
        members.spawn(keep_running(place.name.clone(), command, wanted, serve.clone()));
    }
    drop(serve);
    let page = match common.demo {
        Some(port) => Some(Demo::begin(places, common.data, port, lives.clone()).await?),
        None => None,
    };
    let running = async {
        // Each of them serves, or is given up; others are not to wait for that as long as it may take.
        let (mut serve, mut told) = (Vec::new(), 0);
        loop {
            let name = timeout(WELCOME, serving.recv()).await;
            if let Ok(Some(name)) = &name {
                serve.extend(places.iter().filter(|place| place.name == *name).map(Place::endpoint));
                continue;
            }
            serve.sort();
            if let [first, ..] = &serve[..]
                && serve.len() > told
            {
                told = serve.len();
                let scheme = if common.certificates.is_some() { "https" } else { "http" };
                let page = page.clone().unwrap_or_else(|| format!("{scheme}://{first}/"));
                print(&welcome(&serve, places.len(), &page, &common)).ok();
            }
            if name.is_ok() {
                break;
            }
        }
        if serve.len() == places.len() {
            let noted = common.founding.is_complete(common.taken);
            noted.unwrap_or_else(|error| eprintln!("dkv: it cannot be noted that all have run: {error}"));
        }
        while members.join_next().await.is_some() {}
        Err("no member is left".to_owned())
    };
    let mut terminated = signal(SignalKind::terminate()).expect("every system has this signal");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated.recv() => {}
        ended = running => return ended,
    }
    for life in &lives {
        life.send_replace(Life::Over);
    }
    while members.join_next().await.is_some() {}
    Ok(())
}

/// What to do with the cluster, of whose members these serve clients.
fn welcome(serve: &[String], all: usize, page: &str, common: &Common<'_>) -> String {
    let credentials =
        common.certificates.as_deref().map(|directory| format!(" {}", cert::of_clients(directory)));
    let (credentials, data) = (credentials.unwrap_or_default(), common.data.display());
    let endpoints = serve.join(",");
    let members = match (serve.len(), all) {
        (1, 1) => "1 member".to_owned(),
        (serve, _) if serve == all => format!("{all} members"),
        (serve, _) => format!("{serve} of {all} members"),
    };
    format!(
        "{members}, everything in {data}\n\n  {page}\n  etcdctl --endpoints {endpoints}{credentials} put hello world\n  dkv get \
         hello --endpoints {endpoints}{credentials}\n\nCtrl-C stops them; the same command goes on where they stopped.\n"
    )
}

/// Has a member's process be what is wanted, until that is over. Returns early if it cannot be started, or does not get as far
/// as serving clients. `serve` goes when it does for the first time, with its name, or without it when it never will.
async fn keep_running(
    name: String,
    mut command: Command,
    mut wanted: watch::Receiver<Life>,
    serve: mpsc::Sender<String>,
) {
    let (mut serve, mut in_vain) = (Some(serve), 0);
    while no_longer(Life::Killed, &mut wanted).await == Life::Running {
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return eprintln!("dkv: {name} cannot be started: {error}"),
        };
        let (input, mut serves) = (child.stdin.take(), false);
        let said = child.stdout.take().expect("it is piped");
        let ended = async {
            pass_on(said, || {
                serves = true;
                serve.take().map(|serve| serve.try_send(name.clone()));
            })
            .await;
            child.wait().await
        };
        let life = tokio::select! {
            status = ended => {
                in_vain = if serves { 0 } else { in_vain + 1 };
                let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
                if in_vain == STARTS_MAX {
                    return eprintln!("dkv: {name} ended ({status}) and is left alone: it does not get as far as serving anybody");
                }
                eprintln!("dkv: {name} ended ({status}) and is started again");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            life = no_longer(Life::Running, &mut wanted) => life,
        };
        if life == Life::Killed {
            drop(child.start_kill());
        }
        drop(input);
        drop(child.wait().await);
    }
}

/// Prints what a member says, line by line, and tells when it serves clients.
async fn pass_on(said: ChildStdout, mut serves: impl FnMut()) {
    let mut lines = BufReader::new(said).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        print(&format!("{line}\n")).ok();
        if line.contains(SERVES) {
            serves();
        }
    }
}

/// What is wanted as soon as it is not `life`. Nothing more once nobody can want anything.
async fn no_longer(life: Life, wanted: &mut watch::Receiver<Life>) -> Life {
    wanted.wait_for(|wanted| *wanted != life).await.map_or(Life::Over, |wanted| *wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_wait_for_the_ports_that_they_had() {
        let path = std::env::temp_dir().join(format!("dkv-ports-{}", std::process::id()));
        let data = Directory::take(&path).expect("there is room");
        let mut founding = Founding::read_or_begin(&data, &path, Some(1)).expect("it can be written");
        // The system gives such ports to nobody who asks for any.
        let port = (10_000..11_000).step_by(10).find(|port| is_free(*port)).expect("some are free");
        founding.keep_ports(&data, vec![port]).expect("there is room");
        for wanted in [None, Some(port)] {
            let last = TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)).expect("it is free");
            let ended = thread::spawn(move || {
                thread::sleep(PORTS_PAUSE * 3);
                drop(last);
            });
            let places = settle(&mut founding, &data, wanted).expect("there are free ports");
            assert_eq!(places[0].clients, port, "{wanted:?}");
            ended.join().expect("it only sleeps");
        }
        fs::remove_dir_all(&path).expect("it is there");
    }
}
