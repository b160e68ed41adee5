//! End-to-end tests of clusters with real processes, disks and sockets, through the command line.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs, process};

use crate::programs::{has, kill, program};
use crate::release::program::{Program, initial_cluster, start, wait_while};

/// `dkv up`, until it is dropped.
pub(crate) struct Up {
    program: Child,
    said: BufReader<ChildStdout>,
    pub(crate) data: PathBuf,
    /// The value of `--ports` at the first start.
    pub(crate) port: u16,
    /// Where clients find the members.
    pub(crate) endpoints: Vec<String>,
    /// What clients must say besides.
    pub(crate) credentials: Vec<String>,
    pub(crate) members: Vec<Started>,
    /// Where a browser finds it.
    pub(crate) page: String,
}

/// What a member says when it starts.
pub(crate) struct Started {
    name: String,
    pub(crate) process: String,
}

impl Up {
    /// Starts a cluster on free ports, and waits until all members are there.
    pub(crate) fn start(name: &str) -> Up {
        Up::start_with(name, &[])
    }

    /// The same with further arguments.
    pub(crate) fn start_with(name: &str, arguments: &[&str]) -> Up {
        Up::start_in(
            env::temp_dir().join(format!("dkv-{name}-{}", process::id())),
            cluster_ports(),
            arguments,
        )
    }

    /// Stops the cluster, and starts it on other ports with what it keeps.
    pub(crate) fn again(self, port: u16) -> Up {
        self.again_with(port, &[])
    }

    pub(crate) fn again_with(mut self, port: u16, arguments: &[&str]) -> Up {
        self.stop();
        Up::start_in(std::mem::take(&mut self.data), port, arguments)
    }

    fn spawn(data: &Path, port: u16, arguments: &[&str]) -> (Child, BufReader<ChildStdout>) {
        let mut up = Command::new(env!("CARGO_BIN_EXE_dkv"));
        up.args(["up", "--ports", &port.to_string(), "--data"]).arg(data).args(arguments);
        let mut program = up.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("dkv up: {error}"));
        let said = BufReader::new(program.stdout.take().expect("it is piped"));
        (program, said)
    }

    /// Starts it again once it has stopped, and waits for nobody.
    fn begin(&mut self, port: u16) {
        self.begin_with(port, &[]);
    }

    /// The same with further arguments.
    pub(crate) fn begin_with(&mut self, port: u16, arguments: &[&str]) {
        (self.program, self.said) = Up::spawn(&self.data, port, arguments);
    }

    fn start_in(data: PathBuf, port: u16, arguments: &[&str]) -> Up {
        let (program, said) = Up::spawn(&data, port, arguments);
        let endpoints = Vec::new();
        let credentials = Vec::new();
        let members = Vec::new();
        let mut up = Up { program, said, data, port, endpoints, credentials, members, page: String::new() };
        up.all_start();
        up.page = up.line(|line| line.trim().starts_with("http")).trim().to_owned();
        let line = up.line(|line| line.contains("etcdctl --endpoints"));
        let mut words = line.split_whitespace().skip(2).take_while(|word| *word != "put").map(str::to_owned);
        let list = words.next().expect("the endpoints follow");
        up.credentials = words.collect();
        up.endpoints = list.split(',').map(str::to_owned).collect();
        up
    }

    /// Waits until every member has started.
    fn all_start(&mut self) {
        // A spare may start before the last of them.
        let started = std::iter::repeat_with(|| self.started()).filter(|member| member.name != "n4");
        self.members = started.take(3).collect();
        self.members.sort_by(|a, b| a.name.cmp(&b.name));
        let names: Vec<_> = self.members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n1", "n2", "n3"]);
    }

    /// Reads on until a line that is looked for.
    pub(crate) fn line(&mut self, is_it: impl Fn(&str) -> bool) -> String {
        loop {
            let mut line = String::new();
            let count = self.said.read_line(&mut line).unwrap_or_else(|error| panic!("{error}"));
            assert!(count > 0, "dkv up has ended");
            if is_it(&line) {
                return line;
            }
        }
    }

    /// The next member that starts.
    pub(crate) fn started(&mut self) -> Started {
        let line = self.line(|line| line.contains(" serves clients on "));
        let mut words = line.split_whitespace();
        let name = words.next().expect("its name comes first").to_owned();
        Started { name, process: words.next_back().expect("its process comes last").to_owned() }
    }

    pub(crate) fn dkv(&self, arguments: &[&str]) -> String {
        let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
        succeed(dkv.args(arguments).args(["--endpoints", &self.endpoints.join(",")]).args(&self.credentials))
    }

    /// The members end with it, since their input does.
    pub(crate) fn stop(&mut self) {
        drop(self.program.kill());
        drop(self.program.wait());
        for member in fs::read_dir(&self.data).into_iter().flatten().flatten() {
            // Held until its process has ended.
            let lock = File::open(member.path().join("lock"));
            drop(lock.map(|lock| lock.lock()));
        }
    }

    pub(crate) fn etcdctl(&self, arguments: &[&str]) -> Output {
        let mut etcdctl = program("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoints.join(",")]);
        etcdctl.args(&self.credentials).args(arguments);
        etcdctl.output().unwrap_or_else(|error| panic!("etcdctl: {error}"))
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        self.stop();
        drop(fs::remove_dir_all(&self.data));
    }
}

/// The ports of tests. The benchmarks use ports above them, and outgoing connections those from 32768 on.
const PORTS: Range<u32> = 10_000..22_000;

/// The first of `count` ports that are unused, and that no other test of this process gets.
fn free_ports(count: u32) -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // A listener would be the wrong probe: a process that another test is starting could inherit it for a moment.
    let is_free = |port: u32| port < PORTS.end && TcpStream::connect(("127.0.0.1", port as u16)).is_err();
    loop {
        // Processes with adjacent ids start far apart.
        let offset = process::id() * 997 + GIVEN.fetch_add(count, Ordering::Relaxed);
        let first = PORTS.start + offset % (PORTS.end - PORTS.start);
        if (first..first + count).all(is_free) {
            return first as u16;
        }
    }
}

/// A free port. The next three are free too.
pub(crate) fn free_port() -> u16 {
    free_ports(4)
}

/// A value for `dkv up --ports`, with room for ten members.
pub(crate) fn cluster_ports() -> u16 {
    free_ports(100)
}

pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn what_was_acknowledged_survives_the_death_of_every_member() {
    let mut up = Up::start("deaths");
    for round in 0..3 {
        let value = format!("before death {round}");
        assert_eq!(up.dkv(&["put", "life", &value]), "OK\n");
        succeed(kill().arg("-KILL").args(up.members.iter().map(|member| &member.process)));
        up.all_start();
        assert_eq!(up.dkv(&["get", "life"]), format!("life\n{value}\n"));
    }
    assert_eq!(up.dkv(&["del", "life"]), "1\n");
    assert_eq!(up.dkv(&["get", "l", "--prefix"]), "");
}

/// What `dkv up` says of these arguments before it ends.
fn refused(data: &Path, arguments: &[&str]) -> String {
    let mut up = Command::new(env!("CARGO_BIN_EXE_dkv"));
    let output = up.args(["up", "--data"]).arg(data).args(arguments).output().expect("the program is there");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore = "slow"]
fn a_cluster_on_one_machine_is_not_mistaken_for_another() {
    let mut up = Up::start("mistaken");
    assert!(refused(&up.data, &[]).contains("locked by another process"));
    assert_eq!(up.dkv(&["put", "key", "value"]), "OK\n");
    up.stop();
    assert!(refused(&up.data, &["--nodes", "5"]).contains("holds a cluster of 3 members"));

    // It has forgotten what it promised. The others do without it, and nobody waits for it.
    fs::remove_dir_all(up.data.join("n3")).expect("it is there");
    let port = cluster_ports();
    up.begin(port);
    assert!(up.line(|line| line.contains("members, data in")).starts_with("2 of 3 members"));
    let told = up.line(|line| line.contains("etcdctl"));
    assert!(
        told.contains(&format!(" --endpoints 127.0.0.1:{port},127.0.0.1:{} ", port + 10)),
        "only who serves is named: {told}"
    );
    up.endpoints = vec![format!("127.0.0.1:{port}")];
    assert_eq!(up.dkv(&["get", "key"]), "key\nvalue\n");

    // It is replaced, and stays who it is then.
    up.dkv(&["member", "remove", "n3"]);
    up.dkv(&["member", "add", "n3", &format!("127.0.0.1:{}", port + 21)]);
    for _ in 0..2 {
        up.stop();
        up.begin(port);
        assert!(up.line(|line| line.contains("members, data in")).starts_with("3 members"));
        assert_eq!(up.dkv(&["get", "key"]), "key\nvalue\n");
    }
}

#[test]
#[ignore = "slow"]
fn etcdctl_works_as_it_is() {
    if !has("etcdctl") {
        return;
    }
    let up = Up::start("etcdctl");
    let says = |arguments: &[&str], expected: &str| {
        let output = up.etcdctl(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {error}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{arguments:?}: {error}");
    };
    says(&["put", "a", "1"], "OK\n");
    says(&["put", "b", "2", "--prev-kv"], "OK\n");
    says(&["put", "b", "3", "--prev-kv"], "OK\nb\n2\n");
    says(&["get", "a", "--from-key"], "a\n1\nb\n3\n");
    says(&["get", "a", "--from-key", "--sort-by=MODIFY", "--order=DESCEND", "--limit=1"], "b\n3\n");
    says(&["get", "", "--prefix", "--keys-only"], "a\n\nb\n\n");
    says(&["get", "b", "--consistency=s", "--print-value-only"], "3\n");
    says(&["del", "a", "b"], "1\n");
    let refused = up.etcdctl(&["get", "b", "--rev=99"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("required revision is a future revision"));
    says(&["lease", "list"], "found 0 leases\n");
    says(&["role", "add", "app"], "Role app created\n");
    says(&["role", "list"], "app\n");

    let mut txn = program("etcdctl");
    txn.env("ETCDCTL_API", "3").args(["--endpoints", &up.endpoints[2], "txn"]);
    let mut txn =
        txn.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{error}"));
    let mut input = txn.stdin.take().expect("it is piped");
    input
        .write_all(b"value(\"b\") = \"3\"\n\nput b 4\nget b\n\nget a\n\n")
        .unwrap_or_else(|error| panic!("{error}"));
    drop(input);
    let output = txn.wait_with_output().unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "SUCCESS\n\nOK\n\nb\n4\n");
    let healthy = up.etcdctl(&["endpoint", "health"]);
    assert!(healthy.status.success(), "{healthy:?}");
}

/// The supervisor relies on this event to tell a port conflict from a failure of the member.
#[test]
fn a_supervised_member_reports_a_port_conflict_as_an_event() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    let address = taken.local_addr().expect("the listener is bound").to_string();
    let scratch = crate::directory::Scratch::new("port-conflict");
    let mut serve = Command::new(env!("CARGO_BIN_EXE_dkv"));
    serve.env("DKV_SUPERVISOR_EVENTS", "1").args(["serve", "--listen-peer-urls", &address, "--data-dir"]);
    let output = serve.arg(&scratch.0).output().expect("the program exists");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let event: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is one event");
    assert_eq!(event, serde_json::json!({ "event": "listen_failed", "address": address }));
}

#[test]
fn only_a_debug_build_warns_that_it_is_not_for_production() {
    let dkv = Program::current("build-warning");
    let port = free_port();
    let warnings =
        |text: &[u8]| String::from_utf8_lossy(text).matches("not for production or benchmarks").count();
    let log = |name: &str| fs::read(dkv.path(name)).expect("the log exists");
    let expected = usize::from(cfg!(debug_assertions));
    let member = dkv.serve("a", &initial_cluster(&[("a", port)]), &[]);
    wait_while(|| warnings(&log("a.log")) != expected);
    let run = |line: &str| dkv.run(&format!("{line} --endpoints {}", member.endpoint())).stderr;
    assert_eq!(warnings(&run("put key value")), 0);
    assert_eq!(warnings(&run("bench put --clients 1 --seconds 1")), expected);

    let mut up = dkv.command(&format!("up --data data --ports {}", cluster_ports()));
    up.stderr(File::create(dkv.path("up.log")).expect("the log is writable"));
    let _up = start(&mut up, "etcdctl").expect("the cluster starts");
    assert_eq!(warnings(&log("up.log")), expected, "the members do not repeat the warning");
}
