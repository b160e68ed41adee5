//! Runs dkv as kubeadm's local etcd, and as its external one.
//!
//! kubeadm uses fixed ports and refuses a loopback address, so everything runs in a network namespace of its own.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use crate::kit::documents::recipe;
use crate::kit::machines::Machines;
use crate::kit::programs::{has, has_all, installed, skip};
use crate::kit::{Process, Scratch, dkv_path, eventually, isolated, run, succeed};

/// An address that is reserved for documentation.
const ADDRESS: &str = "192.0.2.1";

/// A network namespace that has only a loopback interface, and a working directory.
struct Node {
    /// Keeps the namespace alive, and prints its own process id.
    holder: Process,
    scratch: Scratch,
    kubeadm: PathBuf,
}

impl Node {
    fn start(name: &str) -> Option<Node> {
        let kubeadm = installed("kubernetes")?.join("bin/kubeadm");
        if !has_all(&["unshare", "nsenter", "ip"]) {
            return None;
        }
        let scratch = Scratch::new(name);
        let network = format!("ip link set lo up && ip address add {ADDRESS}/32 dev lo");
        if let Err(error) = run(isolated("unshare", scratch.path()).args(["-rn", "sh", "-c", &network])) {
            skip(&format!("needs a network namespace: {error}"));
            return None;
        }
        let hold = format!("{network} && echo $$ && exec sleep 900");
        let mut holder =
            Process::start("namespace", isolated("unshare", scratch.path()).args(["-rn", "sh", "-c", &hold]));
        holder.wait_for_lines(1);
        Some(Node { holder, scratch, kubeadm })
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut enter = isolated("nsenter", self.scratch.path());
        enter
            .args(["--preserve-credentials", "--user", "--net", "--target", &self.holder.lines()[0]])
            .arg(program);
        enter
    }

    /// kubeadm has no `PATH`, so it cannot run the machine's `systemctl` or `modprobe`.
    fn kubeadm(&self, line: &str) -> Command {
        let mut kubeadm = self.command("env");
        kubeadm.args(["-i", "KUBEADM_INIT_DRYRUN_DIR=."]).arg(&self.kubeadm).args(line.split(' '));
        kubeadm
    }

    /// Writes `kubeadm.yaml` with this `ClusterConfiguration`, and with all that kubeadm would otherwise look up.
    fn configure(&self, cluster: &str) {
        let directory = self.scratch.path().display();
        let version = run(&mut self.kubeadm("version --output=short")).expect("kubeadm runs");
        let configuration = format!(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
             localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}\n\
             nodeRegistration: {{name: localhost, criSocket: 'unix://{directory}/unused.sock'}}\n---\n\
             {cluster}\nkubernetesVersion: {version}\ncertificatesDir: '{directory}/pki'\n"
        );
        fs::write(self.scratch.join("kubeadm.yaml"), configuration).expect("there is space");
    }
}

#[test]
#[ignore = "gate"]
fn the_preflight_accepts_dkv_as_an_external_etcd() {
    let Some(node) = Node::start("kubeadm-external") else { return };
    let machines = Machines::configure_with_ports("kubeadm-members", "memory", 2379, 2380);
    let mut members = [0, 1, 2].map(|machine| {
        let mut dkv = node.command(dkv_path());
        dkv.args(machines.arguments("start", machine)).current_dir(machines.scratch.path());
        Process::start(&format!("member {machine}"), &mut dkv)
    });
    for member in &mut members {
        member.wait_for_lines(1);
    }
    let certificates = machines.scratch.join("certs");
    let configuration = recipe("kubeadm").replace("10.0.0.", "127.0.0.");
    node.configure(&configuration.replace("/etc/kubernetes/pki/dkv", &certificates.to_string_lossy()));

    // This machine is not a Kubernetes node, so failed checks become warnings. A dry run pulls no images.
    let preflight = || {
        let line = "init phase preflight --config=kubeadm.yaml --dry-run --ignore-preflight-errors=all -v=1";
        let mut kubeadm = Process::start("kubeadm", &mut node.kubeadm(line));
        assert!(kubeadm.wait().success());
        let log = kubeadm.errors();
        assert!(log.contains("validating the external etcd version"));
        Vec::from_iter(log.lines().filter(|line| line.contains("[WARNING ExternalEtcd"))).join("\n")
    };
    assert_eq!(preflight(), "");
    // The check can fail, and it gets as far as the last member.
    members[2].kill();
    let failure = preflight();
    assert!(failure.contains("https://127.0.0.3:2379/version"), "{failure}");
}

#[test]
fn dkv_starts_with_the_command_line_of_kubeadm() {
    let Some(node) = Node::start("kubeadm").filter(|_| has("etcdctl")) else { return };
    let root = node.scratch.path();
    node.configure(&format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd: {{local: {{dataDir: '{}/data'}}}}",
        root.display()
    ));
    let certificates =
        ["ca", "server", "peer", "healthcheck-client"].map(|name| format!("certs etcd-{name}"));
    for phase in certificates.iter().map(String::as_str).chain(["etcd local --rootfs=."]) {
        let line = format!("init phase {phase} --config=kubeadm.yaml");
        run(&mut node.kubeadm(&line)).expect(phase);
    }
    let manifest =
        fs::read_to_string(root.join("etc/kubernetes/manifests/etcd.yaml")).expect("kubeadm wrote it");
    let pod = yaml_rust2::YamlLoader::load_from_str(&manifest).expect("the text is YAML");
    let line = pod[0]["spec"]["containers"][0]["command"].as_vec().expect("the container has a command");
    let mut line = line.iter().map(|word| word.as_str().expect("the value is a string"));

    let program = root.join(line.next().expect("the command is not empty"));
    symlink(dkv_path(), &program).expect("the directory is writable");
    let mut member = Process::start("dkv", node.command(&program).args(line));
    eventually("the ready line", || {
        member.assert_running();
        member.errors().find("ready to serve client requests").ok_or_else(|| member.errors())
    });
    assert!(!member.errors().contains("ignoring"));
    let etcdctl = |host: &str, request: &str| {
        let line = format!(
            "--endpoints=https://{host}:2379 --cacert=pki/etcd/ca.crt --cert=pki/etcd/healthcheck-client.crt \
             --key=pki/etcd/healthcheck-client.key {request}"
        );
        succeed(node.command("etcdctl").args(line.split(' ')))
    };
    assert_eq!(etcdctl("127.0.0.1", "put k v"), "OK\n");
    assert_eq!(etcdctl(ADDRESS, "get k"), "k\nv\n");
}
