//! `--join`, `--bootstrap-expect`, gossip and automatic replacement, on real processes.

use std::net::UdpSocket;

use crate::kit::peers::{Peer, QUIC, SHORT_TIMEOUTS, seeds, spawn, three_ports, trio};
use crate::kit::{Dkv, Fault, Guard, despite, eventually, free_port};

/// Three processes that bootstrap a cluster, each with the seeds in another order.
fn bootstrap(dkv: &Dkv, flags: &str) -> [Peer; 3] {
    let mut ports = [(); 3].map(|()| free_port());
    let processes = ["a", "b", "c"].map(|name| {
        ports.rotate_left(1);
        spawn(dkv, name, ports[0], &format!("--bootstrap-expect 3 {} {flags}", seeds(&ports)))
    });
    processes[0].await_members(dkv, "voter alive, voter alive, voter alive");
    processes
}

#[test]
fn seeds_bootstrap_a_cluster_that_others_join_once_that_is_allowed() {
    let dkv = Dkv::new("joining-seeds");
    let [a, b, c] = bootstrap(&dkv, "");
    a.ask(&dkv, "put kept 1");
    let join =
        |name, flags: &str| spawn(&dkv, name, free_port(), &format!("{} {flags}", seeds(&[b.peer_port])));
    join("d", "").await_failure(&dkv, "dkv config set open-join on");
    a.ask(&dkv, "config set open-join on");
    let others = [join("d", ""), join("e", "--learner --name e"), join("f", "--spare")];
    a.await_members(&dkv, "learner alive, spare alive, voter alive, voter alive, voter alive, voter alive");
    assert_eq!(others[2].ask(&dkv, "get kept"), "kept\n1\n");
    join("g", "--name e").await_failure(&dkv, "already has a member named");

    // A seed that has lost its directory is neither an initial member again nor a second cluster.
    let peer = c.peer_port;
    let flags = format!("--bootstrap-expect 3 {}", seeds(&[a.peer_port, b.peer_port, c.peer_port]));
    drop(c);
    spawn(&dkv, "lost", peer, &flags).await_failure(&dkv, "has run at that address");
    join("another", "").await_log(&dkv, "one more voter would put the quorum at risk");
    assert_eq!(spawn(&dkv, "c", peer, &flags).ask(&dkv, "get kept"), "kept\n1\n");
}

#[test]
#[ignore = "gate"]
fn a_bootstrap_waits_for_all_seeds_and_survives_a_restart() {
    let dkv = Dkv::new("joining-waits");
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
#[ignore = "gate"]
fn members_find_each_other_after_all_have_moved() {
    let dkv = Dkv::new("joining-moved");
    let old = bootstrap(&dkv, "--shards 2");
    old[0].ask(&dkv, "put kept 1");
    drop(old);
    // The second and the third learn each other's addresses only from gossip, or from the log.
    let ports = [(); 3].map(|()| free_port());
    let new = [0, 1, 2].map(|at| spawn(&dkv, ["a", "b", "c"][at], ports[at], &seeds(&ports[..1])));
    new[2].await_members(&dkv, "voter alive, voter alive, voter alive");
    assert_eq!(new[1].ask(&dkv, "get kept"), "kept\n1\n");
    let lists = |port: &u16| new[0].ask(&dkv, "member list").contains(&format!(":{port}"));
    eventually("the member list has the new addresses", || ports.iter().all(lists));
}

#[test]
#[ignore = "gate"]
fn a_joiner_keeps_its_ports_and_can_correct_its_address() {
    let dkv = Dkv::new("joining-ports");
    let peer = free_port();
    let seed = spawn(&dkv, "a", peer, &format!("--bootstrap-expect 1 {}", seeds(&[peer])));
    seed.ask(&dkv, "config set open-join on");
    let flags = format!("{} --learner", seeds(&[peer]));
    let unreachable = format!("{flags} --initial-advertise-peer-urls 127.0.0.1:{}", free_port());
    let joiner = spawn(&dkv, "b", free_port(), &unreachable);
    eventually("the joiner", || dkv.try_request(&joiner, "status"));
    drop(joiner);
    let run = || {
        let mut command =
            dkv.command(&format!("serve --until-input-ends --data-dir b {SHORT_TIMEOUTS} {flags}"));
        let (process, line) =
            Guard::spawn_until(&mut command, " serves clients on ").expect("the program starts");
        (process, line.split(", pid").next().map(str::to_owned))
    };
    let (process, first) = run();
    eventually("the seed lists the new member", || seed.ask(&dkv, "member list").contains("member-2"));
    drop(process);
    assert_eq!(run().1, first);
}

#[test]
#[ignore = "gate"]
fn a_spare_takes_the_vote_and_the_replicas_of_a_dead_member() {
    let dkv = Dkv::new("joining-sharded");
    dkv.succeed("cert all=127.0.0.1");
    let [a, b, c] = bootstrap(&dkv, &format!("--shards 2 {QUIC}"));
    let flags = format!("{} {QUIC}", seeds(&[a.peer_port]));
    let spare = spawn(&dkv, "spare", free_port(), &format!("{flags} --spare"));
    let learner = spawn(&dkv, "learner", free_port(), &format!("{flags} --learner"));
    a.await_members(&dkv, "learner alive, spare alive, voter alive, voter alive, voter alive");
    (0..8).for_each(|key| drop(a.ask(&dkv, &format!("put key{key} value"))));
    let peer = c.peer_port;
    drop((c, learner));
    a.await_members(&dkv, "learner dead, spare alive, voter alive, voter alive, voter dead");
    a.await_ready();
    a.ask(&dkv, "config set dead-after 2s");
    a.ask(&dkv, "config set auto-replace on");
    a.await_members(&dkv, "voter alive, voter alive, voter alive");
    spawn(&dkv, "c", peer, &flags).await_failure(&dkv, "was removed from the cluster");
    // Every group now has a quorum without a second of its initial members.
    drop(b);
    spare.await_ready();
    assert_eq!(spare.ask(&dkv, "get key --prefix").matches("value").count(), 8);
}

#[test]
#[ignore = "gate"]
fn only_a_lost_member_of_the_same_cluster_is_replaced() {
    let dkv = Dkv::new("joining-replace");
    let ports = three_ports();
    let [a, b, c] = trio(&dkv, ports, |_| "--shards 2".to_owned());
    (0..8).for_each(|key| drop(a.ask(&dkv, &format!("put key{key} value"))));
    let replace = |directory, port, flags| {
        spawn(&dkv, directory, port, &format!("--replace {} {flags}", seeds(&ports[..2])))
    };
    let ids = || Vec::from_iter(a.members(&dkv).iter().map(|member| member["id"].to_string()));
    let before = ids();
    a.ask(&dkv, "config set open-join on");
    replace("twin", free_port(), "--name c").await_failure(&dkv, "still runs");
    a.ask(&dkv, "config set open-join off");
    drop(c);
    a.await_ready();
    replace("elsewhere", free_port(), "--name c").await_failure(&dkv, "open-join");
    replace("misnamed", ports[2], "--name b").await_failure(&dkv, "has run at that address");
    replace("foreign", ports[2], "--name c --initial-cluster-token other")
        .await_failure(&dkv, "another token");
    assert_eq!(ids(), before);

    let successor = replace("successor", ports[2], "--name c");
    successor.await_members(&dkv, "voter alive, voter alive, voter alive");
    let after = ids();
    assert_ne!(after, before);
    // A restart with the flag replaces nothing. One in the middle of the join does not make the member ready.
    eventually("the first replica", || {
        dkv.path("successor/groups").read_dir().is_ok_and(|it| it.count() > 0)
    });
    drop(successor);
    let successor = replace("successor", ports[2], "--name c");
    despite(Fault::Restart, || dkv.try_request(&successor, "put other 1"));
    a.await_ready();
    assert_eq!(ids(), after);
    eventually("the successor is ready", || successor.get("/readyz").status == 200);
    drop(b);
    successor.await_ready();
    assert_eq!(successor.ask(&dkv, "get key --prefix").matches("value").count(), 8);
}

#[test]
fn datagrams_that_are_not_a_peers_are_dropped_and_counted() {
    let dkv = Dkv::new("joining-datagrams");
    dkv.succeed("cert all=127.0.0.1");
    let peer = free_port();
    // A seed would connect to itself. If that connection timed out during a slow start, its reset would count as stray.
    let member = spawn(&dkv, "a", peer, &format!("--initial-cluster default=127.0.0.1:{peer} {QUIC}"));
    member.ask(&dkv, "put before 1");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("there is a free port");
    for (reason, datagram) in
        [("stray", vec![0x41; 100]), ("oversized", vec![0x41; 9000]), ("foreign", vec![0; 40])]
    {
        let count = || member.metric(&format!("dkv_quic_dropped_datagrams_total{{reason=\"{reason}\"}}"));
        assert_eq!(count(), 0, "{reason}");
        (0..10).for_each(|_| drop(socket.send_to(&datagram, ("127.0.0.1", peer))));
        eventually(reason, || count() == 10);
    }
    assert_eq!(member.ask(&dkv, "get before"), "before\n1\n");
}

#[test]
fn flags_that_contradict_each_other_are_refused() {
    let dkv = Dkv::new("joining-flags");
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
