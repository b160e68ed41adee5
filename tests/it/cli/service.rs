//! What a member tells systemd and the journal, and what its ports say while it waits to start.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::kit::documents::read;
use crate::kit::http2::frame;
use crate::kit::{
    Guard, Member, Scratch, TIMEOUT, await_cluster, connect, dkv, eventually, free_address, get,
    make_certificates, parse, port_of, run,
};

/// The part of systemd that one member sees.
struct Unit {
    name: &'static str,
    clients: String,
    peers: String,
    socket: UnixDatagram,
    scratch: Scratch,
}

impl Unit {
    fn new(test: &str, name: &'static str) -> Unit {
        let scratch = Scratch::new(&format!("unit-{test}-{name}"));
        fs::create_dir(scratch.join("run")).expect("the directory is writable");
        let socket = UnixDatagram::bind(scratch.join("notify")).expect("the path is free");
        socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
        Unit { name, clients: free_address(), peers: free_address(), socket, scratch }
    }

    fn command(&self, flags: &str) -> Command {
        let mut serve = dkv(&["serve", "--name", self.name, "--listen-client-urls", &self.clients]);
        serve.args(["--initial-advertise-peer-urls", &self.peers]).args(flags.split_whitespace());
        serve.env("NOTIFY_SOCKET", self.scratch.join("notify"));
        serve.env("RUNTIME_DIRECTORY", self.scratch.join("run")).current_dir(self.scratch.path());
        serve
    }

    /// Starts the member, and forgets the messages of its last run.
    fn start(&self, flags: &str) -> Member {
        self.take_waiting();
        Member::spawn(&mut self.command(flags), &self.clients)
    }

    fn receive(&self) -> Option<String> {
        let mut message = [0; 4096];
        let length = self.socket.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    }

    fn take_waiting(&self) -> Vec<String> {
        self.socket.set_nonblocking(true).expect("the socket is open");
        let messages = Vec::from_iter(std::iter::from_fn(|| self.receive()));
        self.socket.set_nonblocking(false).expect("the socket is open");
        messages
    }

    /// Returns the messages up to the first one that contains this text.
    #[track_caller]
    fn await_message(&self, text: &str) -> String {
        let mut messages = String::new();
        while !messages.contains(text) {
            let Some(message) = self.receive() else { panic!("no {text:?} after {messages:?}") };
            messages += &(message + "\n");
        }
        messages
    }

    /// Waits for this status, which the member must give in the place of success.
    #[track_caller]
    fn await_pending(&self, member: &mut Member, status: &str) {
        let messages = self.await_message(status);
        member.await_log_parts(&["the start is not complete", status]);
        assert!(!(messages + &self.take_waiting().concat()).contains("READY=1"));
    }
}

fn initial_cluster(units: &[Unit]) -> String {
    let members = Vec::from_iter(units.iter().map(|unit| format!("{}={}", unit.name, unit.peers)));
    format!("--initial-cluster {}", members.join(","))
}

#[test]
fn a_restart_succeeds_only_when_the_member_serves_again() {
    let units = ["a", "b"].map(|name| Unit::new("restart", name));
    let flags = initial_cluster(&units);
    let [a, b] = &units;

    // A new cluster starts one member at a time.
    let first = a.start(&flags);
    assert!(a.await_message("READY=1").contains("STATUS=waiting for a quorum: b does not run"));
    let second = b.start(&flags);
    b.await_message("READY=1");
    await_cluster([&first, &second]);
    eventually("the mark of a restart", || a.scratch.join("run/has-served").exists());

    // The other member is silent, as behind a firewall.
    first.stop();
    second.signal("-STOP");
    let mut first = a.start(&flags);
    a.await_pending(&mut first, "cannot serve without a leader: b does not answer");
    second.signal("-CONT");
    a.await_message("READY=1");
    first.put("key", "value");

    // The other member runs without TLS. That counts after a stop too.
    first.stop();
    fs::remove_file(a.scratch.join("run/has-served")).expect("the member has served");
    make_certificates(a.scratch.path());
    let tls = "--peer-cert-file certs/a.crt --peer-key-file certs/a.key --peer-trusted-ca-file certs/ca.crt";
    let mut first = a.start(&format!("{flags} {tls}"));
    a.await_pending(&mut first, "b runs, but cannot be reached");

    // Only the other member's client port is open, as behind a firewall that rejects peers.
    first.stop();
    second.stop();
    let _open = eventually("a free port", || TcpListener::bind(&b.clients).ok());
    let mut first = a.start(&flags);
    a.await_pending(&mut first, "b runs, but cannot be reached (connection refused");
}

#[test]
fn the_status_line_follows_the_findings() {
    let units = ["a", "b"].map(|name| Unit::new("status", name));
    let flags = initial_cluster(&units);
    let [a, b] = &units;
    let first = a.start(&flags);
    let second = b.start(&flags);
    await_cluster([&first, &second]);
    a.await_message("STATUS=healthy");

    second.signal("-STOP");
    a.await_message("lost quorum");
    second.signal("-CONT");
    a.await_message("STATUS=healthy");
}

#[test]
fn a_removed_member_says_so_and_exits_with_a_status_that_the_unit_does_not_restart() {
    let units = ["a", "b"].map(|name| Unit::new("removed", name));
    let flags = initial_cluster(&units);
    let unit = read("docs/deploy/dkv.service");
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    let (variable, status) = setting("Environment=").split_once('=').expect("it sets a variable");
    assert!(setting("RestartPreventExitStatus=").split(' ').any(|listed| listed == status));

    let [a, b] = &units;
    let first = a.start(&flags);
    let second = Member::spawn(b.command(&flags).env(variable, status), &b.clients);
    b.await_message("READY=1");
    await_cluster([&first, &second]);
    first.request(&["member", "remove", "b"]);
    b.await_message("removed from the cluster");
    assert_eq!(second.await_exit().0.code(), status.parse().ok());

    // Without the variable, the status is the released one.
    assert_eq!(b.start(&flags).await_exit().0.code(), Some(1));
    let messages = b.await_message("removed from the cluster");
    assert!(!messages.contains("READY=1"), "{messages}");
}

#[test]
fn a_member_feeds_the_watchdog_survives_sighup_and_gives_the_journal_its_levels() {
    let unit = Unit::new("journal", "a");
    let journal = File::create(unit.scratch.join("journal")).expect("the directory is writable");
    let metadata = journal.metadata().expect("the file is open");
    let command = |flags: &str| {
        let mut serve = unit.command(flags);
        serve.env("JOURNAL_STREAM", format!("{}:{}", metadata.dev(), metadata.ino()));
        serve.env("WATCHDOG_USEC", "400000").stderr(journal.try_clone().expect("there are descriptors"));
        serve
    };
    let text = |name: &str| fs::read_to_string(unit.scratch.join(name)).expect("the log exists");

    assert_eq!(Guard::spawn(&mut command("--election-timeout 100")).wait().code(), Some(2));
    assert!(text("journal").starts_with("<3>dkv: "), "{}", text("journal"));
    unit.await_message("STATUS=--election-timeout");

    let mut member = Guard::spawn(&mut command("--log-outputs stderr,file"));
    unit.await_message("READY=1");
    member.signal("-HUP");
    eventually("the warning", || text("file").contains("ignoring SIGHUP"));
    unit.take_waiting();
    unit.await_message("WATCHDOG=1");
    member.signal("-TERM");
    assert!(member.wait().success());

    let prefixed = |line: &str| format!("{}{line}", if line.contains(" WARN ") { "<4>" } else { "<6>" });
    let file = text("file");
    assert!(file.contains(" INFO ") && !file.lines().any(|line| line.starts_with('<')), "{file}");
    assert_eq!(Vec::from_iter(text("journal").lines().skip(1)), Vec::from_iter(file.lines().map(prefixed)));
}

#[test]
fn the_ports_of_a_waiting_seed_answer_with_the_reason() {
    let [a, b] = ["a", "b"].map(|name| Unit::new("seeds", name));
    let flags = format!("--join {},{} --bootstrap-expect 2", a.peers, b.peers);
    let metrics = free_address();
    let first = a.start(&format!("{flags} --listen-metrics-urls http://{metrics}"));
    assert!(a.await_message("READY=1").contains(&format!("{} does not run", b.peers)));

    // A library that waits for the server's settings must not get them, or it would send its calls here.
    let mut library = connect(first.port());
    let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat();
    library.write_all(&preface).expect("the port is open");

    let reason = "waiting for all seeds";
    for port in [first.port(), port_of(&metrics)] {
        let response = get(port, "/readyz");
        assert_eq!(response.status, 503);
        assert!(response.text().contains(reason));
        assert_eq!(parse(&get(port, "/health").text())["health"], "false");
    }
    let error = run(&mut dkv(&["get", "key", "--endpoints", &a.clients])).expect_err("no cluster runs");
    assert!(error.contains(reason), "{error}");
    library.set_nonblocking(true).expect("the socket is open");
    assert!(!library.read(&mut [0]).is_ok_and(|count| count > 0));

    let second = b.start(&flags);
    await_cluster([&first, &second]);
    assert_eq!(get(port_of(&metrics), "/livez").status, 200);
}
