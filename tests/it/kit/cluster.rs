//! A cluster of up to three members on loopback, named `a`, `b` and `c`.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use serde_json::Value;

use super::{
    Dkv, Fault, Guard, Member, Scratch, TIMEOUT, await_cluster, await_latest_level, await_ready, despite,
    dkv, eventually, free_address, free_port, parse, run, try_http,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Flags with which no delay of a busy machine causes an election. They also suit a member that must be refused,
/// because a starting member waits one election timeout for busy peers to respond.
pub(crate) const LONG_ELECTION: [&str; 2] = ["--election-timeout", "30000"];

/// The flag `--initial-cluster` for members with these names and peer ports.
pub(crate) fn initial_cluster(members: &[(&str, u16)]) -> String {
    let members: Vec<_> = members.iter().map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
    format!("--initial-cluster {}", members.join(","))
}

/// Transfers the leadership to the member `name`, and waits until the members on these client ports follow it.
pub(crate) fn move_leader(name: &str, ports: &[u16]) {
    let endpoints = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",");
    despite(Fault::Transfer, || run(&mut dkv(&["move-leader", name, "--endpoints", &endpoints])));
    ports.iter().copied().for_each(await_ready);
}

/// Starts a cluster in which `a` leads and all members have [`LONG_ELECTION`], for a test that needs no election.
///
/// `start` starts the member at a position with further flags, and `port` returns its client port. The first election
/// would take as long as the timeout. So the last member wins it with the default timeout, hands over, and restarts.
/// That does not work for data groups, which have leaders of their own.
pub(crate) fn start_steady<T>(
    size: usize,
    start: impl Fn(usize, &[&str]) -> T,
    port: impl Fn(&T) -> u16,
) -> Vec<T> {
    let start = |at, flags: &[&str]| {
        let member = start(at, flags);
        // The next member would wait for one that is still starting.
        eventually("a member that answers", || try_http(port(&member), "GET /version", "", "").is_some());
        member
    };
    let last = size - 1;
    let mut members = Vec::from_iter((0..last).map(|at| start(at, &LONG_ELECTION)));
    let first_leader = start(last, &[]);
    let ports = Vec::from_iter(members.iter().chain([&first_leader]).map(&port));
    ports.iter().copied().for_each(await_ready);
    ports.iter().copied().for_each(await_latest_level);
    move_leader("a", &ports);
    drop(first_leader);
    members.push(start(last, &LONG_ELECTION));
    await_ready(port(&members[last]));
    members
}

/// The ports of one member.
#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    pub(crate) peer: u16,
}

/// The directories and ports of a cluster.
///
/// [`Cluster::start`] starts the members and keeps them. After [`Cluster::new`], the test starts and keeps each one.
pub(crate) struct Cluster {
    /// The members that [`Cluster::start`] has started. To kill one, replace it with `None`.
    pub(crate) members: Vec<Option<Member>>,
    /// It follows `members`, so its directory is removed after they have ended.
    pub(crate) dkv: Dkv,
    pub(crate) ports: [Ports; 3],
    /// The flags of `members`.
    flags: String,
}

// A cluster whose members the test keeps.
impl Cluster {
    /// Prepares a cluster of three, and starts no member.
    pub(crate) fn new(name: &str) -> Cluster {
        Cluster::with(Dkv { scratch: Scratch::new(name) })
    }

    fn with(dkv: Dkv) -> Cluster {
        let ports = NAMES.map(|_| Ports { client: free_port(), peer: free_port() });
        Cluster { members: Vec::new(), dkv, ports, flags: String::new() }
    }

    /// The data directory of a member.
    pub(crate) fn directory(&self, member: usize) -> PathBuf {
        self.dkv.path(NAMES[member])
    }

    /// Starts a member that can reach only the members in `reaches`. The error is its log.
    ///
    /// If `reaches` is empty, the others cannot reach this member either. All initial members need the same addresses,
    /// so a member can leave out others only at a restart.
    pub(crate) fn try_start_member(
        &self,
        member: usize,
        reaches: &[usize],
        flags: &[&str],
    ) -> Result<Member, String> {
        let peers = NAMES.iter().zip(self.ports).enumerate().map(|(number, (name, ports))| {
            // Nothing listens on the ports 1 to 3. Each member needs an address of its own.
            let closed = 1 + u16::try_from(number).expect("there are three members");
            let port = if number == member || reaches.contains(&number) { ports.peer } else { closed };
            format!("{name}=127.0.0.1:{port}")
        });
        let cluster = peers.collect::<Vec<_>>().join(",");
        let elsewhere = free_address();

        let mut flags = [&["--name", NAMES[member], "--initial-cluster", &cluster], flags].concat();
        if reaches.is_empty() {
            flags.extend(["--listen-peer-urls", &elsewhere]);
        }
        Member::try_start(&self.directory(member), self.ports[member].client, &flags).map_err(|(_, log)| log)
    }

    /// Like [`Cluster::try_start_member`], for a member that must start.
    pub(crate) fn start_member(&self, member: usize, reaches: &[usize]) -> Member {
        self.try_start_member(member, reaches, &[]).unwrap_or_else(|log| panic!("{log}"))
    }

    /// Starts a cluster of one member on the directory and the ports of `member`, and waits until it is ready.
    ///
    /// Its name is always `a`, so all such clusters have the same id.
    pub(crate) fn start_alone(&self, member: usize, flags: &[&str]) -> Member {
        let ports = self.ports[member];
        let peers = format!("a=127.0.0.1:{}", ports.peer);
        let flags = [&["--name", "a", "--initial-cluster", &peers], flags].concat();
        Member::start(&self.directory(member), ports.client, &flags).ready()
    }

    /// Starts all members with [`start_steady`], each with its own flags.
    pub(crate) fn start_steady_members(&self, flags: [&[&str]; 3]) -> [Member; 3] {
        let start = |member: usize, timeouts: &[&str]| {
            let started = self.try_start_member(member, &[0, 1, 2], &[flags[member], timeouts].concat());
            started.unwrap_or_else(|log| panic!("{log}"))
        };
        start_steady(3, start, Member::port).try_into().ok().expect("there are three members")
    }

    /// Returns the log of a member that must refuse to start, because a peer knows that its data directory is stale.
    pub(crate) fn refusal(&self, member: usize, reaches: &[usize]) -> String {
        self.try_start_member(member, reaches, &LONG_ELECTION).err().expect("the member refuses to start")
    }
}

/// Starts a cluster of one member, and waits until it is ready. The member must be dropped first.
pub(crate) fn single_member(name: &str, flags: &[&str]) -> (Cluster, Member) {
    let cluster = Cluster::new(name);
    let member = cluster.start_alone(0, flags);
    (cluster, member)
}

// A cluster that keeps its members.
impl Cluster {
    /// Starts `size` members with these flags, and waits until all are ready and the first one leads.
    pub(crate) fn start(name: &str, size: usize, flags: &str) -> Cluster {
        let mut cluster = Cluster::prepare(name, size, flags);
        cluster.members = (0..size).map(|at| Some(cluster.serve(at))).collect();
        await_cluster(cluster.members.iter().flatten());
        move_leader("a", &Vec::from_iter(cluster.members.iter().flatten().map(Member::port)));
        cluster
    }

    /// Like [`Cluster::start`], with [`start_steady`].
    pub(crate) fn steady(name: &str, size: usize, flags: &str) -> Cluster {
        let mut cluster = Cluster::prepare(name, size, flags);
        let start = |at: usize, timeouts: &[&str]| {
            cluster.dkv.serve(NAMES[at], &format!("{} {}", cluster.flags, timeouts.join(" ")), &[])
        };
        cluster.members = start_steady(size, start, Member::port).into_iter().map(Some).collect();
        cluster
    }

    fn prepare(name: &str, size: usize, flags: &str) -> Cluster {
        let mut cluster = Cluster::with(Dkv::new(name));
        let peers = Vec::from_iter((0..size).map(|at| (NAMES[at], cluster.ports[at].peer)));
        cluster.flags = format!("{} {flags}", initial_cluster(&peers));
        cluster
    }

    /// Starts a member with the cluster's flags, on a new client port.
    pub(crate) fn serve(&self, at: usize) -> Member {
        self.dkv.serve(NAMES[at], &self.flags, &[])
    }

    pub(crate) fn member(&self, at: usize) -> &Member {
        self.members[at].as_ref().expect("the member runs")
    }

    /// The client addresses of all running members, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        Vec::from_iter(self.members.iter().flatten().map(|member| member.address.as_str())).join(",")
    }

    /// The flag that names all running members.
    pub(crate) fn endpoints(&self) -> String {
        format!("--endpoints {}", self.addresses())
    }

    /// The output of one [request](Dkv::request) to a member.
    #[track_caller]
    pub(crate) fn text(&self, at: usize, line: &str) -> String {
        self.dkv.request(self.member(at), line)
    }

    /// Like [`Cluster::text`], with `--json`.
    #[track_caller]
    pub(crate) fn json(&self, at: usize, line: &str) -> Value {
        parse(&self.text(at, &format!("{line} --json")))
    }

    /// The message of a command that must fail with status 1.
    pub(crate) fn error(&self, line: &str) -> String {
        let output = self.dkv.run(&format!("{line} {}", self.endpoints()));
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Grants a lease, and returns its id.
    pub(crate) fn grant(&self, ttl: u64) -> String {
        self.json(0, &format!("lease grant {ttl}"))["id"].as_str().expect("an id is a string").to_owned()
    }

    pub(crate) fn metric(&self, at: usize, name: &str) -> u64 {
        self.member(at).metric(name)
    }
}

/// A client command, such as `dkv watch`, that runs until it is dropped.
pub(crate) struct Running {
    pub(crate) process: Guard,
    lines: Receiver<String>,
}

impl Running {
    /// Starts a command against all members, and closes its output after `lines_max` lines.
    pub(crate) fn start(cluster: &Cluster, line: &str, lines_max: usize) -> Running {
        let mut command = cluster.dkv.command(&format!("{line} {}", cluster.endpoints()));
        let mut process = Guard::spawn(command.stdout(Stdio::piped()));
        let output = BufReader::new(process.0.stdout.take().expect("the output is piped"));
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).take(lines_max).try_for_each(|line| sender.send(line))
        });
        Running { process, lines }
    }

    /// The next line of its output.
    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).expect("the command prints a line")
    }

    /// Discards the lines that it has printed so far.
    pub(crate) fn skip_lines(&self) {
        self.lines.try_iter().for_each(drop);
    }

    /// The next line, which must be JSON.
    pub(crate) fn json(&self) -> Value {
        parse(&self.line())
    }

    /// Waits until the command ends by itself.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.process.wait().code()
    }
}
