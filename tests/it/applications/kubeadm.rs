//! Runs dkv with the command line and the certificates that kubeadm generates for etcd.
//!
//! kubeadm uses fixed ports and refuses a loopback address, so everything runs in a network namespace of its own.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::Path;

use super::process::{Process, command, eventually, run};
use super::{has_program, installed};
use crate::directory::Scratch;

/// An address that is reserved for documentation.
const ADDRESS: &str = "192.0.2.1";

#[test]
fn dkv_starts_with_the_command_line_of_kubeadm() {
    let Some(tools) = installed("kubernetes").filter(|_| has_program("etcdctl")) else { return };
    let scratch = Scratch::new("kubeadm");
    let (root, place) = (&scratch.0, scratch.0.display());
    let network = format!("ip link set lo up && ip address add {ADDRESS}/32 dev lo");
    if let Err(error) = run(command("unshare", root).args(["-rn", "sh", "-c", &network])) {
        // No installation can grant this right, so CI may lack it too.
        let reported = writeln!(io::stderr(), "SKIPPED: the kubeadm test needs a network namespace: {error}");
        return reported.expect("standard error is open");
    }
    let hold = format!("{network} && echo $$ && exec sleep 900");
    let mut namespace =
        Process::start("namespace", command("unshare", root).args(["-rn", "sh", "-c", &hold]));
    let holder = namespace.wait_for_lines(1).remove(0);
    let inside = |program: &Path| {
        let mut enter = command("nsenter", root);
        enter.args(["--preserve-credentials", "--user", "--net", "--target", &holder]).arg(program);
        enter
    };

    let kubeadm = tools.join("bin/kubeadm");
    let version = run(inside(&kubeadm).args(["version", "--output=short"])).expect("kubeadm runs");
    let configuration = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
         localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}\n\
         nodeRegistration: {{name: node, criSocket: 'unix://{place}/unused.sock'}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: {version}\n\
         certificatesDir: '{place}/pki'\netcd: {{local: {{dataDir: '{place}/data'}}}}\n"
    );
    fs::write(root.join("kubeadm.yaml"), configuration).expect("there is space");
    let certificates =
        ["ca", "server", "peer", "healthcheck-client"].map(|name| format!("certs etcd-{name}"));
    for phase in certificates.iter().map(String::as_str).chain(["etcd local --rootfs=."]) {
        let line = format!("init phase {phase} --config=kubeadm.yaml");
        run(inside(&kubeadm).args(line.split(' '))).expect(phase);
    }
    let manifest =
        fs::read_to_string(root.join("etc/kubernetes/manifests/etcd.yaml")).expect("kubeadm wrote it");
    let pod = yaml_rust2::YamlLoader::load_from_str(&manifest).expect("it is YAML");
    let line = pod[0]["spec"]["containers"][0]["command"].as_vec().expect("the container has a command");
    let mut line = line.iter().map(|word| word.as_str().expect("it is text"));

    let program = root.join(line.next().expect("the command is not empty"));
    symlink(env!("CARGO_BIN_EXE_dkv"), &program).expect("the directory is writable");
    let mut member = Process::start("dkv", inside(&program).args(line));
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
        eventually(request, || run(inside(Path::new("etcdctl")).args(line.split(' '))))
    };
    assert_eq!(etcdctl("127.0.0.1", "put k v"), "OK\n");
    assert_eq!(etcdctl(ADDRESS, "get k"), "k\nv\n");
}
