//! Moves data from the `etcd` on the path to dkv, and back.

mod directories;
mod etcdutl;
mod export;
mod import;
mod kubernetes;
mod live;
mod rewind;
mod snapshot_format;
mod snapshots;
mod takeover;
mod takeover_page;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::kit::programs::has_all;
use crate::kit::{Process, Scratch, dkv_path, eventually, free_port, isolated, parse, run};

/// A working directory, unless etcd is missing.
fn scratch(name: &str) -> Option<Scratch> {
    has_all(&["etcd", "etcdctl", "etcdutl"]).then(|| Scratch::new(&format!("migration-{name}")))
}

fn program(name: &str, directory: &Path, line: &str) -> Command {
    let mut program = isolated(name, directory);
    program.args(line.split_whitespace());
    program
}

fn dkv(directory: &Path, line: &str) -> Command {
    program(dkv_path(), directory, line)
}

#[track_caller]
fn succeeds(mut command: Command) -> String {
    run(&mut command).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

#[track_caller]
fn fails(mut command: Command, reason: &str) {
    let result = run(&mut command);
    assert!(result.as_ref().is_err_and(|error| error.contains(reason)), "{command:?}: {result:?}");
}

fn restore(directory: &Path, arguments: &str, name: &str) -> Command {
    dkv(directory, &format!("snapshot restore {arguments} --data-dir {name} --initial-cluster-token {name}"))
}

/// The events from a revision on, with their previous values.
fn events(server: &Server, from: u64) -> Vec<Value> {
    let line = format!("watch ! ~ --rev {from} --prev-kv -w json");
    let watch = Process::start("the watch", &mut server.etcdctl(&line));
    let last = server.revision();
    eventually("the last event", || {
        let lists = watch.lines().into_iter().filter_map(|line| parse(&line)["Events"].as_array().cloned());
        let events = Vec::from_iter(lists.flatten());
        let is_complete = events.last().is_some_and(|event| event["kv"]["mod_revision"] == last);
        is_complete.then_some(events).ok_or("the event has not arrived".to_owned())
    })
}

fn has_temporary_store(directory: &Path) -> bool {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    // A restore keeps it in the new data directory.
    let below = entries(directory).flat_map(|entry| entries(&entry.path()));
    let mut all = fs::read_dir(directory).expect("the directory exists").flatten().chain(below);
    all.any(|entry| entry.file_name().to_string_lossy().starts_with(".dkv-convert-"))
}

/// A cluster of one member, of etcd or of dkv.
struct Server<'a> {
    process: Process,
    command: Command,
    directory: &'a Path,
    address: String,
    /// The flags that `etcdctl` needs.
    credentials: String,
}

impl<'a> Server<'a> {
    fn etcd(directory: &'a Path, name: &str) -> Server<'a> {
        Server::etcd_with(directory, "http", &format!("--data-dir {name}"), "")
    }

    fn etcd_with(directory: &'a Path, scheme: &str, flags: &str, credentials: &str) -> Server<'a> {
        let mut server = Server::spawn_etcd(directory, scheme, flags, credentials);
        server.wait_until_ready();
        server
    }

    fn spawn_etcd(directory: &'a Path, scheme: &str, flags: &str, credentials: &str) -> Server<'a> {
        let [address, peer] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        let line = format!(
            "--listen-client-urls {scheme}://{address} --advertise-client-urls {scheme}://{address} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --initial-cluster default=http://{peer} --bcrypt-cost 4 {flags}"
        );
        Server::spawn(program("etcd", directory, &line), directory, address, credentials)
    }

    fn dkv(directory: &'a Path, name: &str, credentials: &str) -> Server<'a> {
        Server::dkv_with(directory, name, "", credentials)
    }

    /// A new cluster of dkv that has begun its history.
    fn new_dkv(directory: &'a Path, name: &str) -> Server<'a> {
        let server = Server::dkv(directory, name, "");
        eventually("leases", || run(&mut server.etcdctl("lease list")));
        server
    }

    fn dkv_with(directory: &'a Path, name: &str, flags: &str, credentials: &str) -> Server<'a> {
        let [address, peer] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        let line = format!(
            "serve --data-dir {name} --listen-client-urls {address} --initial-cluster default={peer} \
             --initial-cluster-token {name} {flags}"
        );
        Server::start(dkv(directory, &line), directory, address, credentials)
    }

    fn start(command: Command, directory: &'a Path, address: String, credentials: &str) -> Server<'a> {
        let mut server = Server::spawn(command, directory, address, credentials);
        server.wait_until_ready();
        server
    }

    fn spawn(mut command: Command, directory: &'a Path, address: String, credentials: &str) -> Server<'a> {
        let process = Process::start(&address, &mut command);
        Server { process, command, directory, address, credentials: credentials.to_owned() }
    }

    fn stop(&mut self) {
        self.process.interrupt();
        self.process.wait();
    }

    fn restart(&mut self) {
        self.process.kill();
        self.process = Process::start(&self.address, &mut self.command);
        self.wait_until_ready();
    }

    fn wait_until_ready(&mut self) {
        eventually("the server", || {
            self.process.assert_running();
            // etcdctl pauses for a second after a refused connection.
            std::net::TcpStream::connect(&self.address).map_err(|error| error.to_string())?;
            run(&mut self.etcdctl("get key"))
        });
    }

    fn etcdctl(&self, line: &str) -> Command {
        let Server { address, credentials, .. } = self;
        let line =
            format!("--endpoints {address} --dial-timeout 30s --command-timeout 30s {credentials} {line}");
        program("etcdctl", self.directory, &line)
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        succeeds(self.etcdctl(line))
    }

    /// Runs a command of `dkv` against this server.
    #[track_caller]
    fn run_dkv(&self, line: &str) -> String {
        succeeds(dkv(self.directory, &format!("{line} --endpoints {}", self.address)))
    }

    fn cluster_id(&self) -> u64 {
        parse(&self.run("get key -w json"))["header"]["cluster_id"]
            .as_u64()
            .expect("the header has a cluster id")
    }

    fn run_with_input(&self, line: &str, input: &str) {
        let path = self.directory.join("input");
        let mut etcdctl = self.etcdctl(line);
        etcdctl.stdin(
            fs::write(&path, input).and_then(|()| File::open(&path)).expect("the directory is writable"),
        );
        succeeds(etcdctl);
    }

    /// Puts 100 keys in one revision, in descending order.
    fn fill(&self, prefix: &str) {
        let puts =
            Vec::from_iter((0..100).rev().map(|number| format!("put {prefix}{number:02} {number:050}")));
        self.run_with_input("txn", &format!("\n{}\n\n\n", puts.join("\n")));
    }

    fn grant(&self, ttl_seconds: u32) -> String {
        self.run(&format!("lease grant {ttl_seconds}"))
            .split(' ')
            .nth(1)
            .expect("the output has the id")
            .to_owned()
    }

    fn revision(&self) -> u64 {
        parse(&self.run("get key -w json"))["header"]["revision"].as_u64().expect("the header has a revision")
    }

    /// All keys at a revision. 0 is the current one.
    fn keys(&self, revision: u64) -> Vec<Value> {
        let response = parse(&self.run(&format!("get ! --from-key --rev {revision} -w json")));
        response["kvs"].as_array().cloned().unwrap_or_default()
    }

    /// The keys without their revisions.
    fn contents(&self) -> Vec<[Value; 3]> {
        self.keys(0).iter().map(|kv| ["key", "value", "lease"].map(|field| kv[field].clone())).collect()
    }

    fn leases(&self) -> Vec<String> {
        let mut ids = Vec::from_iter(self.run("lease list").lines().skip(1).map(str::to_owned));
        ids.sort();
        ids
    }

    fn enable_auth(&mut self) {
        for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
            self.run(line);
        }
        self.credentials += " --user root:secret";
    }
}
