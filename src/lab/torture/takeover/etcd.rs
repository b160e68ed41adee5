//! The etcd cluster that dkv takes over. Its members talk to each other directly, so only their processes get faults.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use tokio::net::TcpSocket;

use crate::cli::supervisor::{MemberFlags, Process};
use crate::lab::torture::error::HarnessError;
use crate::lab::torture::members::{ELECTION_MS, HEARTBEAT_MS, reserve_port};
use crate::lab::torture::nemesis::statuses;

pub(super) const NAMES: [&str; 3] = ["e1", "e2", "e3"];

/// The subdirectory for the members' data and logs.
const DIRECTORY: &str = "etcd";

/// The members of etcd. Dropping this kills them.
pub(super) struct Etcd {
    pub(super) processes: Vec<Process>,
    /// The client address of each member.
    pub(super) addresses: Vec<String>,
    directory: PathBuf,
    /// These sockets reserve a member's ports while it is down.
    _reserved: Vec<TcpSocket>,
}

fn log_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.log"))
}

/// Removes etcd's data and logs from `out`, and nothing else.
pub(in crate::lab::torture) fn clear(out: &Path) {
    let directory = out.join(DIRECTORY);
    for name in NAMES {
        // The log shows that a run has created this member.
        if fs::remove_file(log_path(&directory, name)).is_ok() {
            drop(fs::remove_dir_all(directory.join(name)));
        }
    }
    drop(fs::remove_dir(directory));
}

/// Reserves one address for each member.
fn reserve_addresses(reserved: &mut Vec<TcpSocket>) -> Result<Vec<String>, HarnessError> {
    let mut addresses = Vec::new();
    for _ in NAMES {
        let (socket, address) = reserve_port().map_err(HarnessError::Port)?;
        reserved.push(socket);
        addresses.push(address.to_string());
    }
    Ok(addresses)
}

impl Etcd {
    /// Starts the members without waiting for them.
    pub(super) fn start(program: &Path, out: &Path) -> Result<Etcd, HarnessError> {
        let directory = out.join(DIRECTORY);
        fs::create_dir_all(&directory).map_err(HarnessError::write(&directory))?;
        let mut reserved = Vec::new();
        let addresses = reserve_addresses(&mut reserved)?;
        let peers = reserve_addresses(&mut reserved)?;
        let entries = NAMES.iter().zip(&peers).map(|(name, peer)| format!("{name}=http://{peer}"));
        let initial_cluster = &entries.collect::<Vec<_>>().join(",");

        let mut processes = Vec::new();
        for (member, name) in NAMES.into_iter().enumerate() {
            let client_url = &format!("http://{}", addresses[member]);
            let peer_url = &format!("http://{}", peers[member]);
            let flags = MemberFlags { name, client_url, initial_cluster, data_dir: &directory.join(name) };
            let log = log_path(&directory, name);
            // etcd would outlive the harness, so it stays in the process group and gets the terminal's signals.
            let mut process = Process::etcd(program, &flags);
            let command = process.command();
            command.args(["--advertise-client-urls", client_url]);
            command.args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]);
            command.args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()]);
            command.args(["--election-timeout", &ELECTION_MS.to_string()]);
            command.stderr(File::create(&log).map_err(HarnessError::write(&log))?);
            processes.push(process);
        }
        let mut etcd = Etcd { processes, addresses, directory, _reserved: reserved };
        etcd.revive()?;
        Ok(etcd)
    }

    /// Resumes the paused members and starts the killed ones. Fails if a member has exited on its own.
    pub(super) fn revive(&mut self) -> Result<(), HarnessError> {
        for process in &mut self.processes {
            if let Some(status) = process.try_wait() {
                return Err(HarnessError::EtcdExited {
                    status,
                    log: log_path(&self.directory, process.name()),
                });
            }
            process.resume();
            if !process.is_running() {
                process.start()?;
            }
        }
        Ok(())
    }

    pub(super) async fn kill_all(&mut self) {
        for process in &mut self.processes {
            process.kill().await;
        }
    }

    /// The first member that says that it leads.
    pub(super) async fn leader(&self) -> Option<usize> {
        for (member, address) in self.addresses.iter().enumerate() {
            let Some(status) = statuses([address.clone()].into_iter()).await.pop() else { continue };
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Some(member);
            }
        }
        None
    }

    /// Whether a member reports the alarm with which dkv fences etcd.
    pub(super) async fn is_fenced(&self) -> bool {
        let statuses = statuses(self.addresses.iter().cloned()).await;
        statuses.iter().flat_map(|status| &status.errors).any(|error| error.contains("CORRUPT"))
    }
}
