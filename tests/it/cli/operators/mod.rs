//! The daily tools of operators: logs, traces, `dkv top` and `dkv du`, the commands for keys and users,
//! quotas and rate limits, scheduled backups and undo.

mod backups;
mod breakdown;
mod collector;
mod commands;
mod connections;
mod limits;
mod lock;
mod logs;
mod members;
mod outside;
mod s3;
mod s3_faults;
mod traces;
mod undo;
mod undo_property;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::kit::{
    Process, dkv_path, eventually, free_port, get, initial_cluster, isolated, parse, run, start_steady,
    try_http,
};

fn dkv(directory: &Path) -> Command {
    isolated(dkv_path(), directory)
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(' ').filter(|word| !word.is_empty())
}

fn cluster_flag(names: &[&str]) -> String {
    initial_cluster(&Vec::from_iter(names.iter().map(|name| (*name, free_port()))))
}

/// A member that logs to a file.
///
/// These tests need three things that the kit's `Member` lacks. The member and its commands inherit no variables, such as
/// a developer's keys for S3. A restart keeps the client port. A command's arguments keep their quotes and line breaks.
struct Node {
    process: Process,
    serve: Command,
    directory: PathBuf,
    port: u16,
}

impl Node {
    /// A cluster of one member, with its data in the subdirectory `name`.
    fn start(directory: &Path, name: &str, flags: &str, variables: &[(&str, &str)]) -> Node {
        let flags = format!("--initial-cluster default=127.0.0.1:{} {flags}", free_port());
        let node = Node::launch(directory, name, &flags, variables);
        node.await_ready();
        node
    }

    /// A cluster of these members, which elects a new leader if it loses one.
    fn cluster_of(directory: &Path, names: &[&str], flags: &str) -> Vec<Node> {
        let flags = format!("{} {flags}", cluster_flag(names));
        let nodes = Vec::from_iter(names.iter().map(|name| Node::launch_member(directory, name, &flags)));
        nodes.iter().for_each(Node::await_ready);
        nodes
    }

    /// A cluster of three members, for a test that needs no election.
    fn cluster(directory: &Path, flags: &str) -> Vec<Node> {
        let names = ["a", "b", "c"];
        let flags = format!("{} {flags}", cluster_flag(&names));
        let launch = |at: usize, timeouts: &[&str]| {
            Node::launch_member(directory, names[at], &format!("{flags} {}", timeouts.join(" ")))
        };
        start_steady(names.len(), launch, |node| node.port)
    }

    fn launch_member(directory: &Path, name: &str, flags: &str) -> Node {
        Node::launch(directory, name, &format!("--name {name} {flags}"), &[])
    }

    fn launch(directory: &Path, name: &str, flags: &str, variables: &[(&str, &str)]) -> Node {
        let mut serve = dkv(directory);
        let port = free_port();
        let line = format!("serve --data-dir {name} --listen-client-urls 127.0.0.1:{port} {flags}");
        serve.args(words(&line)).envs(variables.iter().copied());
        Node { process: Process::start(name, &mut serve), serve, directory: directory.to_owned(), port }
    }

    /// Waits until the member serves reads, and has left feature level 1.
    fn await_ready(&self) {
        eventually("a ready member", || {
            match try_http(self.port, "GET /readyz", "", "").map(|it| (it.status, it.text())) {
                Some((200, _)) if self.metric("dkv_feature_level") >= 3.0 => Ok(()),
                answer => Err(format!("{answer:?}: {}", self.process.errors())),
            }
        });
    }

    /// Kills the member, and starts it again.
    fn restart(&mut self) {
        self.process.kill();
        self.process = Process::start("a restarted member", &mut self.serve);
        self.await_ready();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = dkv(&self.directory);
        command.arg(format!("--endpoints=127.0.0.1:{}", self.port)).args(words(line));
        command
    }

    fn attempt(&self, line: &str) -> Result<String, String> {
        run(&mut self.command(line))
    }

    #[track_caller]
    fn dkv(&self, line: &str) -> String {
        self.attempt(line).unwrap_or_else(|error| panic!("dkv {line}: {error}"))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        parse(&self.dkv(&format!("{line} --json")))
    }

    #[track_caller]
    fn refuses(&self, line: &str, reason: &str) {
        let error = self.attempt(line).expect_err(line);
        assert!(error.contains(reason), "dkv {line}: {error}");
    }

    /// Runs a command with this standard input, and returns whether it succeeded.
    fn pipe(&self, line: &str, input: &[u8]) -> bool {
        let mut child =
            self.command(line).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("dkv runs");
        child.stdin.take().expect("the input is piped").write_all(input).expect("dkv reads its input");
        child.wait().expect("the process is a child").success()
    }

    /// The first sample of a metric.
    fn metric(&self, name: &str) -> f64 {
        let body = get(self.port, "/metrics").text();
        let sample = body.lines().find(|line| line.split([' ', '{']).next() == Some(name));
        sample.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
    }

    /// Waits for a line of the log that has all these parts.
    #[track_caller]
    fn logs(&self, parts: &[&str]) -> String {
        eventually(&format!("a line with {parts:?}"), || {
            let log = self.process.errors();
            let found = log.lines().find(|line| parts.iter().all(|part| line.contains(part)));
            found.map(str::to_owned).ok_or(log.clone())
        })
    }
}

/// Waits for a backup of this revision, and returns its path or URL.
fn await_backup(node: &Node, location: &str, revision: u64, variables: &[(&str, &str)]) -> String {
    node.logs(&["saved and verified", &format!("-r{revision}-")]);
    let listed = run(dkv(&node.directory)
        .args(["snapshot", "list", location, "--json"])
        .envs(variables.iter().copied()));
    let listed = parse(&listed.expect("the location is readable"));
    let latest = listed["backups"].as_array().and_then(|all| all.iter().rfind(|it| it["verified"] == true));
    let latest = latest.expect("there is a backup");
    assert_eq!(latest["revision"], revision);
    latest["file"].as_str().expect("the value is a string").to_owned()
}
