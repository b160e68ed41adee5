//! Three dkv members with TLS, started with the commands of `docs/operate/deploy.md` and `kubernetes.md` on loopback addresses.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use crate::kit::machines::Machines;
use crate::kit::{Process, dkv_path, eventually, isolated, parse, run};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// The variable that chooses the members' engine. The default is memory.
const ENGINE: &str = "APPLICATIONS_ENGINE";

/// With these settings a member is a client of etcd.
const TAKEOVER_SETTINGS: &str = r#"
takeover-trusted-ca-file = "certs/ca.crt"
takeover-cert-file = "certs/client.crt"
takeover-key-file = "certs/client.key"
"#;

pub(super) struct Cluster {
    // The members come first, so that they are dropped while their logs exist.
    members: Vec<Process>,
    machines: Machines,
}

impl Cluster {
    /// Starts the members, and waits until each of them serves leases, which need the same level as watches.
    pub(super) fn start(name: &str) -> Cluster {
        Cluster::start_with(name, Cluster::spawn)
    }

    /// Starts three members of etcd with the same addresses and certificates.
    pub(super) fn start_etcd(name: &str) -> Cluster {
        Cluster::start_with(name, Cluster::spawn_etcd)
    }

    /// Starts three members of dkv on other ports. They have this cluster's certificates, and can take over from it.
    pub(super) fn start_successor(&self, name: &str) -> Cluster {
        let mut successor = Cluster::configure(name);
        for file in fs::read_dir(self.directory().join("certs")).expect("the certificates exist").flatten() {
            let copy = successor.directory().join("certs").join(file.file_name());
            fs::copy(file.path(), copy).expect("the directory is writable");
        }
        for name in NAMES {
            let path = successor.directory().join(format!("{name}.toml"));
            let settings = fs::read_to_string(&path).expect("the member is configured");
            fs::write(path, settings + TAKEOVER_SETTINGS).expect("the directory is writable");
        }
        successor.start_members(Cluster::spawn);
        successor
    }

    fn start_with(name: &str, spawn: fn(&Cluster, usize) -> Process) -> Cluster {
        let mut cluster = Cluster::configure(name);
        cluster.start_members(spawn);
        cluster
    }

    /// Creates the certificates and the configuration files, and starts no member.
    pub(super) fn configure(name: &str) -> Cluster {
        let engine = env::var(ENGINE).unwrap_or_else(|_| "memory".to_owned());
        let machines = Machines::configure(&format!("applications-{name}"), &engine);
        for member in 0..NAMES.len() {
            machines.run("progress", member);
        }
        Cluster { members: Vec::new(), machines }
    }

    fn start_members(&mut self, spawn: fn(&Cluster, usize) -> Process) {
        self.members = (0..NAMES.len()).map(|member| spawn(self, member)).collect();
        for member in 0..NAMES.len() {
            eventually("leases", || {
                self.members.iter_mut().for_each(Process::assert_running);
                run(&mut self.etcdctl_at(member, "lease list"))
            });
        }
    }

    /// Replaces the members of etcd with members of dkv that are restored from a file.
    pub(super) fn restore(&mut self, file: &str) {
        self.members.clear();
        for name in NAMES {
            let mut restore = self.dkv();
            restore.args(["snapshot", "restore", file, "--name", name, "--initial-cluster-token=restored"]);
            run(restore.args(["--initial-cluster", &self.initial_cluster("https")]))
                .expect("dkv restores it");
        }
        self.start_members(Cluster::spawn);
    }

    /// Replaces the members of dkv with members of etcd that are restored from an export of a backup.
    pub(super) fn return_to_etcd(&mut self, backup: &str) {
        self.members.clear();
        run(self.dkv().args(["snapshot", "export", backup, "exported.db"])).expect("dkv exports it");
        for (member, name) in NAMES.into_iter().enumerate() {
            let data_dir = format!("{name}.etcd");
            fs::remove_dir_all(self.directory().join(&data_dir)).expect("etcd has run here");
            let line = format!(
                "snapshot restore exported.db --name {name} --data-dir {data_dir} --initial-cluster {} \
                 --initial-advertise-peer-urls http://{}:{}",
                self.initial_cluster("http"),
                address(member),
                self.machines.peer_port
            );
            run(isolated("etcdutl", self.directory()).args(line.split(' '))).expect("etcdutl restores it");
        }
        self.start_members(Cluster::spawn_etcd);
    }

    fn initial_cluster(&self, scheme: &str) -> String {
        [0, 1, 2]
            .map(|member| {
                format!("{}={scheme}://{}:{}", NAMES[member], address(member), self.machines.peer_port)
            })
            .join(",")
    }

    fn spawn_etcd(&self, member: usize) -> Process {
        let name = NAMES[member];
        let client = self.endpoint(member);
        let peer = format!("http://{}:{}", address(member), self.machines.peer_port);
        let flags = format!(
            "--name {name} --listen-client-urls https://{client} --advertise-client-urls https://{client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {} \
             --cert-file certs/{name}.crt --key-file certs/{name}.key --trusted-ca-file certs/ca.crt",
            self.initial_cluster("http")
        );
        Process::start(&format!("etcd {name}"), isolated("etcd", self.directory()).args(flags.split(' ')))
    }

    /// The working directory of the members and their clients. It contains `certs`.
    pub(super) fn directory(&self) -> &Path {
        self.machines.scratch.path()
    }

    pub(super) fn endpoint(&self, member: usize) -> String {
        format!("{}:{}", address(member), self.machines.client_port)
    }

    pub(super) fn peer_url(&self, member: usize) -> String {
        format!("https://{}:{}", address(member), self.machines.peer_port)
    }

    /// The arguments of a command on the page, with this cluster's addresses.
    pub(super) fn recipe(&self, name: &str) -> Vec<String> {
        self.machines.arguments(name, 0)
    }

    fn dkv(&self) -> Command {
        isolated(dkv_path(), self.directory())
    }

    fn spawn(&self, member: usize) -> Process {
        let arguments = self.machines.arguments("start", member);
        let mut dkv = self.dkv();
        if env::var_os(ENGINE).is_some() {
            // These make reads from disk and checkpoints frequent.
            dkv.env("DKV_CACHE_BYTES", "1MiB").env("DKV_SNAPSHOT_COUNT", "100");
        }
        Process::start(&format!("member {}", NAMES[member]), dkv.args(arguments))
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].assert_running();
        self.members[member].kill();
    }

    /// Starts a killed member again, and waits until it serves linearizable reads.
    pub(super) fn restart(&mut self, member: usize) {
        self.members[member] = self.spawn(member);
        eventually("the restarted member", || {
            self.members[member].assert_running();
            run(&mut self.etcdctl_at(member, "get key"))
        });
    }

    pub(super) fn leader(&self) -> usize {
        let leads = |member: &usize| {
            let output = run(&mut self.etcdctl_at(*member, "endpoint status --write-out json"));
            output.is_ok_and(|output| {
                let status = &parse(&output)[0]["Status"];
                status["leader"] == status["header"]["member_id"]
            })
        };
        eventually("a leader", || (0..NAMES.len()).find(leads).ok_or("no member leads".to_owned()))
    }

    /// `etcdctl` for one member. Spaces separate the arguments.
    pub(super) fn etcdctl_at(&self, member: usize, arguments: &str) -> Command {
        let mut etcdctl = isolated("etcdctl", self.directory());
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoint(member)]);
        etcdctl.args(["--cacert=certs/ca.crt", "--cert=certs/client.crt", "--key=certs/client.key"]);
        etcdctl.args(["--dial-timeout=30s", "--command-timeout=30s"]).args(arguments.split(' '));
        etcdctl
    }
}

fn address(member: usize) -> String {
    format!("127.0.0.{}", member + 1)
}
