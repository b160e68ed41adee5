//! Unread output and hanging files do not block requests, probes or signals.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, io, thread};

use dkv::node::disk::Directory;
use dkv::raft::Raft;

use super::settings::{dkv, free_address, serve};
use crate::directory::Scratch;
use crate::programs::{kill, program};
use crate::server::succeed;

/// Turns a hang into a failure. It is no bound on the member's speed.
const HANG: Duration = Duration::from_secs(60);

/// A process that is killed when this is dropped.
struct Running(Child);

impl Running {
    /// Starts a member and waits until it reports readiness as it does to systemd.
    fn start(serve: &mut Command, directory: &Path) -> Running {
        let path = directory.join("notify");
        let socket = UnixDatagram::bind(&path).expect("the path is free");
        socket.set_read_timeout(Some(HANG)).expect("the timeout is valid");
        let running = Running(serve.env("NOTIFY_SOCKET", path).spawn().expect("dkv runs"));
        let mut message = [0; 64];
        let length = socket.recv(&mut message).expect("the member reports readiness");
        assert_eq!(&message[..length], b"READY=1");
        running
    }

    fn terminate(mut self) -> ExitStatus {
        const POLL: Duration = Duration::from_millis(20);
        succeed(kill().args(["-TERM", &self.0.id().to_string()]));
        let exit = (0..HANG.as_millis() / POLL.as_millis()).find_map(|_| {
            thread::sleep(POLL);
            self.0.try_wait().expect("it is a child")
        });
        exit.expect("SIGTERM ends the process")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("the member listens");
    let mut reply = String::new();
    stream.set_read_timeout(Some(HANG)).expect("the timeout is valid");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the connection is open");
    stream.read_to_string(&mut reply).expect("the member replies");
    reply
}

fn put(address: &str) {
    assert_eq!(succeed(dkv().args(["put", "k", "v", "--endpoints", address])), "OK\n");
}

#[test]
fn a_member_whose_output_is_full_serves_and_stops() {
    let scratch = Scratch::new("full-output");
    let clients = free_address();
    let (mut full, _unread) = UnixStream::pair().expect("there are descriptors");
    full.set_nonblocking(true).expect("the socket is open");
    while full.write(&[0; 512]).is_ok() {}
    full.set_nonblocking(false).expect("the socket is open");
    let output = || OwnedFd::from(full.try_clone().expect("there are descriptors"));
    let mut command = serve(&scratch.0, &clients, &free_address());
    let member =
        Running::start(command.arg("--log-level=debug").stdout(output()).stderr(output()), &scratch.0);
    put(&clients);
    assert!(get(&clients, "/livez").contains(" 200 "));
    assert!(member.terminate().success());
}

#[test]
fn lost_log_lines_are_counted() {
    let scratch = Scratch::new("lost-lines");
    let clients = free_address();
    let (_, closed) = io::pipe().expect("there are descriptors");
    let mut command = serve(&scratch.0, &clients, &free_address());
    command.arg("--log-level=debug").stdout(Stdio::null()).stderr(closed);
    let _member = Running::start(&mut command, &scratch.0);
    let is_counted = |_| {
        put(&clients);
        let metrics = get(&clients, "/metrics");
        metrics.lines().filter_map(|line| line.strip_prefix("dkv_log_lines_dropped_total ")).any(|n| n != "0")
    };
    assert!((0..100).any(is_counted));
}

#[test]
fn a_member_whose_recording_hangs_serves_and_stops() {
    let scratch = Scratch::new("stuck-recording");
    let clients = free_address();
    succeed(program("mkfifo").arg(scratch.0.join("stuck")));
    let mut command = serve(&scratch.0, &clients, &free_address());
    let member = Running::start(command.arg("--record=stuck").stdout(Stdio::null()), &scratch.0);
    put(&clients);
    assert!(member.terminate().success());
}

/// The test runs itself as the member, with a disk that never opens.
#[test]
fn sigterm_ends_a_member_whose_main_thread_hangs() {
    const ARGUMENTS: &str = "HANGING_MEMBER_ARGUMENTS";
    if let Ok(arguments) = env::var(ARGUMENTS) {
        dkv::cli::serve_by::<Raft, Directory>(arguments.split(' ').map(Into::into).collect(), |_| {
            println!("the disk hangs");
            loop {
                thread::park();
            }
        });
        return;
    }
    let scratch = Scratch::new("stuck-start");
    let mut command = Command::new(env::current_exe().expect("the test has a path"));
    command.args(["--nocapture", "sigterm_ends_a_member_whose_main_thread_hangs"]).current_dir(&scratch.0);
    let clients = free_address();
    let peers = free_address();
    command.env(ARGUMENTS, format!("--listen-client-urls {clients} --initial-advertise-peer-urls {peers}"));
    let mut member = Running(command.stdout(Stdio::piped()).spawn().expect("the test runs"));
    let mut lines =
        BufReader::new(member.0.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("the disk hangs")));
    assert_eq!(member.terminate().code(), Some(1));
}
