//! Unread output and hanging files do not block requests, probes or signals.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::{env, io, thread};

use dkv::node::disk::Directory;
use dkv::raft::Raft;

use crate::kit::programs::program;
use crate::kit::{Guard, Scratch, TIMEOUT, dkv, free_address, get, port_of, serve_command, succeed};

/// Starts a member, and waits until it reports readiness as it does to systemd.
fn start(serve: &mut Command, directory: &Path) -> Guard {
    let path = directory.join("notify");
    let socket = UnixDatagram::bind(&path).expect("the path is free");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
    let member = Guard::spawn(serve.env("NOTIFY_SOCKET", path));
    let mut message = [0; 64];
    // A slow start reports its progress first.
    loop {
        let length = socket.recv(&mut message).expect("the member reports readiness");
        if &message[..length] == b"READY=1" {
            return member;
        }
    }
}

fn terminate(mut member: Guard) -> ExitStatus {
    member.signal("-TERM");
    member.wait()
}

fn put(address: &str) {
    assert_eq!(succeed(&mut dkv(&["put", "k", "v", "--endpoints", address])), "OK\n");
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
    let mut command = serve_command(scratch.path(), &clients, &free_address());
    let member = start(command.arg("--log-level=debug").stdout(output()).stderr(output()), scratch.path());
    put(&clients);
    assert_eq!(get(port_of(&clients), "/livez").status, 200);
    assert!(terminate(member).success());
}

#[test]
fn lost_log_lines_are_counted() {
    let scratch = Scratch::new("lost-lines");
    let clients = free_address();
    let (_, closed) = io::pipe().expect("there are descriptors");
    let mut command = serve_command(scratch.path(), &clients, &free_address());
    command.arg("--log-level=debug").stdout(Stdio::null()).stderr(closed);
    let _member = start(&mut command, scratch.path());
    let is_counted = |_| {
        put(&clients);
        let metrics = get(port_of(&clients), "/metrics").text();
        metrics.lines().filter_map(|line| line.strip_prefix("dkv_log_lines_dropped_total ")).any(|n| n != "0")
    };
    assert!((0..100).any(is_counted));
}

#[test]
fn a_member_whose_recording_hangs_serves_and_stops() {
    let scratch = Scratch::new("stuck-recording");
    let clients = free_address();
    succeed(program("mkfifo").arg(scratch.join("stuck")));
    let mut command = serve_command(scratch.path(), &clients, &free_address());
    let member = start(command.arg("--record=stuck").stdout(Stdio::null()), scratch.path());
    put(&clients);
    assert!(terminate(member).success());
}

/// The test runs itself as the member, with a disk that never opens.
#[test]
fn sigterm_ends_a_member_whose_main_thread_hangs() {
    const ARGUMENTS: &str = "HANGING_MEMBER_ARGUMENTS";
    if let Ok(arguments) = env::var(ARGUMENTS) {
        let arguments = arguments.split(' ').map(Into::into).collect();
        let status = dkv::cli::serve_by::<Raft, Directory>(arguments, |_| {
            println!("the disk hangs");
            loop {
                thread::park();
            }
        });
        panic!("the member ended with {status:?} before it opened its disk");
    }
    let scratch = Scratch::new("stuck-start");
    let mut command = Command::new(env::current_exe().expect("the test has a path"));
    command
        .args(["--nocapture", "sigterm_ends_a_member_whose_main_thread_hangs"])
        .current_dir(scratch.path());
    let clients = free_address();
    let peers = free_address();
    command.env(ARGUMENTS, format!("--listen-client-urls {clients} --initial-advertise-peer-urls {peers}"));
    let mut member = Guard::spawn(command.stdout(Stdio::piped()));
    let mut lines =
        BufReader::new(member.0.stdout.take().expect("the output is piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("the disk hangs")));
    assert_eq!(terminate(member).code(), Some(1));
}
