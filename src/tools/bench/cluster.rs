//! A cluster on this machine that is there to be measured: three members of dkv or of etcd, on free ports, with a directory
//! that goes when they do.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::{Load, Loop, Measured, measure};
use crate::api::messages::{StatusRequest, StatusResponse};
use crate::client::{Endpoints, ask};
use crate::tools::up::{Place, default_data, places};

/// How long a cluster may take until somebody leads.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Between two questions whether something has happened.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) const MEMBERS: u16 = 3;

#[derive(clap::Args, Debug)]
pub(super) struct Data {
    /// Where everything is kept meanwhile, on a disk of which syncs are real [default: below the user's data directory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
}

impl Data {
    pub(super) fn directory(&self) -> Result<PathBuf, String> {
        let directory = self.data.clone().or_else(default_data);
        directory.ok_or_else(|| "there is no home directory; say where with --data".to_owned())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum System {
    Etcd,
    Dkv,
}

/// A cluster that runs until it is dropped.
pub(super) struct Cluster {
    system: System,
    /// How each member is started, and its process.
    members: Vec<(Command, Child)>,
    endpoints: Vec<String>,
    directory: PathBuf,
}

impl System {
    /// The command that runs the member at `place`.
    fn member(self, place: &Place, cluster: &str, directory: &Path) -> Result<Command, String> {
        let Place { name, clients, peers } = place;
        let [clients, peers] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let mut command = match self {
            System::Etcd => {
                let mut etcd = Command::new("etcd");
                etcd.args(["--advertise-client-urls", &clients, "--listen-peer-urls", &peers]);
                etcd.args(["--initial-advertise-peer-urls", &peers]);
                etcd
            }
            System::Dkv => {
                let mut dkv = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
                dkv.arg("serve");
                dkv
            }
        };
        command.args(["--name", name, "--listen-client-urls", &clients, "--initial-cluster", cluster]);
        command.arg("--data-dir").arg(directory.join(name));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }
}

impl Cluster {
    /// Starts one on free ports from `port` on.
    pub(super) fn start(system: System, data: &Path, port: u16) -> Result<Cluster, String> {
        let directory = data.join(format!("bench-{}-{port}", std::process::id()));
        let places = places(MEMBERS, &[], port)?;
        let urls: Vec<_> =
            places.iter().map(|place| format!("{}=http://127.0.0.1:{}", place.name, place.peers)).collect();
        let endpoints = places.iter().map(|place| format!("127.0.0.1:{}", place.clients)).collect();
        let mut cluster = Cluster { system, members: Vec::new(), endpoints, directory };
        for place in &places {
            let mut member = system.member(place, &urls.join(","), &cluster.directory)?;
            let child =
                member.spawn().map_err(|error| format!("a member of {system:?} cannot start: {error}"))?;
            cluster.members.push((member, child));
        }
        Ok(cluster)
    }

    /// Waits until every member knows a leader.
    pub(super) async fn has_leader(&mut self) -> Result<(), String> {
        let end = Instant::now() + START_TIMEOUT;
        for (endpoint, (_, member)) in self.endpoints.iter().zip(&mut self.members) {
            loop {
                if status(endpoint).await.is_ok_and(|status| status.leader > 0) {
                    break;
                }
                if let Ok(Some(status)) = member.try_wait() {
                    return Err(format!("a member of {:?} ended ({status})", self.system));
                }
                if Instant::now() > end {
                    return Err(format!("nobody leads the members of {:?}", self.system));
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    pub(super) fn endpoints(&self) -> Endpoints {
        Endpoints::plain(self.endpoints.clone())
    }

    /// Puts a load to it; fails if a request does.
    pub(super) async fn measure(&self, load: Load, options: &Loop) -> Result<Measured, String> {
        let measured = measure(load, options).await?;
        measured.check().map_err(|error| format!("{:?}, {load:?}: {error}", self.system))?;
        Ok(measured)
    }

    /// Who leads, as the members see it, by his place among them.
    pub(super) async fn leader(&self) -> Result<usize, String> {
        let end = Instant::now() + START_TIMEOUT;
        while Instant::now() < end {
            for (place, endpoint) in self.endpoints.iter().enumerate() {
                let leads = |status: StatusResponse| {
                    status.header.is_some_and(|header| header.member_id == status.leader)
                };
                if status(endpoint).await.is_ok_and(leads) {
                    return Ok(place);
                }
            }
            sleep(PAUSE).await;
        }
        Err("nobody leads".to_owned())
    }

    /// Ends a member's process at once, as `kill -9` does.
    pub(super) async fn kill(&mut self, place: usize) -> Result<(), String> {
        self.members[place].1.kill().await.map_err(|error| format!("a member cannot be killed: {error}"))
    }

    /// Starts a member again that was killed.
    pub(super) fn restart(&mut self, place: usize) -> Result<(), String> {
        let (command, child) = &mut self.members[place];
        *child = command.spawn().map_err(|error| format!("a member cannot start again: {error}"))?;
        Ok(())
    }

    /// Waits until a member has applied what another had when this was called.
    pub(super) async fn has_caught_up(&self, place: usize, with: usize) -> Result<(), String> {
        let goal = status(&self.endpoints[with]).await?.raft_applied_index;
        while !status(&self.endpoints[place]).await.is_ok_and(|status| status.raft_applied_index >= goal) {
            sleep(PAUSE).await;
        }
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> Result<(), String> {
        for (_, member) in &mut self.members {
            member.kill().await.map_err(|error| format!("a member cannot be stopped: {error}"))?;
        }
        Ok(())
    }
}

async fn status(endpoint: &str) -> Result<StatusResponse, String> {
    ask(&Endpoints::plain(vec![endpoint.to_owned()]), "/etcdserverpb.Maintenance/Status", StatusRequest {})
        .await
        .map_err(|error| error.to_string())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // What still runs is killed, and needs none of it.
        drop(fs::remove_dir_all(&self.directory));
    }
}
