//! A member of the large benchmark: its process, its peak memory, its CPU time and its disk space.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::{POLL, Settings};
use crate::cli::supervisor::Process;
use crate::cli::supervisor::ports::MemberPorts;
use crate::lab::bench::scratch::{Scratch, disk_bytes};
use crate::lab::bench::usage::Usage;
use crate::lab::bench::{Error, System, request};
use crate::server::client::{Dialer, Endpoints};
use crate::server::node::EngineKind;
use crate::server::proto::{RangeRequest, RangeResponse, StatusRequest, StatusResponse, method};

/// The number of lines from a member's log that explain its exit.
const LOG_LINES: usize = 5;

/// What a member has used over all its starts.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) cpu: Duration,
    pub(super) written_bytes: u64,
}

pub(super) struct Member {
    pub(super) name: String,
    pub(super) peer_url: String,
    /// Reconnects after a restart.
    pub(super) channel: Channel,
    endpoint: Dialer,
    process: Mutex<Process>,
    pub(super) directory: PathBuf,
    log: PathBuf,
    memory_bytes_max: u64,
    /// The peak of resident memory over all starts.
    pub(super) peak_bytes: Cell<u64>,
    /// What the processes before the current one have used.
    earlier: Cell<Totals>,
}

impl Member {
    /// Prepares the last member of `cluster`. The first one bootstraps the cluster, and a later one joins it.
    pub(super) fn new(
        system: System,
        cluster: &[MemberPorts],
        settings: &Settings,
        scratch: &Scratch,
    ) -> Result<Member, Error> {
        let ports = cluster.last().expect("a cluster has a member");
        let peer_url = |member: &MemberPorts| format!("http://{}", member.peer_address());
        let peers: Vec<_> =
            cluster.iter().map(|member| format!("{}={}", member.name, peer_url(member))).collect();
        let name = &ports.name;
        let client_url = &format!("http://{}", ports.client_address());
        let directory = scratch.path.join(name);
        let log = scratch.path.join(format!("{name}.log"));
        let mut process = system.process(None, ports, &peers.join(","), &scratch.path, false)?;
        let command = process.command();
        command
            .args(["--initial-cluster-state", if cluster.len() == 1 { "new" } else { "existing" }])
            .stderr(File::create(&log).map_err(|error| scratch.failed(error))?);
        if system != System::Etcd {
            command.args(["--cache-bytes", &settings.cache_bytes.to_string()]);
        }
        // The engines on disk have no quota by default.
        if matches!(system, System::Etcd | System::Dkv(EngineKind::Memory)) {
            command.args(["--quota-backend-bytes", &settings.quota_bytes().to_string()]);
        }
        let endpoint = Endpoints::plain(Vec::new()).endpoint(client_url)?;
        Ok(Member {
            name: name.clone(),
            peer_url: peer_url(ports),
            channel: endpoint.connect_lazy(),
            endpoint,
            process: Mutex::new(process),
            directory,
            log,
            memory_bytes_max: if system == System::Etcd { u64::MAX } else { settings.memory_bytes },
            peak_bytes: Cell::new(0),
            earlier: Cell::default(),
        })
    }

    pub(super) async fn start(&self) -> Result<(), Error> {
        Ok(self.process.lock().await.start()?)
    }

    /// Sends SIGKILL and waits for the exit.
    pub(super) async fn kill(&self) {
        if let Ok(totals) = self.totals().await {
            self.earlier.set(totals);
        }
        self.process.lock().await.kill().await;
    }

    /// Returns a channel with its own connection.
    pub(super) fn connect(&self) -> Channel {
        self.endpoint.connect_lazy()
    }

    pub(super) async fn totals(&self) -> Result<Totals, Error> {
        let id = self.process.lock().await.id();
        let usage = id.ok_or_else(|| io::ErrorKind::NotFound.into()).and_then(Usage::of);
        let usage = usage.map_err(|source| Error::Usage { name: self.name.clone(), source })?;
        let Totals { cpu, written_bytes } = self.earlier.get();
        Ok(Totals { cpu: cpu + usage.cpu, written_bytes: written_bytes + usage.written_bytes })
    }

    /// Returns the peak of resident memory. Fails if that exceeds the limit, or if the member has exited on its own.
    pub(super) async fn check(&self) -> Result<u64, Error> {
        let name = self.name.clone();
        let mut process = self.process.lock().await;
        if let Some(status) = process.try_wait() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let log = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            return Err(Error::MemberStopped { name, status, log });
        }
        // A process that is exiting has no figures. The next check reports its exit.
        if let Some(Ok(usage)) = process.id().map(Usage::of) {
            self.peak_bytes.set(self.peak_bytes.get().max(usage.peak_bytes));
        }
        match self.peak_bytes.get() {
            peak_bytes if peak_bytes <= self.memory_bytes_max => Ok(peak_bytes),
            peak_bytes => Err(Error::Memory { name, peak_bytes, limit_bytes: self.memory_bytes_max }),
        }
    }

    /// The disk space of the data directory, including the log.
    pub(super) fn disk_bytes(&self) -> u64 {
        disk_bytes(&self.directory)
    }

    pub(super) async fn status(&self) -> Result<StatusResponse, Error> {
        request(&self.channel, method::maintenance::STATUS, StatusRequest {}).await
    }

    /// Repeats a linearizable read until it succeeds, and returns the revision.
    pub(super) async fn wait_for_read(&self, settings: &Settings) -> Result<i64, Error> {
        let read = RangeRequest { key: super::PROBE_KEY.to_vec(), ..RangeRequest::default() };
        let start = Instant::now();
        let limit = settings.step_timeout();
        let retry = async {
            loop {
                match request(&self.channel, method::kv::RANGE, read.clone()).await {
                    Ok(RangeResponse { header, .. }) => return header.unwrap_or_default().revision,
                    Err(_) => sleep((start.elapsed() / 50).min(POLL)).await,
                }
            }
        };
        timeout(limit, retry).await.map_err(|_| Error::Timeout { what: "the first read", timeout: limit })
    }
}
