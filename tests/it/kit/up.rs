//! A cluster that `dkv up` runs.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Output, Stdio};
use std::{env, fs, process};

use super::programs::program;
use super::{cluster_ports, dkv, succeed};

/// A running `dkv up`. Dropping it stops the cluster, and removes its data.
pub(crate) struct Up {
    program: Child,
    output: BufReader<ChildStdout>,
    pub(crate) data: PathBuf,
    /// The value of `--ports` at the first start.
    pub(crate) port: u16,
    /// The client address of each member.
    pub(crate) endpoints: Vec<String>,
    /// The further flags that a client needs.
    pub(crate) credentials: Vec<String>,
    pub(crate) members: Vec<Started>,
    /// The URL of the cluster's page.
    pub(crate) page: String,
}

/// The name and the process id that a member prints when it starts.
pub(crate) struct Started {
    name: String,
    pub(crate) process: String,
}

impl Up {
    /// Starts a cluster on free ports, and waits until all members serve.
    pub(crate) fn start(name: &str) -> Up {
        Up::start_with(name, &[])
    }

    /// Like [`Up::start`], with further arguments.
    pub(crate) fn start_with(name: &str, arguments: &[&str]) -> Up {
        Up::start_in(
            env::temp_dir().join(format!("dkv-{name}-{}", process::id())),
            cluster_ports(),
            arguments,
        )
    }

    /// Stops the cluster, and starts it again with its data, on the ports from `port` on.
    pub(crate) fn again(self, port: u16) -> Up {
        self.again_with(port, &[])
    }

    /// Like [`Up::again`], with further arguments.
    pub(crate) fn again_with(mut self, port: u16, arguments: &[&str]) -> Up {
        self.stop();
        Up::start_in(std::mem::take(&mut self.data), port, arguments)
    }

    fn spawn(data: &Path, port: u16, arguments: &[&str]) -> (Child, BufReader<ChildStdout>) {
        let mut up = dkv(&["up", "--ports", &port.to_string(), "--data"]);
        up.arg(data).args(arguments);
        let mut program = up.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("dkv up: {error}"));
        let output = BufReader::new(program.stdout.take().expect("the output is piped"));
        (program, output)
    }

    /// Starts a stopped cluster again, and does not wait for it.
    pub(crate) fn begin(&mut self, port: u16) {
        self.begin_with(port, &[]);
    }

    /// Like [`Up::begin`], with further arguments.
    pub(crate) fn begin_with(&mut self, port: u16, arguments: &[&str]) {
        (self.program, self.output) = Up::spawn(&self.data, port, arguments);
    }

    fn start_in(data: PathBuf, port: u16, arguments: &[&str]) -> Up {
        let (program, output) = Up::spawn(&data, port, arguments);
        let endpoints = Vec::new();
        let credentials = Vec::new();
        let members = Vec::new();
        let mut up = Up { program, output, data, port, endpoints, credentials, members, page: String::new() };
        up.await_members();
        up.page = up.line(|line| line.trim().starts_with("http")).trim().to_owned();
        let line = up.line(|line| line.contains("etcdctl --endpoints"));
        let mut words = line.split_whitespace().skip(2).take_while(|word| *word != "put").map(str::to_owned);
        let list = words.next().expect("the endpoints follow");
        up.credentials = words.collect();
        up.endpoints = list.split(',').map(str::to_owned).collect();
        up
    }

    /// Waits until every member has started.
    pub(crate) fn await_members(&mut self) {
        // A spare may start before the last of them.
        let started = std::iter::repeat_with(|| self.started()).filter(|member| member.name != "n4");
        self.members = started.take(3).collect();
        self.members.sort_by(|a, b| a.name.cmp(&b.name));
        let names: Vec<_> = self.members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n1", "n2", "n3"]);
    }

    /// Reads the output up to a line that `matches` accepts, and returns that line.
    pub(crate) fn line(&mut self, matches: impl Fn(&str) -> bool) -> String {
        loop {
            let mut line = String::new();
            let count = self.output.read_line(&mut line).unwrap_or_else(|error| panic!("{error}"));
            assert!(count > 0, "dkv up has ended");
            if matches(&line) {
                return line;
            }
        }
    }

    /// Waits for the next member that starts.
    pub(crate) fn started(&mut self) -> Started {
        let line = self.line(|line| line.contains(" serves clients on "));
        let mut words = line.split_whitespace();
        let name = words.next().expect("the line starts with the name").to_owned();
        Started { name, process: words.next_back().expect("the line ends with the process id").to_owned() }
    }

    /// Runs a client command that must succeed, and returns its output.
    pub(crate) fn dkv(&self, arguments: &[&str]) -> String {
        succeed(dkv(arguments).args(["--endpoints", &self.endpoints.join(",")]).args(&self.credentials))
    }

    /// Kills `dkv up`, and waits for its members. They end because their input ends.
    pub(crate) fn stop(&mut self) {
        drop(self.program.kill());
        drop(self.program.wait());
        for member in fs::read_dir(&self.data).into_iter().flatten().flatten() {
            // A member holds this lock until its process has ended.
            let lock = File::open(member.path().join("lock"));
            drop(lock.map(|lock| lock.lock()));
        }
    }

    /// Runs `etcdctl` against all members.
    pub(crate) fn etcdctl(&self, arguments: &[&str]) -> Output {
        let mut etcdctl = program("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoints.join(",")]);
        etcdctl.args(&self.credentials).args(arguments);
        super::output(&mut etcdctl)
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        self.stop();
        drop(fs::remove_dir_all(&self.data));
    }
}
