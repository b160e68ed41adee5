//! The members: real processes, started, killed, paused and watched.
//!
//! A member that ends by itself, or that does not start again with what it kept, is a finding about the system. That there
//! is no free port, or no such program, is one about this machine, and must not be taken for the other ([`Trouble`]).

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncRead};
use tokio::net::{TcpListener, TcpSocket};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::Trouble;
use crate::tools::proxy::Links;

/// Between two heartbeats, and until a leader is given up, in milliseconds: shorter than usual, so that more happens.
const HEARTBEAT_MS: u64 = 50;
pub(super) const ELECTION_MS: u64 = 500;

/// A member that has not started by then will not.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// How much of what a member said last is told of it.
const LAST_LINES: usize = 12;

/// How often somebody new took each place. While the number is the same, so is the directory.
#[derive(Clone)]
pub(super) struct Lives(Arc<Vec<AtomicU64>>);

impl Lives {
    /// The present number of a member.
    pub(super) fn of(&self, member: usize) -> u64 {
        self.0[member].load(Ordering::Relaxed)
    }
}

/// A place for a member: its ports, and whoever has them now.
pub(super) struct Member {
    pub(super) name: String,
    /// Its id in the cluster; nothing while nobody is there.
    pub(super) id: Option<u64>,
    /// Where clients find it.
    pub(super) clients: String,
    /// Where the others find it, which is our port in front of its own.
    pub(super) front: String,
    peers: String,
    command: Command,
    complaints: PathBuf,
    /// Where it records, if it does.
    recording: Option<PathBuf>,
    process: Option<Child>,
    is_paused: bool,
    /// Keep the ports for it while it is down.
    _ports: [TcpSocket; 2],
}

/// All places of a cluster, one of them free.
pub(super) struct Members {
    pub(super) all: Vec<Member>,
    pub(super) lives: Lives,
    settings: Settings,
    /// How many names were given.
    named: usize,
}

/// What every member is started with.
pub(super) struct Settings {
    /// The program that serves.
    pub(super) program: PathBuf,
    /// In which the directories of the members are.
    pub(super) folder: PathBuf,
    pub(super) nodes: usize,
    /// A snapshot after so many entries.
    pub(super) snapshot_count: u64,
    /// Whether they record what happens to their consensus.
    pub(super) records: bool,
}

fn harness(what: &str) -> impl FnOnce(io::Error) -> Trouble + '_ {
    move |error| Trouble::Harness(format!("{what}: {error}"))
}

/// A port that nobody else is given: as long as the socket lives, only who asks for this very port gets it.
fn keep_port() -> io::Result<(TcpSocket, String)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?.to_string();
    Ok((socket, address))
}

/// The directory of a member.
pub(super) fn directory(folder: &Path, name: &str) -> PathBuf {
    folder.join(name)
}

/// Where members record what happens to their consensus.
pub(super) const RECORDINGS: &str = "recordings";

/// Removes what members have left in a folder, and nothing else.
pub(crate) fn clear(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let number = name.strip_prefix('n').map(|rest| rest.trim_end_matches(".log"));
        if number.is_some_and(|number| number.parse::<usize>().is_ok()) {
            let path = entry.path();
            drop(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) });
        }
    }
}

/// Gives the recording of a member's last life a name of its own: members keep only a few.
fn keep(recording: &Path) -> io::Result<()> {
    fs::create_dir_all(recording.parent().unwrap_or(recording))?;
    let earlier = (1..).map(|number| recording.with_extension(format!("{number}.rec")));
    match earlier.into_iter().find(|path| !path.exists()) {
        Some(earlier) if recording.exists() => fs::rename(recording, earlier),
        _ => Ok(()),
    }
}

impl Members {
    /// Finds ports for members and for one more, and puts `links` in front of those that they have for each other. Starts
    /// none.
    ///
    /// # Errors
    /// There are no ports.
    pub(super) async fn new(settings: Settings, links: &Arc<Links>) -> Result<Members, Trouble> {
        let no_port = "there is no free port";
        let mut all = Vec::new();
        for number in 0..=settings.nodes {
            let (peer_port, peers) = keep_port().map_err(harness(no_port))?;
            let (port, clients) = keep_port().map_err(harness(no_port))?;
            let front = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(harness(no_port))?;
            let address = front.local_addr().map_err(harness(no_port))?.to_string();
            tokio::spawn(Arc::clone(links).serve(front, number, peers.clone()));
            all.push(Member {
                name: String::new(),
                id: None,
                clients,
                front: address,
                peers,
                command: Command::new(&settings.program),
                complaints: PathBuf::new(),
                recording: None,
                process: None,
                is_paused: false,
                _ports: [peer_port, port],
            });
        }
        let lives = Lives(Arc::new(all.iter().map(|_| AtomicU64::new(0)).collect()));
        let mut members = Members { all, lives, settings, named: 0 };
        // Founders have the ids from 1 on, in the order of their names.
        let founders: Vec<_> = (0..members.settings.nodes).map(|place| members.name(place)).collect();
        let cluster = founders.join(",");
        for place in 0..members.settings.nodes {
            members.settle(place, place as u64 + 1, &cluster, "new", links);
        }
        Ok(members)
    }

    /// Gives the next member a name, and returns how it stands in `--initial-cluster`.
    pub(super) fn name(&mut self, place: usize) -> String {
        self.named += 1;
        let member = &mut self.all[place];
        member.name = format!("n{}", self.named);
        format!("{}={}", member.name, member.front)
    }

    /// Has a member take part from this place, under this id, as soon as it is started.
    pub(super) fn settle(&mut self, place: usize, id: u64, cluster: &str, state: &str, links: &Links) {
        links.know(id, place);
        self.lives.0[place].fetch_add(1, Ordering::Relaxed);
        let Settings { program, folder, snapshot_count, records, .. } = &self.settings;
        let member = &mut self.all[place];
        let mut command = Command::new(program);
        command.args(["serve", "--until-input-ends", "--name", &member.name, "--initial-cluster", cluster]);
        command.args(["--initial-cluster-state", state]);
        command.args(["--listen-client-urls", &member.clients, "--listen-peer-urls", &member.peers]);
        command.args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()]);
        command.args(["--election-timeout", &ELECTION_MS.to_string()]);
        command.args(["--snapshot-count", &snapshot_count.to_string()]);
        command.arg("--data-dir").arg(directory(folder, &member.name));
        member.recording = records.then(|| folder.join(RECORDINGS).join(format!("{}.rec", member.name)));
        if let Some(recording) = &member.recording {
            command.arg("--record").arg(recording);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        // What it says last is told, and must not be where it was but what was wrong.
        command.env("RUST_BACKTRACE", "0");
        // Ctrl-C is for this process alone.
        command.process_group(0);
        member.complaints = folder.join(format!("{}.log", member.name));
        (member.id, member.command) = (Some(id), command);
    }

    /// The places where somebody takes part.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.all.len()).filter(|place| self.all[*place].id.is_some()).collect()
    }

    /// Nobody takes part from this place any more. Its process may end at any time.
    pub(super) fn release(&mut self, place: usize) -> Option<Child> {
        self.all[place].id = None;
        self.all[place].process.take()
    }

    /// Waits until a member that was removed has ended, as it must, and leaves nothing of it.
    ///
    /// # Errors
    /// It goes on.
    pub(super) async fn leave(&mut self, place: usize, process: Option<Child>) -> Result<(), Trouble> {
        let member = &self.all[place];
        if let Some(mut process) = process
            && timeout(START_PATIENCE, process.wait()).await.is_err()
        {
            return Err(member.ended("was removed, and has not ended within a minute"));
        }
        drop(fs::remove_dir_all(directory(&self.settings.folder, &member.name)));
        Ok(())
    }

    /// Starts a member that is down, and does not wait for it.
    ///
    /// # Errors
    /// There is no such program, or no room for what it says.
    pub(super) fn spawn(&mut self, member: usize) -> Result<(), Trouble> {
        self.all[member].spawn()
    }

    /// Waits until a member that was started serves.
    ///
    /// # Errors
    /// It has ended, or does not come to it.
    pub(super) async fn serves(&mut self, member: usize) -> Result<(), Trouble> {
        self.all[member].serves().await
    }

    /// Starts all that are down, has those go on that were paused, and waits until all serve.
    ///
    /// # Errors
    /// One does not.
    pub(super) async fn revive(&mut self) -> Result<(), Trouble> {
        let mut down = self.present();
        down.iter().for_each(|member| self.resume(*member));
        down.retain(|member| self.all[*member].process.is_none());
        down.iter().try_for_each(|member| self.spawn(*member))?;
        for member in down {
            self.serves(member).await?;
        }
        Ok(())
    }

    /// Ends a process without a word of warning.
    pub(super) async fn kill(&mut self, member: usize) {
        if let Some(mut process) = self.all[member].process.take() {
            drop(process.kill().await);
        }
        self.all[member].is_paused = false;
    }

    /// Has a member stop as its operator would.
    pub(super) async fn stop(&mut self, member: usize) {
        self.resume(member);
        if let Some(mut process) = self.all[member].process.take() {
            drop(process.stdin.take());
            if timeout(START_PATIENCE, process.wait()).await.is_err() {
                drop(process.kill().await);
            }
        }
    }

    /// A member does nothing for a while, and does not know it.
    pub(super) fn pause(&mut self, member: usize) {
        self.all[member].signal(Signal::SIGSTOP);
        self.all[member].is_paused = true;
    }

    /// It goes on where it was.
    pub(super) fn resume(&mut self, member: usize) {
        if std::mem::take(&mut self.all[member].is_paused) {
            self.all[member].signal(Signal::SIGCONT);
        }
    }

    /// Whether all that should run do.
    ///
    /// # Errors
    /// One has ended by itself.
    pub(super) fn check(&mut self) -> Result<(), Trouble> {
        for member in &mut self.all {
            let ended = member.process.as_mut().and_then(|process| process.try_wait().ok().flatten());
            if let Some(status) = ended {
                member.process = None;
                return Err(member.ended(&format!("ended by itself ({status})")));
            }
        }
        Ok(())
    }
}

impl Member {
    fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().and_then(Child::id).and_then(|id| i32::try_from(id).ok());
        if let Some(process) = process {
            // Whoever has ended meanwhile is found by `check`.
            kill(Pid::from_raw(process), signal).ok();
        }
    }

    fn spawn(&mut self) -> Result<(), Trouble> {
        if let Some(recording) = &self.recording {
            keep(recording).map_err(harness("there is no room for recordings"))?;
        }
        let complaints = File::options().create(true).append(true).open(&self.complaints);
        let complaints = complaints.map_err(harness("there is no room for what members say"))?;
        let process = self.command.stderr(complaints).spawn();
        self.process = Some(process.map_err(harness("a member cannot be started"))?);
        Ok(())
    }

    async fn serves(&mut self) -> Result<(), Trouble> {
        let said = self.process.as_mut().and_then(|process| process.stdout.take());
        let Some(said) = said else { return Ok(()) };
        match timeout(START_PATIENCE, is_said(said, " serves clients on ")).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let status = match self.process.take() {
                    Some(mut process) => {
                        process.wait().await.map_or_else(|e| e.to_string(), |s| s.to_string())
                    }
                    None => "it is gone".to_owned(),
                };
                Err(self.ended(&format!("does not start again with what it kept ({status})")))
            }
            Err(_) => Err(self.ended("has not started within a minute")),
        }
    }

    /// What it means that a member is not there.
    fn ended(&self, how: &str) -> Trouble {
        let mut last = VecDeque::new();
        if let Ok(complaints) = File::open(&self.complaints) {
            for line in BufReader::new(complaints).lines().map_while(Result::ok) {
                last.push_back(line);
                if last.len() > LAST_LINES {
                    last.pop_front();
                }
            }
        }
        let last: Vec<_> = last.into();
        let what = format!("{} {how}; it said last:\n{}", self.name, last.join("\n"));
        if last.last().is_some_and(|line| line.contains("cannot listen on")) {
            Trouble::Harness(what)
        } else {
            Trouble::System(what)
        }
    }
}

/// Whether this is said before the end. The rest is read too, so that whoever says it need not wait.
async fn is_said(said: impl AsyncRead + Unpin + Send + 'static, what: &str) -> bool {
    let mut lines = tokio::io::BufReader::new(said).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if line.contains(what) {
            tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
            return true;
        }
    }
    false
}

/// A small file system for a member, so that it can be filled.
pub(super) struct SmallDisk {
    place: PathBuf,
}

/// Room for three segments of the log and for snapshots, in bytes.
const SMALL_DISK_BYTES: u64 = 56 << 20;

/// How much is taken from it, so that there is none left for the next segment.
const BALLAST_BYTES: usize = 64 << 20;

impl SmallDisk {
    /// Mounts one where a member will keep everything; nothing if that is not allowed here.
    pub(super) fn mount(place: &Path) -> Option<SmallDisk> {
        fs::create_dir_all(place).ok()?;
        let size = format!("size={SMALL_DISK_BYTES}");
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "dkv-torture"]).arg(place);
        let mounted = mount.stdout(Stdio::null()).stderr(Stdio::null()).status();
        mounted.is_ok_and(|status| status.success()).then(|| SmallDisk { place: place.to_path_buf() })
    }

    pub(super) fn place(&self) -> PathBuf {
        self.place.clone()
    }

    fn ballast(&self) -> PathBuf {
        self.place.join("ballast")
    }

    /// Leaves no room.
    pub(super) fn fill(&self) {
        // It fails when the disk is full, which is what it is for.
        drop(fs::write(self.ballast(), vec![1; BALLAST_BYTES]));
    }

    /// Makes room.
    pub(super) fn free(&self) {
        drop(fs::remove_file(self.ballast()));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.place);
    }
}

/// Takes a small disk away, also from who still uses it.
pub(super) fn unmount(place: &Path) {
    drop(std::process::Command::new("umount").arg("--lazy").arg(place).status());
}
