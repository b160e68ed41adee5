//! Runs a whole cluster on this machine for `dkv up`, with one process for each member.
//!
//! The [supervisor](super::supervisor) restarts a member that exits, and all members stop with this process.
//! [`bootstrap`] keeps the cluster's size, token and ports between runs. [`spares`] adds spares and notices
//! removals. [`demo`] serves a page that injects faults. [`regions`] runs several linked clusters.

mod bootstrap;
mod demo;
mod error;
mod readiness;
pub(crate) mod regions;
mod spares;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, thread};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use self::bootstrap::{ClusterFile, NAMES_MAX};
pub(crate) use self::bootstrap::{NODES_MAX, kept_in};
use self::demo::Demo;
pub(crate) use self::error::{Error, NoHome};
use self::spares::{Keeper, Slot, Stage};
use super::supervisor::ports::{self, MemberPorts};
pub(crate) use super::supervisor::restart::Change;
use super::supervisor::restart::{Desired, keep_running};
use super::supervisor::{self, Engines, MemberFlags, Process};
use super::{certificates, inspect};
use crate::server::client::{ClientTls, Endpoints, Login};
use crate::server::node::EngineKind;
use crate::server::node::disk::Directory;
use crate::server::node::quota;

/// etcd's default client port.
const DEFAULT_PORT: u16 = 2379;

/// How long the members of the previous run may take to release their ports, and how often that is polled.
const PORTS_TIMEOUT: Duration = Duration::from_secs(2);
const PORTS_POLL: Duration = Duration::from_millis(20);

/// If no further member starts within this time, the members that serve are announced without it. A start has no
/// time limit, because a conversion takes as long as the data demands.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(5);

/// The environment variables of two `dkv serve` settings. The user's own values take precedence.
const QUOTA: &str = "DKV_QUOTA_BACKEND_BYTES";
const LOG_LEVEL: &str = "DKV_LOG_LEVEL";

/// The settings of a run.
pub(crate) struct Options {
    /// The size of a new cluster. An existing cluster must have this size.
    pub(crate) nodes: Option<u16>,
    /// The number of data groups of a new cluster. An existing cluster must have started with as many.
    pub(crate) shards: Option<u16>,
    /// The cluster gets new spares until it has this many.
    pub(crate) spares: u8,
    /// Whether the peers use QUIC. Without a value, they do as in the previous run.
    pub(crate) quic: Option<bool>,
    pub(crate) data: Option<PathBuf>,
    /// The first member's client port.
    pub(crate) first_port: Option<u16>,
    pub(crate) engines: Engines,
    pub(crate) tls: bool,
    /// Whether a member whose directory is gone replaces itself.
    pub(crate) replace: bool,
    /// The user that manages spares, links regions and writes for the demo page.
    pub(crate) login: Login,
    /// The directory for the members' recordings.
    pub(crate) record: Option<PathBuf>,
    /// The port of the demo page, if there is one. 0 means any free port.
    pub(crate) demo_port: Option<u16>,
}

/// What the user should be told while the cluster runs.
pub(crate) enum Notice<'a> {
    /// The directory held a cluster, but all its members' data is gone. A new cluster replaces it.
    ClusterReplaced { data: &'a Path },
    /// The member's usual client port, or one of the two after it, is in use. It uses `port` for this run.
    PortChanged { name: &'a str, usual: u16, port: u16 },
    /// The member's directory was written with another engine.
    Converting { name: &'a str, from: EngineKind, to: EngineKind },
    /// `--cache-bytes` was given, but no member is on disk.
    UnusedCache,
    /// These members do not serve yet. Sent every few seconds.
    StillStarting { names: Vec<&'a str>, elapsed: Duration },
    /// Something happened to a member's process.
    Member { name: &'a str, change: Change },
    /// Members serve clients. Sent again if a late member joins them.
    Ready(Ready<'a>),
    /// `cluster.json` could not be updated.
    NotSaved(Error),
}

/// How clients reach the cluster.
pub(crate) struct Ready<'a> {
    pub(crate) data: &'a Path,
    /// The size of the cluster, including its spares.
    pub(crate) nodes: usize,
    pub(crate) spares: usize,
    pub(crate) is_sharded: bool,
    /// The client addresses of the members that serve.
    pub(crate) endpoints: Vec<String>,
    /// The URL of the status page or of the demo page.
    pub(crate) page: String,
    /// The directory of the certificates, if the cluster uses TLS.
    pub(crate) certificates: Option<&'a Path>,
}

/// Returns `given`, or else `dkv` in the user's XDG data directory.
pub(crate) fn data_directory(given: Option<&Path>) -> Result<PathBuf, NoHome> {
    let xdg = env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let default = || Some(xdg.or_else(|| Some(env::home_dir()?.join(".local/share")))?.join("dkv"));
    given.map(Path::to_owned).or_else(default).ok_or(NoHome)
}

/// Runs the cluster until SIGINT or SIGTERM.
pub(crate) fn run(options: &Options, notify: &dyn Fn(Notice<'_>)) -> Result<(), Error> {
    let data = data_directory(options.data.as_deref())?;
    refuse_bootstrap_with_replace(options, &data)?;
    let runtime = runtime()?;
    // The lock on the directory keeps a second `dkv up` from supervising the same members.
    let directory = Directory::take(&data).map_err(Error::io(&data))?;
    let file = ClusterFile::open(&directory, &data, options.nodes, options.shards, notify)?;
    runtime.block_on(Cluster::prepare(options, &data, file, notify)?.supervise(notify))
}

/// A user who replaces a member expects the old keys, and would take a new cluster for the old one.
fn refuse_bootstrap_with_replace(options: &Options, data: &Path) -> Result<(), Error> {
    if options.replace && !kept_in(data).iter().any(|path| bootstrap::holds_member(path)) {
        return Err(Error::NothingToJoin { path: data.to_owned() });
    }
    Ok(())
}

fn runtime() -> Result<tokio::runtime::Runtime, Error> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Error::Runtime)
}

/// A cluster whose ports and certificates are ready.
struct Cluster<'a> {
    options: &'a Options,
    data: &'a Path,
    file: ClusterFile<'a>,
    /// The initial members, and then the spares.
    slots: Vec<Slot>,
    engines: Engines,
    certificates: Option<PathBuf>,
    /// How many such clusters this process runs.
    clusters: usize,
}

impl<'a> Cluster<'a> {
    fn prepare(
        options: &'a Options,
        data: &'a Path,
        mut file: ClusterFile<'a>,
        notify: &dyn Fn(Notice<'_>),
    ) -> Result<Cluster<'a>, Error> {
        options.engines.check(file.settings().nodes.into())?;
        if file.settings().peers_use_tls() && options.demo_port.is_some() {
            return Err(Error::DemoWithTls { path: data.to_owned() });
        } else if file.settings().shards.is_some() && options.demo_port.is_some() {
            return Err(Error::DemoWithShards { path: data.to_owned() });
        }
        // A removed member has used up a spare, or was one.
        let wanted = usize::from(options.spares) + file.settings().removed.len();
        let spares = if options.spares == 0 { 0 } else { u8::try_from(wanted).unwrap_or(u8::MAX) };
        if file.settings().nodes + u16::from(spares) > NAMES_MAX {
            return Err(Error::TooManyMembers { path: data.to_owned() });
        }
        file.update(|settings| {
            settings.tls |= options.tls;
            settings.quic = options.quic.unwrap_or(settings.quic);
            settings.peer_tls |= settings.quic;
            settings.spares = settings.spares.max(spares);
        })?;
        let mut members = assign_ports(&mut file, options.first_port, notify)?;
        if let Some(port) = options.demo_port
            && let Some(member) = members.iter().find(|member| ports::range(member.client).contains(&port))
        {
            return Err(Error::DemoPortTaken { name: member.name.clone(), port });
        }
        let settings = file.settings();
        let certificates =
            settings.peers_use_tls().then(|| issue_certificates(&members, data)).transpose()?;
        if let Some(port) = options.demo_port.filter(|_| settings.names() < NAMES_MAX) {
            members.push(ports::one_more(&members, port)?);
        }
        let slot = |(number, ports): (u16, MemberPorts)| {
            let stage = match number {
                _ if settings.removed.contains(&ports.name) => Stage::Removed,
                _ if number < settings.nodes || bootstrap::holds_member(&data.join(&ports.name)) => {
                    Stage::Joined
                }
                _ if number < settings.names() => Stage::Wanted,
                _ => Stage::Reserved,
            };
            Slot::new(ports, stage)
        };
        let slots: Vec<_> = (0..).zip(members).map(slot).collect();
        if let Some(directory) = &options.record {
            fs::create_dir_all(directory).map_err(Error::io(directory))?;
        }
        let engines = choose_engines(options.engines.clone(), &slots, data, notify);
        Ok(Cluster { options, data, file, slots, engines, certificates, clusters: 1 })
    }

    /// The current members, including the spares that are about to be added.
    fn members(&self) -> impl Iterator<Item = &MemberPorts> {
        self.slots.iter().filter(|slot| slot.is_used()).map(|slot| &slot.ports)
    }

    /// The directory of the certificates, if clients need them.
    fn client_certificates(&self) -> Option<&Path> {
        self.certificates.as_deref().filter(|_| self.file.settings().tls)
    }

    fn client(&self, endpoints: Vec<String>) -> Endpoints {
        let files = self.client_certificates().map(certificates::client_files);
        Endpoints {
            endpoints,
            credentials: files.map(ClientTls::new).unwrap_or_default(),
            login: self.options.login.clone(),
        }
    }

    fn process(&self, program: &Path, number: usize) -> Process {
        let member = &self.slots[number].ports;
        let engines = &self.engines;
        let nodes = usize::from(self.file.settings().nodes);
        let is_spare = number >= nodes;
        // The names of the initial members determine the cluster's id. A spare asks the current members.
        let is_listed = |(at, slot): &(usize, &Slot)| {
            if is_spare { slot.is_used() || *at == number } else { *at < nodes }
        };
        let peers = self.slots.iter().enumerate().filter(is_listed);
        let peers = peers.map(|(_, Slot { ports, .. })| format!("{}={}", ports.name, ports.peer_address()));
        let flags = MemberFlags {
            name: &member.name,
            client_url: &member.client_address(),
            initial_cluster: &peers.collect::<Vec<_>>().join(","),
            data_dir: &self.data.join(&member.name),
        };
        let mut process = Process::dkv(program, &flags);
        let command = process.command();
        let settings = self.file.settings();
        command.args(["--initial-cluster-token", &settings.token]);
        let state = if is_spare { "existing" } else { settings.initial_cluster_state(flags.data_dir) };
        command.args(["--initial-cluster-state", state]).args(is_spare.then_some("--spare"));
        if self.options.replace && state == "existing" && self.slots[number].stage() == Stage::Joined {
            command.arg("--replace");
        }
        if settings.quic {
            command.args(["--peer-transport", "quic"]);
        }
        if let Some(shards) = settings.shards.filter(|_| state == "new") {
            command.args(["--shards", &shards.to_string()]);
        }
        engines.configure(number, command);
        if let Some(directory) = &self.certificates {
            let flags = if settings.tls { certificates::settings } else { certificates::peer_settings };
            command.args(flags(directory, &member.name));
        }
        if let Some(directory) = &self.options.record {
            command.arg("--record").arg(directory);
        }
        if self.options.demo_port.is_some() {
            command.args(["--listen-peer-urls", &member.proxied_address()]);
        }
        // The members share this machine's memory and this terminal. Members on disk get the quota of those in memory,
        // which apply their writes too.
        let used = (0..self.slots.len()).filter(|at| self.slots[*at].is_used() || *at == number);
        let in_memory = used.filter(|number| engines.of(*number) == EngineKind::Memory);
        let quota = quota::default_bytes().checked_div((in_memory.count() * self.clusters) as u64);
        let quota = quota.map(|bytes| (QUOTA, bytes.to_string()));
        for (variable, value) in quota.into_iter().chain([(LOG_LEVEL, "warn".to_owned())]) {
            if env::var_os(variable).is_none() {
                command.env(variable, value);
            }
        }
        process
    }

    async fn supervise(mut self, notify: &dyn Fn(Notice<'_>)) -> Result<(), Error> {
        let program = supervisor::current_exe()?;
        let mut terminate = signal(SignalKind::terminate()).map_err(Error::Runtime)?;
        let nodes = self.file.settings().nodes.into();
        let demo = match self.options.demo_port {
            Some(port) => {
                Some(Demo::start(&self.slots, nodes, self.data, port, self.options.login.clone()).await?)
            }
            None => None,
        };
        let (page, proxy) = demo.unzip();
        let (sender, changes) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        for (number, Slot { desired, .. }) in self.slots.iter().enumerate() {
            tasks.spawn(keep_running(self.process(&program, number), desired.subscribe(), sender.clone()));
        }
        let keeper = Keeper {
            slots: self.slots.clone(),
            nodes,
            client: self.client(Vec::new()),
            peers_use_tls: self.file.settings().peers_use_tls(),
            proxy,
            replaces_in: self.options.replace.then(|| self.data.to_owned()),
            changes: sender,
        };
        tokio::select! {
            // Ctrl-C reaches the members too, and their exits need no report.
            biased;
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
            () = self.report(changes, page, notify) => return Err(Error::NoMemberLeft),
            never = keeper.run() => match never {},
        }
        for Slot { desired, .. } in &self.slots {
            desired.send_replace(Desired::Stopped);
        }
        tasks.join_all().await;
        Ok(())
    }

    /// Passes on the members' changes until no member is left. Announces the cluster when every member serves or is
    /// given up, or when the rest take longer than [`ANNOUNCE_DELAY`], but not before it has a leader.
    async fn report(
        &mut self,
        mut changes: mpsc::UnboundedReceiver<(String, Change)>,
        demo_page: Option<String>,
        notify: &dyn Fn(Notice<'_>),
    ) {
        let mut starting: BTreeSet<_> = self.members().map(|member| member.name.clone()).collect();
        let initial = starting.clone();
        let joined = self.slots.iter().filter(|slot| slot.stage() == Stage::Joined);
        let mut supervised: BTreeSet<_> = joined.map(|slot| slot.ports.name.clone()).collect();
        let mut serving = BTreeSet::new();
        let mut announced = 0;
        let begun = Instant::now();
        let mut deadline = begun + ANNOUNCE_DELAY;
        loop {
            let is_due = match timeout_at(deadline, changes.recv()).await {
                Ok(None) => return,
                Ok(Some((name, change))) => {
                    let ends_start = match change {
                        Change::Restarting(_) | Change::NotAdded(_) => false,
                        Change::Added => {
                            supervised.insert(name.clone());
                            false
                        }
                        Change::Serving { .. } => {
                            // The demo page shows the spare that it has asked for, so that needs no announcement.
                            let is_new = serving.insert(name.clone());
                            announced += usize::from(is_new && !initial.contains(&name));
                            true
                        }
                        Change::GivenUp(_) | Change::Failed(_) | Change::Removed => {
                            supervised.remove(&name);
                            true
                        }
                    };
                    if matches!(change, Change::Added | Change::Removed) {
                        self.save_members(notify);
                    }
                    let is_first = ends_start && starting.remove(&name);
                    notify(Notice::Member { name: &name, change });
                    if supervised.is_empty() {
                        return;
                    } else if !is_first {
                        continue;
                    }
                    starting.is_empty()
                }
                Err(_) => {
                    if !starting.is_empty() {
                        let names = starting.iter().map(String::as_str).collect();
                        notify(Notice::StillStarting { names, elapsed: begun.elapsed() });
                    }
                    true
                }
            };
            deadline = Instant::now() + ANNOUNCE_DELAY;
            if is_due && serving.len() > announced {
                if !self.are_ready(&(&serving & &supervised)).await {
                    let awaited = self.file.settings().shards.map_or("a leader", |_| "the data groups");
                    notify(Notice::StillStarting { names: vec![awaited], elapsed: begun.elapsed() });
                    deadline = Instant::now();
                    continue;
                }
                announced = serving.len();
                self.announce(&serving, demo_page.clone(), notify);
            }
        }
    }

    /// Records the spares and the removed members, for the next run.
    fn save_members(&mut self, notify: &dyn Fn(Notice<'_>)) {
        let known = || self.slots.iter().filter(|slot| slot.stage() != Stage::Reserved);
        let saved = self.file.update(|settings| {
            settings.spares = known().skip(settings.nodes.into()).count() as u8;
            settings.ports.extend(known().skip(settings.ports.len()).map(|slot| slot.ports.client));
            settings.removed =
                known().filter(|slot| !slot.is_used()).map(|slot| slot.ports.name.clone()).collect();
        });
        saved.unwrap_or_else(|error| notify(Notice::NotSaved(error)));
    }

    /// Waits up to [`ANNOUNCE_DELAY`] until each of these members answers without delay.
    async fn are_ready(&self, names: &BTreeSet<String>) -> bool {
        let is_sharded = self.file.settings().shards.is_some();
        let all = async {
            for member in self.members().filter(|member| names.contains(&member.name)) {
                readiness::wait_for(&self.client(vec![member.client_address()]), is_sharded).await;
            }
        };
        timeout(ANNOUNCE_DELAY, all).await.is_ok()
    }

    fn announce(
        &mut self,
        serving: &BTreeSet<String>,
        demo_page: Option<String>,
        notify: &dyn Fn(Notice<'_>),
    ) {
        let nodes = self.members().count();
        let members = self.members().filter(|member| serving.contains(&member.name));
        let mut endpoints: Vec<_> = members.map(MemberPorts::client_address).collect();
        endpoints.sort();
        if endpoints.is_empty() {
            return;
        } else if endpoints.len() == nodes
            && let Err(error) = self.file.update(|settings| settings.complete = true)
        {
            notify(Notice::NotSaved(error));
        }
        let certificates = self.client_certificates();
        let spares = nodes.saturating_sub(self.file.settings().nodes.into());
        let scheme = if certificates.is_some() { "https" } else { "http" };
        let page = demo_page.unwrap_or_else(|| format!("{scheme}://{}/", endpoints[0]));
        let is_sharded = self.file.settings().shards.is_some();
        notify(Notice::Ready(Ready {
            data: self.data,
            nodes,
            spares,
            is_sharded,
            endpoints,
            page,
            certificates,
        }));
    }
}

/// Without `--engine`, each member keeps the engine of its directory, and a new one gets that of the first.
fn choose_engines(mut engines: Engines, slots: &[Slot], data: &Path, notify: &dyn Fn(Notice<'_>)) -> Engines {
    let stored = |slot: &Slot| {
        let directory = data.join(&slot.ports.name);
        inspect::engine_at(&directory).filter(|_| slot.is_used() && bootstrap::holds_member(&directory))
    };
    if engines.kinds.is_empty() {
        let first = slots.iter().find_map(stored).unwrap_or_default();
        engines.kinds = slots.iter().map(|slot| stored(slot).unwrap_or(first)).collect();
    }
    for (number, slot) in slots.iter().enumerate() {
        let to = engines.of(number);
        if let Some(from) = stored(slot).filter(|from| *from != to) {
            notify(Notice::Converting { name: &slot.ports.name, from, to });
        }
    }
    if engines.cache_bytes.is_some() && !engines.any_on_disk() {
        notify(Notice::UnusedCache);
    }
    engines
}

/// Gives the members the ports of the previous run, unless the user asks for others. If a member's port is in use, the
/// member gets a free one for this run.
fn assign_ports(
    file: &mut ClusterFile<'_>,
    first_port: Option<u16>,
    notify: &dyn Fn(Notice<'_>),
) -> Result<Vec<MemberPorts>, Error> {
    let saved = &file.settings().ports;
    let is_unchanged = first_port.is_none_or(|port| saved.first() == Some(&port));
    let previous = if is_unchanged { saved.clone() } else { Vec::new() };
    // Members that were just killed may still hold their ports.
    let deadline = Instant::now() + PORTS_TIMEOUT;
    while !previous.iter().all(|port| ports::are_free(*port)) && Instant::now() < deadline {
        thread::sleep(PORTS_POLL);
    }
    let members = ports::assign(file.settings().names(), &previous, first_port.unwrap_or(DEFAULT_PORT))?;
    for (member, usual) in members.iter().zip(&previous).filter(|(member, usual)| member.client != **usual) {
        notify(Notice::PortChanged { name: &member.name, usual: *usual, port: member.client });
    }
    let new = members.iter().skip(previous.len()).map(|member| member.client);
    file.update(|settings| settings.ports = previous.iter().copied().chain(new).collect())?;
    Ok(members)
}

/// Issues the certificates that do not exist yet, and returns their directory.
fn issue_certificates(members: &[MemberPorts], data: &Path) -> Result<PathBuf, Error> {
    let directory = data.join("certs");
    let hosts = ["127.0.0.1", "localhost"].map(str::to_owned);
    let missing = members.iter().filter(|member| !certificates::exists(&directory, &member.name));
    let missing: Vec<_> = missing.map(|member| (member.name.clone(), hosts.to_vec())).collect();
    certificates::make(&directory, &missing, certificates::DAYS)?;
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn members_wait_for_their_previous_ports() {
        let path = env::temp_dir().join(format!("dkv-ports-{}", std::process::id()));
        let data = Directory::take(&path).expect("the directory is writable");
        let mut file =
            ClusterFile::open(&data, &path, Some(1), None, &|_| ()).expect("the directory is writable");
        // These ports are below the ephemeral range.
        let port = (10_000..11_000).step_by(10).find(|port| ports::are_free(*port)).expect("some are free");
        file.update(|settings| settings.ports = vec![port]).expect("the directory is writable");
        for first_port in [None, Some(port)] {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)).expect("the port is free");
            let release = thread::spawn(move || {
                thread::sleep(PORTS_POLL * 3);
                drop(listener);
            });
            let members = assign_ports(&mut file, first_port, &|_| ()).expect("there are free ports");
            assert_eq!(members[0].client, port, "{first_port:?}");
            release.join().expect("the thread only sleeps");
        }
        fs::remove_dir_all(&path).expect("the directory exists");
    }
}
