//! A `dkv serve` process: its start, its log, its commands and its metrics.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;
use std::{fs, thread};

use super::command::peak_bytes_of;
use super::http::Response;
use super::{
    Guard, Scratch, TIMEOUT, await_cluster, await_ready, dkv, free_address, free_port, get, output,
    output_with_input, port_of, printed, run,
};

/// A member prints this on its standard output when it has started.
pub(super) const SERVING: &str = " serves clients on ";

/// A running member. Dropping it kills the process.
///
/// [`Dkv::serve`](super::Dkv::serve) and [`Cluster`](super::Cluster) start members too.
pub(crate) struct Member {
    pub(crate) process: Guard,
    /// Where the member serves clients, as `HOST:PORT`.
    pub(crate) address: String,
    /// The unread lines of standard error. `None` if the log goes elsewhere.
    log: Option<Mutex<Receiver<String>>>,
    /// Whether the member has been ready since its start.
    has_been_ready: AtomicBool,
    /// The data directory, if the member owns it. It follows `process`, so it is removed after the process has ended.
    directory: Option<Scratch>,
}

/// The exit status and the log of a member that has ended.
pub(crate) type Exit = (ExitStatus, String);

/// The command for a single member that runs in `directory`.
pub(crate) fn serve_command(directory: &Path, clients: &str, peers: &str) -> Command {
    let mut serve = dkv(&["serve", "--listen-client-urls", clients, "--initial-advertise-peer-urls", peers]);
    serve.current_dir(directory);
    serve
}

#[track_caller]
fn expect_started(started: Result<Member, Exit>) -> Member {
    match started {
        Ok(member) => member,
        Err((status, log)) => panic!("the member did not start, {status}: {log}"),
    }
}

// Starting.
impl Member {
    /// A member whose log goes where its command has sent it.
    pub(super) fn new(process: Guard, address: String) -> Member {
        Member { process, address, log: None, has_been_ready: AtomicBool::new(false), directory: None }
    }

    /// Runs a command that serves clients on `address`, and does not wait for it.
    pub(crate) fn spawn(serve: &mut Command, address: impl Into<String>) -> Member {
        let mut process = Guard::spawn(serve.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let stderr = BufReader::new(process.0.stderr.take().expect("the log is piped"));
        let (lines, log) = channel();
        thread::spawn(move || {
            stderr.lines().map_while(Result::ok).try_for_each(|line| lines.send(line + "\n"))
        });
        Member { log: Some(Mutex::new(log)), ..Member::new(process, address.into()) }
    }

    /// Like [`Member::spawn`], and waits until the member serves or has ended.
    ///
    /// With `--log-format=json` a member may print nothing when it serves, so wait for its log instead.
    pub(crate) fn try_launch(serve: &mut Command, address: impl Into<String>) -> Result<Member, Exit> {
        let mut member = Member::spawn(serve, address);
        match member.process.await_output(SERVING) {
            Ok(_) => Ok(member),
            Err(_) => Err(member.await_exit()),
        }
    }

    /// Like [`Member::try_launch`], for a member that must start.
    #[track_caller]
    pub(crate) fn launch(serve: &mut Command, address: impl Into<String>) -> Member {
        expect_started(Member::try_launch(serve, address))
    }

    /// Starts a member with this data directory and client port, and waits until it serves or has ended.
    pub(crate) fn try_start(directory: &Path, port: u16, flags: &[&str]) -> Result<Member, Exit> {
        let address = format!("127.0.0.1:{port}");
        let mut serve = dkv(&["serve", "--listen-client-urls", &address, "--data-dir"]);
        Member::try_launch(serve.arg(directory).args(flags), address)
    }

    /// Like [`Member::try_start`], for a member that must start.
    #[track_caller]
    pub(crate) fn start(directory: &Path, port: u16, flags: &[&str]) -> Member {
        expect_started(Member::try_start(directory, port, flags))
    }

    /// Starts the only member of a cluster, on free ports. The error is its log.
    pub(crate) fn try_alone(directory: &Path, flags: &[&str]) -> Result<Member, String> {
        let cluster = format!("--initial-cluster=default={}", free_address());
        Member::try_start(directory, free_port(), &[&[cluster.as_str()], flags].concat())
            .map_err(|(_, log)| log)
    }

    /// Like [`Member::try_alone`], for a member that must start and become [ready](Member::ready).
    #[track_caller]
    pub(crate) fn alone(directory: &Path, flags: &[&str]) -> Member {
        let started = Member::try_alone(directory, flags);
        started.unwrap_or_else(|log| panic!("the member did not start: {log}")).ready()
    }

    /// Starts the member `a` on a [directory in memory](Scratch::in_memory), and discards its log.
    ///
    /// `others` continues the value of `--initial-cluster` with members that never start. Without any, the member is
    /// [ready](Member::ready).
    pub(crate) fn in_memory(others: &str) -> Member {
        let member = Member::launch_in_memory(dkv(&["serve"]).stderr(Stdio::null()), others);
        if others.is_empty() { member.ready() } else { member }
    }

    /// Like [`Member::in_memory`], with a command that runs `dkv serve` and chooses where the log goes. The member
    /// may not be ready yet.
    pub(crate) fn launch_in_memory(serve: &mut Command, others: &str) -> Member {
        let directory = Scratch::in_memory("member");
        let address = free_address();
        let cluster = format!("a={}{others}", free_address());
        serve.args(["--name=a", "--initial-cluster", &cluster, "--listen-client-urls", &address]);
        let mut process = Guard::spawn(serve.arg("--data-dir").arg(directory.path()).stdout(Stdio::piped()));
        process.await_output(SERVING).expect("the member starts");
        Member::new(process, address).owning(directory)
    }

    /// Waits until the member is ready and at its latest feature level.
    #[track_caller]
    pub(crate) fn ready(self) -> Member {
        await_cluster([&self]);
        self
    }

    /// Calls [`await_ready`] for this member.
    #[track_caller]
    pub(crate) fn await_ready(&self) {
        await_ready(self.port());
        self.has_been_ready.store(true, Ordering::Relaxed);
    }

    /// Waits until the member has been ready once. A member that needs others for a quorum cannot wait at its start.
    #[track_caller]
    pub(super) fn await_start(&self) {
        if !self.has_been_ready.load(Ordering::Relaxed) {
            self.await_ready();
        }
    }

    /// Makes the member remove this directory when it is dropped.
    pub(crate) fn owning(mut self, directory: Scratch) -> Member {
        self.directory = Some(directory);
        self
    }
}

// The process and its log.
impl Member {
    /// The next line of the log, or `None` at its end.
    fn next_line(&self, deadline: Instant) -> Option<String> {
        let lines = self.log.as_ref().expect("the log is piped").lock().expect("no reader has panicked");
        let line = lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "timed out reading the log of {}", self.address);
        line.ok()
    }

    /// Reads the log up to a line that contains this text, and returns that line.
    pub(crate) fn await_log(&mut self, text: &str) -> String {
        self.await_log_parts(&[text])
    }

    /// Reads the log up to a line that contains all these parts, and returns that line.
    pub(crate) fn await_log_parts(&mut self, parts: &[&str]) -> String {
        let deadline = Instant::now() + TIMEOUT;
        let mut lines = std::iter::from_fn(|| self.next_line(deadline));
        let found = lines.find(|line| parts.iter().all(|part| line.contains(part)));
        found.unwrap_or_else(|| panic!("the log ended before {parts:?}"))
    }

    /// Waits until the member ends by itself. Returns its exit status and the unread part of its log.
    pub(crate) fn await_exit(mut self) -> Exit {
        let deadline = Instant::now() + TIMEOUT;
        let log = std::iter::from_fn(|| self.next_line(deadline)).collect();
        (self.process.0.wait().expect("the process is a child"), log)
    }

    /// Sends a signal, such as `-STOP`.
    pub(crate) fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Stops the member with `SIGTERM`, and checks that it exits successfully.
    pub(crate) fn stop(self) {
        self.signal("-TERM");
        let (status, log) = self.await_exit();
        assert!(status.success(), "{status}: {log}");
    }

    /// The bytes that wait in the kernel for the member, on each connection to its client port.
    pub(crate) fn unread_bytes(&self) -> Vec<usize> {
        let table = fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
        let port = format!(":{:04X}", self.port());
        let mut unread = Vec::new();
        for line in table.lines() {
            let [_, local, _, state, queues, ..] = Vec::from_iter(line.split_whitespace())[..] else {
                continue;
            };
            let is_established = state == "01";
            if is_established && local.ends_with(&port) {
                let (_, received) = queues.split_once(':').expect("a socket has two queues");
                unread.push(usize::from_str_radix(received, 16).expect("the length is hexadecimal"));
            }
        }
        unread
    }

    /// Checks that `work` raises the member's peak memory by at most `mib`.
    pub(crate) async fn within_mib(&self, mib: usize, work: impl Future<Output = ()>) {
        let peak_mib = || peak_bytes_of(self.process.id()).expect("the member runs") >> 20;
        // This resets the peak to the current size, where the kernel allows it.
        drop(fs::write(format!("/proc/{}/clear_refs", self.process.id()), "5"));
        let before = peak_mib();
        work.await;
        let after = peak_mib();
        assert!(after <= before + mib as u64, "the peak rose from {before} to {after} MiB");
    }
}

// Commands of `dkv` against the member.
impl Member {
    /// A client command with this member as its only endpoint.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = dkv(arguments);
        command.args(["--endpoints", &self.address]);
        command
    }

    /// Runs a client command once. Returns whether it succeeded, and all that it printed.
    pub(crate) fn run(&self, arguments: &[&str]) -> (bool, String) {
        let output = output(&mut self.command(arguments));
        (output.status.success(), printed(&output))
    }

    /// Runs a client command once, and returns whether it succeeded.
    pub(crate) fn succeeds(&self, arguments: &[&str]) -> bool {
        output(&mut self.command(arguments)).status.success()
    }

    /// Runs a client command once, and returns all that it printed.
    pub(crate) fn prints(&self, arguments: &[&str]) -> String {
        printed(&output(&mut self.command(arguments)))
    }

    /// Runs a client command once. Returns its standard output, or all that it printed if it fails.
    pub(crate) fn try_request(&self, arguments: &[&str]) -> Result<String, String> {
        run(&mut self.command(arguments))
    }

    /// Like [`Member::try_request`], for a command that must succeed. The first request waits for a ready member.
    #[track_caller]
    pub(crate) fn request(&self, arguments: &[&str]) -> String {
        self.await_start();
        match self.try_request(arguments) {
            Ok(output) => output,
            Err(error) => panic!("dkv {:.200}: {error}", arguments.join(" ")),
        }
    }

    /// Puts a key with one [request](Member::request).
    #[track_caller]
    pub(crate) fn put(&self, key: &str, value: &str) {
        self.request(&["put", key, value]);
    }

    /// Like [`Member::put`], with a value of one megabyte.
    #[track_caller]
    pub(crate) fn put_large(&self, key: &str) {
        self.await_start();
        let output = output_with_input(&mut self.command(&["put", key]), vec![b'v'; 1_000_000]);
        assert!(output.status.success(), "dkv put {key}: {}", printed(&output));
    }

    /// The standard output of `dkv doctor`.
    pub(crate) fn doctor(&self) -> String {
        String::from_utf8_lossy(&output(&mut dkv(&["doctor", &self.address])).stdout).into_owned()
    }
}

// HTTP and metrics.
impl Member {
    /// The client port.
    pub(crate) fn port(&self) -> u16 {
        port_of(&self.address)
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Response {
        get(self.port(), path)
    }

    /// The value of a metric that must exist. `name` includes the labels.
    #[track_caller]
    pub(crate) fn metric(&self, name: &str) -> u64 {
        let page = self.get("/metrics").text();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("there is no metric {name}"))
    }

    /// The sum of the samples whose line contains all of `parts`, if there are any.
    pub(crate) fn metric_sum(&self, parts: &[&str]) -> Option<u64> {
        let lines = self.get("/metrics").lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|a, b| a + b)
    }

    /// Waits until a [metric](Member::metric) has a value that `is_reached` accepts.
    pub(crate) async fn await_metric(&self, name: &str, is_reached: impl Fn(u64) -> bool) {
        await_value(name, || Some(self.metric(name)), is_reached).await;
    }

    /// Waits until a [sum of samples](Member::metric_sum) has a value that `is_reached` accepts.
    pub(crate) async fn await_metric_sum(&self, parts: &[&str], is_reached: impl Fn(u64) -> bool) {
        await_value(&parts.join(" "), || self.metric_sum(parts), is_reached).await;
    }
}

async fn await_value(name: &str, read: impl Fn() -> Option<u64>, is_reached: impl Fn(u64) -> bool) {
    super::eventually_async(name, async || match read() {
        Some(value) if is_reached(value) => Ok(()),
        value => Err(format!("the value stays at {value:?}")),
    })
    .await;
}
