//! What the commands say about members that have not joined yet.

use std::fs;

use super::{Node, dkv, words};
use crate::kit::{Process, Scratch, eventually, free_address, succeed};

#[test]
fn a_voter_that_has_never_joined_is_listed_and_fails_the_checks() {
    let scratch = Scratch::new("status-absent");
    let members = ["a", "b", "c"].map(|name| format!("{name}={}", free_address())).join(",");
    let launch =
        |name| Node::launch(scratch.path(), name, &format!("--name {name} --initial-cluster {members}"), &[]);
    let [a, _b] = ["a", "b"].map(launch);
    a.await_ready();
    a.dkv("endpoint health");
    for line in ["status --cluster", "endpoint status --cluster", "endpoint health --cluster"] {
        let text = a.attempt(line).expect_err("a voter is missing");
        assert!(
            text.lines()
                .any(|row| row.trim_start_matches("member ").starts_with("c ")
                    && row.contains("has not joined")),
            "{text}"
        );
    }
}

#[test]
fn a_member_joins_a_cluster_with_tls_by_the_printed_configuration() {
    let scratch = Scratch::new("member-add-tls");
    succeed(dkv(scratch.path()).args(words("cert a=127.0.0.1 b=127.0.0.1")));
    let tls = "--cert-file certs/a.crt --key-file certs/a.key --trusted-ca-file certs/ca.crt";
    let flags = format!(
        "--name a --initial-cluster a=https://{} {tls} {}",
        free_address(),
        tls.replace("--", "--peer-")
    );
    let a = Node::launch(scratch.path(), "a", &flags, &[]);
    let with_tls =
        |line: &str| format!("{line} --cacert certs/ca.crt --cert certs/client.crt --key certs/client.key");
    let ask = |line: &str| a.dkv(&with_tls(line));
    eventually("a leader", || a.attempt(&with_tls("get k")));
    ask("put k v");
    let printed = ask(&format!("member add b {} --clients {}", free_address(), free_address()));
    let file = Vec::from_iter(printed.lines().filter(|line| line.starts_with("  "))).join("\n");
    let file = file.replace("/etc/dkv/", "certs/").replace("/var/lib/dkv", "b");
    fs::write(scratch.join("b.toml"), file).expect("there is space");
    let _b = Process::start("b", dkv(scratch.path()).args(words("serve --config-file b.toml")));
    eventually("a healthy member", || {
        a.attempt(&with_tls("endpoint health --cluster")).is_ok_and(|text| text.contains("b at https://"))
    });
}
