//! `--join`, `--bootstrap-expect`, gossip and automatic replacement, on real processes.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::process::Stdio;

use serde_json::Value;

use crate::browser::Guest;
use crate::release::program::{Program, eventually, http, start};
use crate::server::free_port;

const PACE: &str = "--heartbeat-interval 50 --election-timeout 500";

const QUIC: &str = "--peer-transport quic --peer-cert-file certs/all.crt --peer-key-file certs/all.key \
                    --peer-trusted-ca-file certs/ca.crt";

/// A process with the data directory `name`, which may still be waiting for its cluster.
pub(crate) struct Process {
    running: Guest,
    pub(crate) name: &'static str,
    pub(crate) client: u16,
    pub(crate) peer: u16,
}

pub(crate) fn spawn(dkv: &Program, name: &'static str, peer: u16, flags: &str) -> Process {
    let client = free_port();
    let log = File::create(dkv.path(&format!("{name}.log"))).unwrap_or_else(|it| panic!("{it}"));
    let mut command = dkv.command(&format!(
        "serve --until-input-ends --data-dir {name} --listen-client-urls 127.0.0.1:{client} \
         --listen-peer-urls 127.0.0.1:{peer} {PACE} {flags}"
    ));
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn();
    Process { running: Guest(child.expect("it runs")), name, client, peer }
}

pub(crate) fn seeds(ports: &[u16]) -> String {
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("--join {}", addresses.join(","))
}

/// Three processes that bootstrap a cluster, each with the seeds in another order.
fn bootstrap(dkv: &Program, flags: &str) -> [Process; 3] {
    let mut ports = [(); 3].map(|()| free_port());
    let processes = ["a", "b", "c"].map(|name| {
        ports.rotate_left(1);
        spawn(dkv, name, ports[0], &format!("--bootstrap-expect 3 {} {flags}", seeds(&ports)))
    });
    processes[0].await_members(dkv, "voter alive, voter alive, voter alive");
    processes
}

impl Process {
    pub(crate) fn ask(&self, dkv: &Program, line: &str) -> String {
        let line = format!("{line} --endpoints 127.0.0.1:{}", self.client);
        let output = eventually(&line, || Some(dkv.run(&line)).filter(|output| output.status.success()));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(crate) fn members(&self, dkv: &Program) -> Vec<Value> {
        let list: Value = serde_json::from_str(&self.ask(dkv, "member list --json")).expect("it is JSON");
        list["members"].as_array().expect("it lists members").clone()
    }

    /// Waits until the members have these roles and states, in alphabetical order.
    pub(crate) fn await_members(&self, dkv: &Program, expected: &str) {
        let describe = |member: &Value| {
            let role = ["spare", "learner"].into_iter().find(|role| member[role] == true).unwrap_or("voter");
            format!("{role} {}", member["liveness"].as_str().unwrap_or_default())
        };
        eventually(expected, || {
            let mut found: Vec<_> = self.members(dkv).iter().map(describe).collect();
            found.sort();
            (found.join(", ") == expected).then_some(())
        });
    }

    fn await_log(&self, dkv: &Program, text: &str) {
        let path = dkv.path(&format!("{}.log", self.name));
        eventually(text, || fs::read_to_string(&path).ok().filter(|log| log.contains(text)));
    }

    fn await_failure(mut self, dkv: &Program, text: &str) {
        self.await_log(dkv, text);
        assert_eq!(self.running.0.wait().expect("it was started").code(), Some(1));
    }

    pub(crate) fn metric(&self, name: &str) -> u64 {
        let mut lines = http(self.client, "GET /metrics", "", "").body;
        lines
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
            .unwrap_or_else(|| panic!("{name}"))
    }
}

#[test]
fn seeds_bootstrap_a_cluster_that_others_join_once_that_is_allowed() {
    let dkv = Program::current("joining-seeds");
    let [a, b, c] = bootstrap(&dkv, "");
    a.ask(&dkv, "put kept 1");
    let join = |name, flags: &str| spawn(&dkv, name, free_port(), &format!("{} {flags}", seeds(&[b.peer])));
    join("d", "").await_failure(&dkv, "dkv config set open-join on");
    a.ask(&dkv, "config set open-join on");
    let others = [join("d", ""), join("e", "--learner --name e"), join("f", "--spare")];
    a.await_members(&dkv, "learner alive, spare alive, voter alive, voter alive, voter alive, voter alive");
    assert_eq!(others[2].ask(&dkv, "get kept"), "kept\n1\n");
    join("g", "--name e").await_failure(&dkv, "already has a member named");

    // A seed that has lost its directory is neither an initial member again nor a second cluster.
    let peer = c.peer;
    let flags = format!("--bootstrap-expect 3 {}", seeds(&[a.peer, b.peer, c.peer]));
    drop(c);
    spawn(&dkv, "lost", peer, &flags).await_failure(&dkv, "has run at that address");
    join("another", "").await_log(&dkv, "one more voter would put the quorum at risk");
    assert_eq!(spawn(&dkv, "c", peer, &flags).ask(&dkv, "get kept"), "kept\n1\n");
}

#[test]
#[ignore = "slow"]
fn a_bootstrap_waits_for_all_seeds_and_survives_a_restart() {
    let dkv = Program::current("joining-waits");
    let ports = [(); 2].map(|()| free_port());
    let flags = format!("--bootstrap-expect 2 {}", seeds(&ports));
    let a = spawn(&dkv, "a", ports[0], &flags);
    let b = spawn(&dkv, "b", ports[1], &format!("{flags} --shards 2"));
    a.await_log(&dkv, "its --join or --shards differs");
    drop((a, b));
    let a = spawn(&dkv, "a", ports[0], &flags);
    let _b = spawn(&dkv, "b", ports[1], &flags);
    a.await_members(&dkv, "voter alive, voter alive");
}

#[test]
#[ignore = "slow"]
fn members_find_each_other_after_all_have_moved() {
    let dkv = Program::current("joining-moved");
    let old = bootstrap(&dkv, "--shards 2");
    old[0].ask(&dkv, "put kept 1");
    drop(old);
    // The second and the third learn each other's addresses only from gossip, or from the log.
    let ports = [(); 3].map(|()| free_port());
    let new = [0, 1, 2].map(|at| spawn(&dkv, ["a", "b", "c"][at], ports[at], &seeds(&ports[..1])));
    new[2].await_members(&dkv, "voter alive, voter alive, voter alive");
    assert_eq!(new[1].ask(&dkv, "get kept"), "kept\n1\n");
    let lists = |port: &u16| new[0].ask(&dkv, "member list").contains(&format!(":{port}"));
    eventually("the member list has the new addresses", || ports.iter().all(lists).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_joiner_keeps_its_ports_and_can_correct_its_address() {
    let dkv = Program::current("joining-ports");
    let peer = free_port();
    let seed = spawn(&dkv, "a", peer, &format!("--bootstrap-expect 1 {}", seeds(&[peer])));
    seed.ask(&dkv, "config set open-join on");
    let flags = format!("{} --learner", seeds(&[peer]));
    let unreachable = format!("{flags} --initial-advertise-peer-urls 127.0.0.1:{}", free_port());
    spawn(&dkv, "b", free_port(), &unreachable).ask(&dkv, "status");
    let run = || {
        let mut command = dkv.command(&format!("serve --until-input-ends --data-dir b {PACE} {flags}"));
        let (process, line) = start(&mut command, " serves clients on ").expect("it starts");
        (process, line.split(", pid").next().map(str::to_owned))
    };
    let (process, first) = run();
    eventually("it has caught up", || seed.ask(&dkv, "member list").contains("member-2").then_some(()));
    drop(process);
    assert_eq!(run().1, first);
}

#[test]
#[ignore = "slow"]
fn a_spare_takes_the_vote_and_the_replicas_of_a_dead_member() {
    let dkv = Program::current("joining-sharded");
    dkv.succeed("cert all=127.0.0.1");
    let [a, b, c] = bootstrap(&dkv, &format!("--shards 2 {QUIC}"));
    let flags = format!("{} {QUIC}", seeds(&[a.peer]));
    let spare = spawn(&dkv, "spare", free_port(), &format!("{flags} --spare"));
    let learner = spawn(&dkv, "learner", free_port(), &format!("{flags} --learner"));
    a.await_members(&dkv, "learner alive, spare alive, voter alive, voter alive, voter alive");
    (0..8).for_each(|key| drop(a.ask(&dkv, &format!("put key{key} value"))));
    let peer = c.peer;
    drop((c, learner));
    a.await_members(&dkv, "learner dead, spare alive, voter alive, voter alive, voter dead");
    a.ask(&dkv, "config set dead-after 2s");
    a.ask(&dkv, "config set auto-replace on");
    a.await_members(&dkv, "voter alive, voter alive, voter alive");
    spawn(&dkv, "c", peer, &flags).await_failure(&dkv, "was removed from the cluster");
    // Every group now has a quorum without a second of its initial members.
    drop(b);
    assert_eq!(spare.ask(&dkv, "get key --prefix").matches("value").count(), 8);
}

#[test]
fn datagrams_that_are_not_a_peers_are_dropped_and_counted() {
    let dkv = Program::current("joining-datagrams");
    dkv.succeed("cert all=127.0.0.1");
    let peer = free_port();
    let member = spawn(&dkv, "a", peer, &format!("--bootstrap-expect 1 {} {QUIC}", seeds(&[peer])));
    member.ask(&dkv, "put before 1");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("there is a free port");
    for (reason, datagram) in
        [("stray", vec![0x41; 100]), ("oversized", vec![0x41; 9000]), ("foreign", vec![0; 40])]
    {
        let count = || member.metric(&format!("dkv_quic_dropped_datagrams_total{{reason=\"{reason}\"}}"));
        assert_eq!(count(), 0, "{reason}");
        (0..10).for_each(|_| drop(socket.send_to(&datagram, ("127.0.0.1", peer))));
        eventually(reason, || (count() == 10).then_some(()));
    }
    assert_eq!(member.ask(&dkv, "get before"), "before\n1\n");
}

#[test]
fn flags_that_contradict_each_other_are_refused() {
    let dkv = Program::current("joining-flags");
    for (flags, text) in [
        ("--bootstrap-expect 2 --join 127.0.0.1:1,localhost:1", "2 different addresses"),
        ("--bootstrap-expect 1", "needs --join"),
        ("--bootstrap-expect 1 --join 127.0.0.1:1 --spare", "initial members of a cluster are voters"),
        ("--spare", "--spare needs --join"),
        ("--join ''", "--join is empty"),
        ("--bootstrap-expect 1 --join 0.0.0.0:1", "wildcard"),
        ("--learner", "--learner needs --join"),
        ("--join https://127.0.0.1:1", "--peer-cert-file is not set"),
        ("--join 127.0.0.1", "is not an address"),
        ("--join 127.0.0.1:1 --initial-cluster default=127.0.0.1:2", "cannot be used with"),
        ("--peer-transport quic", "needs --peer-cert-file"),
    ] {
        let output = dkv.run(&format!("serve {flags}"));
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && message.contains(text), "{flags}: {message}");
    }
}
