//! Runs the programs in `tests/clients`, which use client libraries from PyPI and npm.

use std::path::Path;
use std::process::Command;

use super::cluster::{Cluster, NAMES};
use crate::kit::programs::{has, installed};
use crate::kit::{Process, isolated};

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

#[test]
#[ignore = "gate"]
fn a_node_library_works() {
    let Some(packages) = installed("node").filter(|_| has("etcdctl")) else { return };
    let cluster = Cluster::start("node");
    let mut node = isolated(packages.join("bin/node"), cluster.directory());
    passes_all_checks(&cluster, node.env("NODE_PATH", packages.join("node_modules")), "etcd3_client.js");
}
