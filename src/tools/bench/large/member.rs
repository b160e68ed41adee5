//! A member of the large benchmark: its process, its peak memory and its disk space.

use std::cell::Cell;
use std::fs::{self, File};
use std::path::PathBuf;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::{POLL, Settings};
use crate::client::Endpoints;
use crate::proto::{RangeRequest, RangeResponse, StatusRequest, StatusResponse, method};
use crate::tools::bench::scratch::{Scratch, disk_bytes};
use crate::tools::bench::usage::Usage;
use crate::tools::bench::{Error, request};
use crate::tools::supervisor::ports::MemberPorts;
use crate::tools::supervisor::{self, MemberFlags, Process};

/// The number of lines from a member's log that explain its exit.
const LOG_LINES: usize = 5;

pub(super) struct Member {
    pub(super) name: String,
    pub(super) peer_url: String,
    /// Reconnects after a restart.
    pub(super) channel: Channel,
    process: Mutex<Process>,
    directory: PathBuf,
    log: PathBuf,
    memory_bytes_max: u64,
    /// The peak of resident memory over all starts.
    peak_bytes: Cell<u64>,
}

impl Member {
    /// Prepares the last member of `cluster`. The first one bootstraps the cluster, and a later one joins it.
    pub(super) fn new(
        cluster: &[MemberPorts],
        settings: &Settings,
        scratch: &Scratch,
    ) -> Result<Member, Error> {
        let ports = cluster.last().expect("a cluster has a member");
        let peer_url = |member: &MemberPorts| format!("http://{}", member.peer_address());
        let peers: Vec<_> =
            cluster.iter().map(|member| format!("{}={}", member.name, peer_url(member))).collect();
        let (name, client_url) = (&ports.name, &format!("http://{}", ports.client_address()));
        let (directory, log) = (scratch.path.join(name), scratch.path.join(format!("{name}.log")));
        let flags = MemberFlags { name, client_url, initial_cluster: &peers.join(","), data_dir: &directory };
        let mut process = Process::dkv(&supervisor::current_exe()?, &flags);
        process
            .command()
            .args(["--initial-cluster-state", if cluster.len() == 1 { "new" } else { "existing" }])
            .args(["--engine", &settings.engine.to_string()])
            .args(["--cache-bytes", &settings.cache_bytes.to_string()])
            .stderr(File::create(&log).map_err(|error| scratch.failed(error))?);
        Ok(Member {
            name: name.clone(),
            peer_url: peer_url(ports),
            channel: Endpoints::plain(Vec::new()).endpoint(client_url)?.tcp_nodelay(true).connect_lazy(),
            process: Mutex::new(process),
            directory,
            log,
            memory_bytes_max: settings.memory_bytes,
            peak_bytes: Cell::new(0),
        })
    }

    pub(super) async fn start(&self) -> Result<(), Error> {
        Ok(self.process.lock().await.start()?)
    }

    /// Sends SIGKILL and waits for the exit.
    pub(super) async fn kill(&self) {
        self.process.lock().await.kill().await;
    }

    /// Returns the peak of resident memory. Fails if that exceeds the limit, or if the member has exited on its own.
    pub(super) async fn check(&self) -> Result<u64, Error> {
        let (name, mut process) = (self.name.clone(), self.process.lock().await);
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
        let (start, limit) = (Instant::now(), settings.step_timeout());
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
