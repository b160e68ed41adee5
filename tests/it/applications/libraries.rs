//! Runs the programs in `tests/clients`, which use client libraries from PyPI and npm.

use std::path::Path;
use std::process::Command;

use super::cluster::{Cluster, NAMES};
use crate::kit::programs::{has, installed};
use crate::kit::{self, Member, Process, Scratch, free_address, isolated, serve_command};

/// Runs a program against a follower, which has to forward its writes and keep-alives.
fn passes_all_checks(cluster: &Cluster, interpreter: &mut Command, program: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(program);
    let follower = (cluster.leader() + 1) % 3;
    interpreter.env("MEMBER", NAMES[follower]);
    let mut client = Process::start(program, interpreter.arg(path).arg(cluster.endpoint(follower)));
    assert!(client.wait().success(), "{program} failed");
    let checks = ["history", "transaction", "watch", "lease", "lock"];
    assert_eq!(client.lines(), checks.map(|check| format!("{check} passed")));
}

#[test]
#[ignore = "gate"]
fn a_python_library_works() {
    let Some(python) = installed("python").filter(|_| has("etcdctl")) else { return };
    let cluster = Cluster::start("python");
    let mut python = isolated(python.join("bin/python"), cluster.directory());
    passes_all_checks(&cluster, &mut python, "pyetcd_client.py");
}

/// Runs the client on gRPC's C library against a target in that library's syntax.
fn grpcio_passes(python: &Path, directory: &Path, target: &str) {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/grpcio_client.py");
    let mut client =
        Process::start("grpcio", isolated(python.join("bin/python"), directory).arg(program).arg(target));
    assert!(client.wait().success(), "{target}: {}", client.errors());
    assert_eq!(client.lines(), ["NoCompression passed", "Gzip passed"]);
}

#[test]
#[ignore = "gate"]
fn grpcs_c_library_takes_a_list_of_members() {
    let Some(python) = installed("python") else { return };
    let cluster = kit::Cluster::steady("grpcio-list", 2, "");
    let scratch = Scratch::new("grpcio-client");
    // The first address is that of a member which is down.
    grpcio_passes(&python, scratch.path(), &format!("ipv4:{},{}", free_address(), cluster.addresses()));
}

#[test]
#[ignore = "gate"]
fn grpcs_c_library_takes_a_unix_socket() {
    let Some(python) = installed("python") else { return };
    let scratch = Scratch::new("grpcio-unix");
    let address = free_address();
    let mut serve = serve_command(scratch.path(), &format!("http://{address},unix://dkv:0"), &free_address());
    let _member = Member::launch(&mut serve, address).ready();
    grpcio_passes(&python, scratch.path(), "unix:./dkv:0");
}

#[test]
#[ignore = "gate"]
fn a_node_library_works() {
    let Some(packages) = installed("node").filter(|_| has("etcdctl")) else { return };
    let cluster = Cluster::start("node");
    let mut node = isolated(packages.join("bin/node"), cluster.directory());
    passes_all_checks(&cluster, node.env("NODE_PATH", packages.join("node_modules")), "etcd3_client.js");
}
