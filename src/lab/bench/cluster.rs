//! A temporary cluster of dkv or etcd members on free ports of this machine.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use tokio::time::sleep;
use tonic::Code;
use tonic::transport::Channel;

use super::usage::Usage;
use super::{Error, request};
use crate::cli::certificates;
use crate::cli::supervisor::ports::{self, MemberPorts};
use crate::cli::supervisor::{self, MemberFlags, Process};
use crate::lab::metrics::Scraper;
use crate::server::client::{ClientTls, Endpoints, submit};
use crate::server::node::EngineKind;
use crate::server::proto::{LeaseLeasesRequest, LeaseLeasesResponse, StatusRequest, StatusResponse, method};

/// How long a cluster may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two status requests.
const POLL: Duration = Duration::from_millis(20);

/// The subdirectory for the certificates of a cluster.
const CERTIFICATES: &str = "certs";

const LOG_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count ";

/// The size of a cluster, unless it is sharded.
pub(crate) const MEMBERS: u16 = 3;

/// The server that is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum System {
    Etcd,
    Dkv(EngineKind),
    /// Another dkv program, which [`Cluster::start_with`] takes.
    Baseline(EngineKind),
    /// dkv's server stack without consensus and disk. It answers only reads.
    Floor,
    Sharded {
        engine: EngineKind,
        members: u16,
        groups: u16,
    },
    PeerTls {
        engine: EngineKind,
        transport: &'static str,
    },
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            System::Etcd => f.write_str("etcd"),
            System::Floor => f.write_str("floor"),
            System::Dkv(EngineKind::Memory) => f.write_str("dkv"),
            System::Dkv(engine) => write!(f, "dkv on {engine}"),
            System::Baseline(EngineKind::Memory) => f.write_str("baseline"),
            System::Baseline(engine) => write!(f, "baseline on {engine}"),
            System::Sharded { groups, .. } => write!(f, "dkv with {groups} groups"),
            System::PeerTls { transport, .. } => write!(f, "dkv over {transport}"),
        }
    }
}

impl System {
    /// Prepares a member whose data is below `directory`. A dkv member runs `program`, or else this one.
    pub(super) fn process(
        self,
        program: Option<&Path>,
        member: &MemberPorts,
        initial_cluster: &str,
        directory: &Path,
        is_tls: bool,
    ) -> Result<Process, Error> {
        let certs = directory.join(CERTIFICATES);
        if is_tls || matches!(self, System::PeerTls { .. }) {
            let holder = (member.name.clone(), vec!["127.0.0.1".to_owned()]);
            certificates::make(&certs, &[holder], certificates::DAYS)?;
        }
        let scheme = if is_tls { "https" } else { "http" };
        let client_url = &format!("{scheme}://{}", member.client_address());
        let peer_url = &format!("{scheme}://{}", member.peer_address());
        let data_dir = &directory.join(&member.name);
        let flags = MemberFlags { name: &member.name, client_url, initial_cluster, data_dir };
        let mut process = match self {
            System::Dkv(engine)
            | System::Baseline(engine)
            | System::Sharded { engine, .. }
            | System::PeerTls { engine, .. } => {
                let mut dkv = Process::dkv(program.unwrap_or(&supervisor::current_exe()?), &flags);
                dkv.command().args(["--engine", &engine.to_string()]);
                if let System::Sharded { groups, .. } = self {
                    dkv.command().args(["--shards", &groups.to_string()]);
                } else if let System::PeerTls { transport, .. } = self {
                    dkv.command().args(certificates::peer_settings(&certs, &member.name));
                    dkv.command().args(["--peer-transport", transport]);
                }
                dkv
            }
            System::Floor => Process::floor(&supervisor::current_exe()?, &member.name, member.client),
            System::Etcd => {
                let mut etcd = Process::etcd(Path::new("etcd"), &flags);
                etcd.command().args(["--advertise-client-urls", client_url, "--listen-peer-urls", peer_url]);
                etcd.command().args(["--initial-advertise-peer-urls", peer_url]);
                etcd
            }
        };
        if is_tls {
            process.command().args(certificates::settings(&certs, &member.name));
        }
        process.command().stderr(Stdio::null());
        Ok(process)
    }
}

/// A running cluster. Dropping it kills the members and removes their data. Methods identify a member by its position.
pub(super) struct Cluster {
    pub(super) system: System,
    program: Option<PathBuf>,
    members: Vec<Process>,
    addresses: Vec<String>,
    directory: PathBuf,
    /// Whether clients and peers use mutual TLS.
    is_tls: bool,
}

impl Cluster {
    /// Starts the members on free ports from `first_port` on, with their data below `data`.
    pub(super) fn start(system: System, data: &Path, first_port: u16) -> Result<Cluster, Error> {
        Cluster::start_with(system, None, data, first_port, false, &[])
    }

    /// Like [`Cluster::start`], with another dkv `program` and further `flags` for each member.
    pub(super) fn start_with(
        system: System,
        program: Option<&Path>,
        data: &Path,
        first_port: u16,
        is_tls: bool,
        flags: &[String],
    ) -> Result<Cluster, Error> {
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        let directory = data.join(format!("bench-{}-{first_port}", std::process::id()));
        let size = if let System::Sharded { members, .. } = system { members } else { MEMBERS };
        let ports = ports::assign(size, &[], first_port)?;
        let mut cluster = Cluster::empty(system, directory);
        cluster.program = program.map(Path::to_owned);
        cluster.is_tls = is_tls;
        for member in &ports {
            cluster.add(member, &ports, &flags)?;
        }
        Ok(cluster)
    }

    /// A cluster whose members will have their data below `directory`.
    pub(super) fn empty(system: System, directory: PathBuf) -> Cluster {
        Cluster {
            system,
            program: None,
            members: Vec::new(),
            addresses: Vec::new(),
            directory,
            is_tls: false,
        }
    }

    /// Starts a member with further `flags`. `peers` is its initial cluster.
    pub(super) fn add(
        &mut self,
        member: &MemberPorts,
        peers: &[MemberPorts],
        flags: &[&str],
    ) -> Result<(), Error> {
        let scheme =
            if self.is_tls || matches!(self.system, System::PeerTls { .. }) { "https" } else { "http" };
        let peers = peers.iter().map(|peer| format!("{}={scheme}://{}", peer.name, peer.peer_address()));
        let mut process = self.system.process(
            self.program.as_deref(),
            member,
            &peers.collect::<Vec<_>>().join(","),
            &self.directory,
            self.is_tls,
        )?;
        process.command().args(flags);
        process.start()?;
        self.members.push(process);
        self.addresses.push(member.client_address());
        Ok(())
    }

    pub(super) fn endpoints(&self) -> Endpoints {
        let mut endpoints = Endpoints::plain(self.addresses.clone());
        if self.is_tls {
            endpoints.credentials =
                ClientTls::new(certificates::client_files(&self.directory.join(CERTIFICATES)));
        }
        endpoints
    }

    /// Opens a new connection to a member.
    pub(super) async fn connect(&self, member: usize) -> Result<Channel, Error> {
        let address = &self.addresses[member];
        let channel = self.endpoints().endpoint(address)?.connect().await;
        channel.map_err(|_| Error::Unreachable { addresses: vec![address.clone()] })
    }

    pub(super) fn usage(&self, member: usize) -> Result<Usage, Error> {
        let member = &self.members[member];
        let usage = member.id().ok_or_else(|| io::ErrorKind::NotFound.into()).and_then(Usage::of);
        usage.map_err(|source| Error::Usage { name: member.name().to_owned(), source })
    }

    /// How often the members have synced their logs, by their metrics. It is unknown for the floor and with TLS.
    pub(super) async fn log_syncs(&self) -> Option<u64> {
        let mut sum = (!self.is_tls).then_some(0)?;
        for address in &self.addresses {
            let mut scraper = Scraper::connect(address).await.ok()?;
            let metrics = scraper.scrape().await.ok()?;
            let count = metrics.lines().find_map(|line| line.strip_prefix(LOG_SYNCS))?;
            // etcd writes large counts with an exponent.
            sum += count.parse::<f64>().ok()? as u64;
        }
        Some(sum)
    }

    /// The CPU time of each member during `work`, in seconds.
    pub(super) async fn cpu_during<T>(&self, work: impl Future<Output = T>) -> Result<(Vec<f64>, T), Error> {
        let members = 0..self.members.len();
        let times =
            || members.clone().map(|member| Ok(self.usage(member)?.cpu)).collect::<Result<Vec<_>, Error>>();
        let before = times()?;
        let output = work.await;
        Ok((
            times()?.into_iter().zip(before).map(|(after, before)| (after - before).as_secs_f64()).collect(),
            output,
        ))
    }

    pub(super) async fn status(&self, member: usize) -> Result<StatusResponse, Error> {
        let endpoint = self.endpoints().only(&self.addresses[member]);
        Ok(submit(&endpoint, method::maintenance::STATUS, StatusRequest {}).await?)
    }

    /// Waits until every member knows a leader and one of them is that leader. Returns the leader.
    pub(super) async fn wait_for_leader(&mut self) -> Result<usize, Error> {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        while Instant::now() < deadline {
            let mut statuses = Vec::new();
            for member in 0..self.members.len() {
                statuses.extend(self.status(member).await.ok().filter(|status| status.leader != 0));
            }
            let leads = |status: &StatusResponse| {
                status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
            };
            if statuses.len() == self.members.len()
                && let Some(leader) = statuses.iter().position(leads)
            {
                return Ok(leader);
            }
            self.check_running()?;
            sleep(POLL).await;
        }
        Err(Error::NoLeader { system: self.system, timeout: ELECTION_TIMEOUT })
    }

    /// Waits until every member accepts connections.
    pub(super) async fn wait_for_ports(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        for member in 0..self.members.len() {
            while let Err(error) = self.connect(member).await {
                self.check_running()?;
                if Instant::now() > deadline {
                    return Err(error);
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Fails if a member has exited on its own.
    fn check_running(&mut self) -> Result<(), Error> {
        for member in &mut self.members {
            if let Some(status) = member.try_wait() {
                return Err(Error::MemberExited {
                    system: self.system,
                    name: member.name().to_owned(),
                    status,
                });
            }
        }
        Ok(())
    }

    pub(super) async fn kill(&mut self, member: usize) {
        self.members[member].kill().await;
    }

    /// Restarts a killed member and waits until it has applied what `peer` had applied at the restart.
    pub(super) async fn restart(&mut self, member: usize, peer: usize) -> Result<(), Error> {
        self.members[member].start()?;
        let goal = self.status(peer).await?.raft_applied_index;
        while !self.status(member).await.is_ok_and(|status| status.raft_applied_index >= goal) {
            self.check_running()?;
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Kills the members and waits for them, so that none writes while the data is removed.
    pub(super) async fn stop(mut self) {
        self.kill_all().await;
    }

    pub(super) async fn kill_all(&mut self) {
        for member in &mut self.members {
            member.kill().await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.clear();
        // A member that was just killed may still create a file.
        if fs::remove_dir_all(&self.directory).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            std::thread::sleep(10 * POLL);
            fs::remove_dir_all(&self.directory).ok();
        }
    }
}

/// Waits until a cluster keeps history. A new dkv cluster first raises its feature level, which also enables leases.
pub(super) async fn wait_for_history(channel: &Channel) -> Result<(), Error> {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    loop {
        match request(channel, method::lease::LEASE_LEASES, LeaseLeasesRequest {}).await {
            Err(Error::Status(status))
                if status.code() == Code::Unimplemented && Instant::now() < deadline =>
            {
                sleep(POLL).await;
            }
            result => return result.map(|LeaseLeasesResponse { .. }| ()),
        }
    }
}
