//! One cluster over regions, and lease reads, on real processes.

use dkv::host::critical_regions;
use serde_json::Value;

use crate::kit::peers::{Peer, seeds, spawn};
use crate::kit::{Dkv, Fault, await_cluster, despite, eventually, free_port};

/// Starts the member `name`. Its name begins with that of its region.
fn start(dkv: &Dkv, name: &'static str, peer: u16, flags: &str) -> Peer {
    spawn(dkv, name, peer, &format!("--name {name} --region {} {flags}", &name[..2]))
}

/// Bootstraps a cluster. Returns its members, and the flags that restart one.
fn cluster(dkv: &Dkv, names: &[&'static str], flags: &str) -> (Vec<Peer>, String) {
    let ports: Vec<u16> = names.iter().map(|_| free_port()).collect();
    let flags = format!("--bootstrap-expect {} {} {flags}", names.len(), seeds(&ports));
    let members: Vec<_> =
        names.iter().zip(ports).map(|(name, port)| start(dkv, name, port, &flags)).collect();
    await_cluster(members.iter().map(|member| &**member));
    for member in &members {
        member.ask(dkv, "put key first");
    }
    (members, flags)
}

fn await_leader_in<'a>(members: &'a [Peer], region: &str) -> &'a Peer {
    let leads =
        |member: &&Peer| member.name.starts_with(region) && member.metric("etcd_server_is_leader") == 1;
    eventually(&format!("the leader is in {region}"), || members.iter().find(leads))
}

#[test]
fn a_region_is_critical_if_it_has_half_of_the_voters() {
    for (voters, critical) in
        [("aabbc", ""), ("abc", ""), ("aab", "a"), ("aabb", "ab"), ("aabc", "a"), ("a??", "")]
    {
        let regions = voters.chars().map(|region| (region != '?').then_some(region));
        assert_eq!(String::from_iter(critical_regions(regions)), critical, "{voters}");
    }
}

#[test]
#[ignore = "gate"]
fn five_voters_in_three_regions_survive_the_loss_of_each_region_with_its_leader() {
    let dkv = Dkv::new("regions-loss");
    let (mut members, flags) = cluster(&dkv, &["eu1", "eu2", "us1", "us2", "ap1"], "");
    members[0].ask(&dkv, "config set read-lease 400ms");
    for region in ["eu", "us", "ap"] {
        // The leadership returns to the region that has restarted.
        despite(Fault::Transfer, || {
            dkv.try_request(&members[0], &format!("config set leader-region {region}"))
        });
        await_leader_in(&members, region).ask(&dkv, "get key");
        let killed = members.extract_if(.., |member| member.name.starts_with(region));
        let lost: Vec<_> = killed.map(|member| (member.name, member.peer_port)).collect();
        despite(Fault::Kill, || dkv.try_request(&members[0], &format!("put key {region}")));
        let check = |member: &Peer| assert_eq!(member.ask(&dkv, "get key"), format!("key\n{region}\n"));
        members.iter().for_each(check);
        members.extend(lost.into_iter().map(|(name, peer)| start(&dkv, name, peer, &flags)).inspect(check));
    }
}

#[test]
fn a_distant_learner_serves_local_reads_without_the_voters() {
    let dkv = Dkv::new("regions-learner");
    let (voters, _) = cluster(&dkv, &["eu1"], "");
    voters[0].ask(&dkv, "config set open-join on");
    let learner = start(&dkv, "ap1", free_port(), &format!("{} --learner", seeds(&[voters[0].peer_port])));
    let written: Value =
        serde_json::from_str(&voters[0].ask(&dkv, "put key second --json")).expect("the text is JSON");
    let read = format!("get key --at-least {}", written["revision"]);
    assert_eq!(learner.ask(&dkv, &read), "key\nsecond\n");
    drop(voters);
    assert_eq!(learner.ask(&dkv, &read), "key\nsecond\n");
}

#[test]
fn a_spare_of_the_same_region_replaces_a_dead_voter() {
    let dkv = Dkv::new("regions-spares");
    let (mut members, _) = cluster(&dkv, &["eu1", "us1", "ap1"], "");
    members[0].ask(&dkv, "config set open-join on");
    // The spare in a fourth region has the lower id, and would keep the placement too.
    let _spares = ["sa1", "ap2"].map(|name| {
        let spare = start(&dkv, name, free_port(), &format!("{} --spare", seeds(&[members[0].peer_port])));
        let has_region = |member: &Value| member["name"] == name && member["region"] == name[..2];
        eventually("the spare announces itself", || spare.members(&dkv).into_iter().find(has_region));
        spare
    });
    members.pop();
    members[0].await_ready();
    members[0].ask(&dkv, "config set dead-after 2s");
    members[0].ask(&dkv, "config set auto-replace on");
    members[0].await_members(&dkv, "spare alive, voter alive, voter alive, voter alive");
    let unused = members[0].members(&dkv).into_iter().find(|member| member["spare"] == true);
    assert_eq!(unused.expect("one spare is left")["name"], "sa1");
}

#[test]
fn the_leader_reads_from_its_lease_only_while_the_setting_is_on() {
    let dkv = Dkv::new("regions-lease");
    let (members, _) = cluster(&dkv, &["eu1", "us1", "ap1"], "");
    let counts = || {
        ["dkv_lease_reads_total", "dkv_quorum_reads_total"]
            .map(|name| members.iter().map(|member| member.metric(name)).sum::<u64>())
    };
    // Reads a new value at each member. Returns how many reads a lease has served, and how many a quorum.
    let mut value = 0;
    let mut read_everywhere = || {
        value += 1;
        members[value % 3].ask(&dkv, &format!("put key {value}"));
        let before = counts();
        for member in &members {
            assert_eq!(member.ask(&dkv, "get key"), format!("key\n{value}\n"));
        }
        let after = counts();
        (after[0] - before[0], after[1] - before[1])
    };
    assert_eq!(read_everywhere().0, 0);
    members[0].ask(&dkv, "config set read-lease 2s");
    eventually("only the leader uses the lease", || read_everywhere() == (1, 2));
    members[0].ask(&dkv, "config set read-lease off");
    assert_eq!(read_everywhere().0, 0);
}

#[test]
fn settings_that_are_invalid_or_without_effect_are_explained() {
    let plain = [
        ("read-lease 49ms", false, "from 50ms to 5s"),
        ("read-lease 6s", false, "from 50ms to 5s"),
        ("read-lease 5s", true, "failover is slower"),
        ("read-lease 50ms", true, "is now 50ms"),
        ("leader-region EU", false, "from a-z, 0-9"),
        ("leader-region us", true, "no voter is in region us"),
        ("leader-region none", true, "is now none"),
    ];
    let sharded =
        [("read-lease 500ms", false, "sharded cluster"), ("leader-region eu", false, "sharded cluster")];
    for (flags, cases) in [("", &plain[..]), ("--shards 1", &sharded[..])] {
        let dkv = Dkv::new(&format!("regions-settings-{}", flags.len()));
        let (members, _) = cluster(&dkv, &["eu1"], flags);
        members[0].ask(&dkv, "config set read-lease off");
        for (setting, is_accepted, text) in cases {
            let output =
                dkv.run(&format!("config set {setting} --endpoints 127.0.0.1:{}", members[0].port()));
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert!(
                output.status.success() == *is_accepted && printed.contains(text),
                "{setting}: {printed}"
            );
        }
    }
}
