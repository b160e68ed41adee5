//! A cluster of etcd or of dkv, with the same flags, and the commands that connect to its first member.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::kit::{Process, Scratch, dkv_path, eventually, free_port, isolated, run, succeed};

/// The seconds after which an unused token expires.
pub(super) const TOKEN_TTL: u32 = 8;

/// The clients' user, which may use all keys that start with a slash.
const USER: &str = "app:secret";

#[derive(Clone, Copy, Debug)]
pub(super) enum System {
    Etcd,
    Dkv,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) members: usize,
    pub(super) has_users: bool,
}

pub(super) struct Members {
    pub(super) processes: Vec<Process>,
    pub(super) system: System,
    has_users: bool,
    /// The client port and the peer port of each member.
    ports: Vec<[u16; 2]>,
    python: PathBuf,
    scratch: Scratch,
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

impl Members {
    pub(super) fn start(system: System, setup: Setup, python: &Path) -> Members {
        let ports = Vec::from_iter((0..setup.members).map(|_| [free_port(), free_port()]));
        let scratch = Scratch::new(&format!("disturbances-{}", ports[0][0]));
        let mut members = Members {
            processes: Vec::new(),
            system,
            has_users: false,
            ports,
            python: python.to_owned(),
            scratch,
        };
        members.processes = (0..setup.members).map(|member| members.spawn(member)).collect();
        members.await_ready();
        if setup.has_users {
            for line in [
                "user add root:secret",
                "user grant-role root root",
                &format!("user add {USER}"),
                "role add app",
                "role grant-permission app --prefix readwrite /",
                "user grant-role app app",
                "auth enable",
            ] {
                members.as_root(line);
            }
            members.has_users = true;
        }
        members
    }

    fn spawn(&self, member: usize) -> Process {
        let (program, own) = match self.system {
            System::Etcd => ("etcd", "--bcrypt-cost=4"),
            System::Dkv => (dkv_path(), "serve"),
        };
        let peers =
            self.ports.iter().enumerate().map(|(member, ports)| format!("m{member}={}", url(ports[1])));
        let [client, peer] = self.ports[member].map(url);
        let line = format!(
            "{own} --name m{member} --data-dir m{member} --initial-cluster {} --auth-token-ttl {TOKEN_TTL} \
             --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}",
            Vec::from_iter(peers).join(",")
        );
        let name = format!("{:?} m{member}", self.system);
        Process::start(&name, isolated(program, self.scratch.path()).args(line.split(' ')))
    }

    /// Starts members again, as soon as all of them have exited.
    pub(super) fn restart(&mut self, members: Range<usize>) {
        for process in &mut self.processes[members.clone()] {
            process.wait();
        }
        for member in members {
            self.processes[member] = self.spawn(member);
        }
    }

    fn etcdctl_as(&self, user: &str, line: &str) -> Command {
        let mut etcdctl = isolated("etcdctl", self.scratch.path());
        etcdctl.args(["--endpoints", &url(self.ports[0][0]), "--dial-timeout=60s", "--command-timeout=60s"]);
        etcdctl.args(self.has_users.then(|| format!("--user={user}"))).args(line.split(' '));
        etcdctl
    }

    /// Waits until the first member serves leases and linearizable reads.
    pub(super) fn await_ready(&self) {
        for line in ["get ready", "lease list"] {
            eventually(&format!("`{line}` on {:?}", self.system), || {
                run(&mut self.etcdctl_as("root:secret", line))
            });
        }
    }

    /// Runs `etcdctl` once, and returns its lines.
    pub(super) fn as_root(&self, line: &str) -> Vec<String> {
        let outcome = run(&mut self.etcdctl_as("root:secret", line));
        let output = outcome.unwrap_or_else(|error| panic!("`{line:.40}` on {:?}: {error}", self.system));
        output.lines().map(str::to_owned).collect()
    }

    pub(super) fn set_password(&self) {
        let file = self.scratch.join("password");
        fs::write(&file, "secret\n").expect("there is space");
        let mut passwd = self.etcdctl_as("root:secret", "user passwd app --interactive=false");
        succeed(passwd.stdin(File::open(&file).expect("the file exists")));
    }

    pub(super) fn etcdctl(&self, line: &str) -> Process {
        Process::start(&format!("`etcdctl {line}` on {:?}", self.system), &mut self.etcdctl_as(USER, line))
    }

    pub(super) fn etcd3gw(&self, line: &str) -> Process {
        let mut python = isolated(&self.python, self.scratch.path());
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/etcd3gw_client.py"));
        python.arg(self.ports[0][0].to_string()).arg(if self.has_users { USER } else { "" });
        Process::start(&format!("`etcd3gw {line}` on {:?}", self.system), python.args(line.split(' ')))
    }
}
