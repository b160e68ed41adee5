//! The members of the cluster under test: their ports, their flags and what their exits mean.
//!
//! A slot is a set of ports that one member after another can occupy. Beside the voters' slots there is one for each
//! spare, or one for the member that joins next. A member that exits on its own or fails to restart is a finding, unless it could not get its port.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::process::Command;
use tokio::time::timeout;

use super::error::{ClusterError, Error, HarnessError, MemberFailure};
use super::files::{CERTIFICATES, OLD_COPY, PEER, RECORDINGS, archive, remove_data};
use super::upgrade::{OldRelease, Release};
use crate::cli::certificates;
use crate::cli::supervisor::{Engines, Event, MemberFlags, Process, Startup};
use crate::lab::proxy::Proxy;
use crate::lab::proxy::udp::{DatagramCounts, UdpProxy, UdpSlot};
use crate::server::node::EngineKind;

/// The heartbeat interval and the election timeout. They are half the defaults, so that more elections happen.
pub(super) const HEARTBEAT_MS: u64 = 50;
pub(super) const ELECTION_MS: u64 = 500;

/// How long a member may take to start or to exit.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

/// How many lines of a failed member's log are reported.
const LOG_LINES: usize = 12;

/// How many members have occupied each slot. While a slot's number is unchanged, so is its data directory.
#[derive(Clone)]
pub(super) struct Generations(Arc<Vec<AtomicU64>>);

impl Generations {
    pub(super) fn new(slots: usize) -> Generations {
        Generations(Arc::new((0..slots).map(|_| AtomicU64::new(0)).collect()))
    }

    /// Records that a slot has a new member. Clients avoid a slot until it has had one.
    pub(super) fn advance(&self, slot: usize) {
        self.0[slot].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn of(&self, slot: usize) -> u64 {
        self.0[slot].load(Ordering::Relaxed)
    }
}

/// How a member enters the cluster.
pub(super) enum Entrance {
    /// With this `--initial-cluster` and `--initial-cluster-state`.
    Listed { cluster: String, state: &'static str },
    /// As a spare, with this `--join`.
    Spare { seeds: String },
}

/// A member's ports, and the member that has them now.
pub(super) struct Slot {
    pub(super) name: String,
    /// How many members were named before this one.
    number: usize,
    /// The member's id, or `None` if the slot is free.
    pub(super) id: Option<u64>,
    pub(super) client_address: String,
    /// The address that other members connect to. The proxy listens on it.
    peer_address: SocketAddr,
    /// The address on which the member listens behind the proxy.
    proxied_address: SocketAddr,
    entrance: Entrance,
    pub(super) release: Release,
    /// `None` until the first member occupies the slot.
    process: Option<Process>,
    /// These sockets reserve the member's ports while it is down.
    _reserved: Vec<TcpSocket>,
}

/// All slots of the cluster.
pub(super) struct Members {
    pub(super) slots: Vec<Slot>,
    pub(super) generations: Generations,
    settings: Settings,
    /// `None` unless the members use QUIC.
    udp: Option<Arc<UdpProxy>>,
    /// How many members have been named.
    named: usize,
}

/// The settings that all members share.
pub(super) struct Settings {
    /// The server binary.
    pub(super) program: PathBuf,
    /// The older release on which the cluster starts.
    pub(super) old_release: Option<OldRelease>,
    /// The directory that holds the members' data directories and logs.
    pub(super) out: PathBuf,
    pub(super) nodes: usize,
    /// The cluster's name, if the run has several clusters.
    pub(super) cluster: Option<String>,
    /// The region of each initial member. Empty if the members have none.
    pub(super) regions: Vec<String>,
    /// If the members use QUIC: the datagrams that are always lost, in permille.
    pub(super) quic_loss: Option<u64>,
    /// The initial number of data groups, if the cluster is sharded.
    pub(super) shards: Option<u16>,
    pub(super) quota_bytes: Option<u64>,
    pub(super) engines: Engines,
    pub(super) snapshot_count: u64,
    pub(super) kept_entries: u64,
    /// Whether members record their consensus inputs.
    pub(super) record: bool,
}

impl Settings {
    fn log(&self, name: &str) -> PathBuf {
        self.out.join(format!("{name}.log"))
    }

    fn recording(&self, name: &str) -> Option<PathBuf> {
        self.record.then(|| self.out.join(RECORDINGS).join(format!("{name}.rec")))
    }
}

/// Binds a free port without listening on it. While the socket lives, only a process that asks for this port gets it.
pub(super) fn reserve_port() -> io::Result<(TcpSocket, SocketAddr)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?;
    Ok((socket, address))
}

/// Like [`reserve_port`], and binds the UDP port with the same number.
async fn reserve_with_udp() -> io::Result<(TcpSocket, SocketAddr, UdpSocket)> {
    loop {
        let (socket, address) = reserve_port()?;
        match UdpSocket::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            udp => return Ok((socket, address, udp?)),
        }
    }
}

/// Removes the empty `--initial-cluster` from the command of a new [`Process`], because `--join` excludes that flag.
fn remove_initial_cluster(command: &mut Command) {
    let old = command.as_std();
    let mut new = Command::new(old.get_program());
    new.args(old.get_args().filter(|argument| *argument != "--initial-cluster" && !argument.is_empty()));
    for (name, value) in old.get_envs() {
        match value {
            Some(value) => new.env(name, value),
            None => new.env_remove(name),
        };
    }
    new.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    *command = new;
}

impl Slot {
    /// Reserves the ports of slot `number` and puts the proxy in front of its peer port.
    async fn for_tcp(number: usize, proxy: &Arc<Proxy>) -> io::Result<Slot> {
        let (socket, proxied_address) = reserve_port()?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let peer_address = listener.local_addr()?;
        tokio::spawn(Arc::clone(proxy).serve(listener, number, proxied_address.to_string()));
        Slot::new(peer_address, proxied_address, vec![socket])
    }

    /// Reserves the ports of a slot. Nothing accepts TCP on its peer address, so no member can fall back to TCP.
    async fn for_quic() -> io::Result<(Slot, UdpSlot)> {
        let (outer, peer_address, advertised) = reserve_with_udp().await?;
        let (inner, member, _) = reserve_with_udp().await?;
        Ok((Slot::new(peer_address, member, vec![outer, inner])?, UdpSlot { advertised, member }))
    }

    fn new(
        peer_address: SocketAddr,
        proxied_address: SocketAddr,
        mut reserved: Vec<TcpSocket>,
    ) -> io::Result<Slot> {
        let (client_socket, client_address) = reserve_port()?;
        reserved.push(client_socket);
        Ok(Slot {
            name: String::new(),
            number: 0,
            id: None,
            client_address: client_address.to_string(),
            peer_address,
            proxied_address,
            entrance: Entrance::Spare { seeds: String::new() },
            release: Release::New,
            process: None,
            _reserved: reserved,
        })
    }

    /// The member's entry in `--initial-cluster`.
    pub(super) fn cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_address)
    }
}

impl Members {
    /// Creates a slot for each of the proxy's, and prepares the initial members. Starts none of them.
    pub(super) async fn new(settings: Settings, proxy: &Arc<Proxy>) -> Result<Members, HarnessError> {
        let nodes = settings.nodes;
        let mut slots = Vec::new();
        let mut udp_slots = Vec::new();
        for number in 0..proxy.slots() {
            if settings.quic_loss.is_some() {
                let (slot, udp_slot) = Slot::for_quic().await.map_err(HarnessError::Port)?;
                slots.push(slot);
                udp_slots.push(udp_slot);
            } else {
                slots.push(Slot::for_tcp(number, proxy).await.map_err(HarnessError::Port)?);
            }
        }
        let udp = settings.quic_loss.map(|loss| UdpProxy::start(Arc::clone(proxy), udp_slots, loss));
        if udp.is_some() {
            let holder = (PEER.to_owned(), vec![Ipv4Addr::LOCALHOST.to_string()]);
            certificates::make(&settings.out.join(CERTIFICATES), &[holder], certificates::DAYS)?;
        }
        let generations = Generations::new(slots.len());
        let release = if settings.old_release.is_some() { Release::Old } else { Release::New };
        let mut members = Members { slots, generations, settings, udp, named: 0 };
        let cluster = (0..nodes).map(|slot| members.name_next(slot)).collect::<Vec<_>>().join(",");
        for slot in 0..nodes {
            members.occupy(slot, Entrance::Listed { cluster: cluster.clone(), state: "new" });
            // The initial members get the ids from 1 on, in the order of their names.
            members.assign(slot, slot as u64 + 1, proxy);
            members.install(slot, release)?;
        }
        Ok(members)
    }

    /// Names the next member of a free slot, and returns its entry in `--initial-cluster`.
    pub(super) fn name_next(&mut self, slot: usize) -> String {
        self.slots[slot].number = self.named;
        self.named += 1;
        self.slots[slot].name = format!("n{}", self.named);
        self.slots[slot].cluster_entry()
    }

    /// Gives a free slot to the member that was named for it.
    pub(super) fn occupy(&mut self, slot: usize, entrance: Entrance) {
        self.generations.advance(slot);
        self.slots[slot].entrance = entrance;
    }

    /// Gives a free slot to a new spare, which will join through the current members.
    pub(super) fn prepare_spare(&mut self, slot: usize) {
        let seeds: Vec<_> = self.occupied().into_iter().map(|slot| self.peer_url(slot)).collect();
        self.name_next(slot);
        self.occupy(slot, Entrance::Spare { seeds: seeds.join(",") });
    }

    /// Records the id of a slot's new member.
    pub(super) fn assign(&mut self, slot: usize, id: u64, proxy: &Proxy) {
        proxy.assign(id, slot);
        self.slots[slot].id = Some(id);
    }

    /// The URL under which the member list has a slot's member.
    pub(super) fn peer_url(&self, slot: usize) -> String {
        format!("{}://{}", if self.udp.is_some() { "https" } else { "http" }, self.slots[slot].peer_address)
    }

    pub(super) fn cluster(&self) -> Option<&str> {
        self.settings.cluster.as_deref()
    }

    pub(super) fn old_release(&self) -> Option<&OldRelease> {
        self.settings.old_release.as_ref()
    }

    pub(super) fn regions(&self) -> &[String] {
        &self.settings.regions
    }

    /// How many voters the cluster began with.
    pub(super) fn voters(&self) -> usize {
        self.settings.nodes
    }

    /// `None` unless the members use QUIC.
    pub(super) fn datagrams(&self) -> Option<DatagramCounts> {
        self.udp.as_ref().map(|udp| *udp.counts())
    }

    /// Prepares the process of a member that is down, with this release.
    pub(super) fn install(&mut self, slot: usize, release: Release) -> Result<(), HarnessError> {
        let client_address = &self.slots[slot].client_address;
        let mut process = self.prepare(slot, release, &self.data_dir(slot), client_address)?;
        if let Some(recording) = self.settings.recording(&self.slots[slot].name) {
            process.command().arg("--record").arg(recording);
        }
        self.slots[slot].release = release;
        self.slots[slot].process = Some(process);
        Ok(())
    }

    /// Prepares a process with the name, the peer address and the log of a slot's member.
    pub(super) fn prepare(
        &self,
        slot: usize,
        release: Release,
        data_dir: &Path,
        client_url: &str,
    ) -> Result<Process, HarnessError> {
        let settings = &self.settings;
        let slot = &self.slots[slot];
        let initial_cluster = match &slot.entrance {
            Entrance::Listed { cluster, .. } => cluster,
            Entrance::Spare { .. } => "",
        };
        let name = &slot.name;
        let flags = MemberFlags { name, client_url, initial_cluster, data_dir };
        let old = settings.old_release.as_ref().filter(|_| release == Release::Old);
        let mut process = Process::dkv(old.map_or(&settings.program, |old| &old.program), &flags);
        let command = process.command();
        if initial_cluster.is_empty() {
            remove_initial_cluster(command);
        }
        settings.engines.configure(slot.number, command);
        if let Release::Held(level) = release {
            command.args(["--max-level", &level.to_string()]);
        }
        match &slot.entrance {
            Entrance::Listed { state, .. } => command.args(["--initial-cluster-state", state]),
            Entrance::Spare { seeds } => command
                .args(["--spare", "--join", seeds])
                .args(["--initial-advertise-peer-urls", &slot.peer_address.to_string()]),
        };
        command.args(["--listen-peer-urls", &slot.proxied_address.to_string()]);
        if self.udp.is_some() {
            command.args(certificates::peer_settings(&settings.out.join(CERTIFICATES), PEER));
            command.args(["--peer-transport", "quic"]);
        }
        command.args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()]);
        command.args(["--election-timeout", &ELECTION_MS.to_string()]);
        command.args(["--snapshot-count", &settings.snapshot_count.to_string()]);
        command.args(settings.cluster.as_ref().map(|cluster| format!("--initial-cluster-token={cluster}")));
        command.args(settings.regions.get(slot.number).map(|region| format!("--region={region}")));
        command.args(settings.quota_bytes.map(|bytes| format!("--quota-backend-bytes={bytes}")));
        if let Some(groups) = settings.shards {
            command.args(["--shards", &groups.to_string()]);
        }
        let log = settings.log(name);
        command
            .stderr(File::options().create(true).append(true).open(&log).map_err(HarnessError::write(&log))?);
        // A backtrace would push the panic message out of the reported lines.
        command.env("RUST_BACKTRACE", "0");
        // The checker must know every compaction. These two are variables, because release 0.1.0 lacks the flags.
        command.env("DKV_AUTO_COMPACTION", "off").env("DKV_WATCH_PROGRESS_NOTIFY_INTERVAL", "500ms");
        command.env_remove("DKV_AUTO_COMPACTION_RETENTION").env_remove("DKV_MAX_LEVEL");
        // The summary counts lines of the level `info`.
        if std::env::var_os("DKV_LOG_LEVEL").is_some_and(|level| level != "debug") {
            command.env_remove("DKV_LOG_LEVEL");
        }
        // Ctrl-C must reach only the harness.
        command.process_group(0);
        Ok(process)
    }

    /// The slots that hold a member.
    pub(super) fn occupied(&self) -> Vec<usize> {
        (0..self.slots.len()).filter(|slot| self.slots[*slot].id.is_some()).collect()
    }

    /// The client address of each member, by its id.
    pub(super) fn client_addresses(&self) -> BTreeMap<u64, String> {
        self.slots.iter().filter_map(|slot| Some((slot.id?, slot.client_address.clone()))).collect()
    }

    pub(super) fn data_dir(&self, slot: usize) -> PathBuf {
        self.settings.out.join(&self.slots[slot].name)
    }

    pub(super) fn old_copy_dir(&self, slot: usize) -> PathBuf {
        self.settings.out.join(format!("{}{OLD_COPY}", self.slots[slot].name))
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.settings.shards.is_some()
    }

    pub(super) fn uses_quic(&self) -> bool {
        self.udp.is_some()
    }

    pub(super) fn engine(&self, slot: usize) -> EngineKind {
        self.settings.engines.of(self.slots[slot].number)
    }

    pub(super) fn any_on_disk(&self) -> bool {
        self.settings.engines.any_on_disk()
    }

    /// The logs of all members, including the removed ones.
    pub(super) fn logs(&self) -> impl Iterator<Item = PathBuf> {
        (1..=self.named).map(|number| self.settings.log(&format!("n{number}")))
    }

    /// How many entries a member's log holds just before a snapshot.
    pub(super) fn log_entries_max(&self) -> u64 {
        self.settings.kept_entries + self.settings.snapshot_count
    }

    /// The process of a slot that holds or held a member.
    pub(super) fn process(&mut self, slot: usize) -> &mut Process {
        self.slots[slot].process.as_mut().expect("a member has occupied the slot")
    }

    /// Frees the slot of a member that is about to be removed, and returns its id. From now on its exit is expected.
    pub(super) fn vacate(&mut self, slot: usize) -> u64 {
        self.slots[slot].id.take().expect("the slot is occupied")
    }

    /// Waits until a removed member exits on its own, and deletes its data.
    pub(super) async fn wait_for_removal(&mut self, slot: usize) -> Result<(), Error> {
        match timeout(PROCESS_TIMEOUT, self.process(slot).wait()).await {
            Ok(status) => status?,
            Err(_) => return Err(self.failure(slot, MemberFailure::ExitTimeout(PROCESS_TIMEOUT))),
        };
        self.remove_data(slot);
        Ok(())
    }

    /// Deletes the data of a member that is gone for good.
    pub(super) fn remove_data(&self, slot: usize) {
        remove_data(&self.data_dir(slot));
    }

    /// Starts a member that is down, without waiting for it.
    pub(super) fn spawn(&mut self, slot: usize) -> Result<(), Error> {
        if let Some(recording) = self.settings.recording(&self.slots[slot].name) {
            archive(&recording).map_err(HarnessError::write(&recording))?;
        }
        Ok(self.process(slot).start()?)
    }

    /// Waits until a spawned member serves clients.
    pub(super) async fn wait_until_serving(&mut self, slot: usize) -> Result<(), Error> {
        let Ok(startup) = timeout(PROCESS_TIMEOUT, self.process(slot).startup()).await else {
            return Err(self.failure(slot, MemberFailure::StartTimeout(PROCESS_TIMEOUT)));
        };
        let address = match startup? {
            None | Some(Startup::Serving { .. }) => return Ok(()),
            Some(Startup::ListenFailed { address, .. }) => address,
            // Release 0.1.0 reports a port conflict only in its log.
            Some(Startup::Exited(status)) => {
                match self.log_tail(slot).lines().last().and_then(Event::parse) {
                    Some(Event::ListenFailed { address }) => address,
                    _ => return Err(self.failure(slot, MemberFailure::ExitedDuringStartup(status))),
                }
            }
        };
        Err(HarnessError::Listen { name: self.slots[slot].name.clone(), address, log: self.log_tail(slot) }
            .into())
    }

    /// Starts a member that is down, and waits until it serves clients.
    pub(super) async fn start(&mut self, slot: usize) -> Result<(), Error> {
        self.spawn(slot)?;
        self.wait_until_serving(slot).await
    }

    /// Resumes the paused members, starts those that are down, and waits until all serve clients.
    pub(super) async fn revive(&mut self) -> Result<(), Error> {
        for slot in self.occupied() {
            self.process(slot).resume();
            if !self.process(slot).is_running() {
                self.spawn(slot)?;
            }
        }
        for slot in self.occupied() {
            self.wait_until_serving(slot).await?;
        }
        Ok(())
    }

    /// Stops a member gracefully.
    pub(super) async fn stop(&mut self, slot: usize) {
        self.process(slot).stop(PROCESS_TIMEOUT).await;
    }

    pub(super) async fn kill_all(&mut self) {
        for process in self.slots.iter_mut().filter_map(|slot| slot.process.as_mut()) {
            process.kill().await;
        }
    }

    /// Fails if a member has exited on its own.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        for slot in self.occupied() {
            if let Some(status) = self.process(slot).try_wait() {
                return Err(self.failure(slot, MemberFailure::Exited(status)));
            }
        }
        Ok(())
    }

    fn failure(&self, slot: usize, failure: MemberFailure) -> Error {
        ClusterError::Member { name: self.slots[slot].name.clone(), failure, log: self.log_tail(slot) }.into()
    }

    /// The last lines of a member's log.
    fn log_tail(&self, slot: usize) -> String {
        let mut tail = VecDeque::new();
        if let Ok(log) = File::open(self.settings.log(&self.slots[slot].name)) {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                if tail.len() == LOG_LINES {
                    tail.pop_front();
                }
                tail.push_back(line);
            }
        }
        Vec::from(tail).join("\n")
    }
}
