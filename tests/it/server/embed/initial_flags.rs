//! A restart needs no `--initial-*` flag, and stale ones change no address.

use std::fs;
use std::net::TcpListener;

use crate::kit::backups::{backed_up, names};
use crate::kit::etcd_link::dkv_as_etcd;
use crate::kit::{Member, SELDOM, Scratch, free_address, free_port, poll, succeed_in};

/// Starts a member under the name `etcd`. Its name is that of its directory, unless `flags` has another.
fn start(scratch: &Scratch, name: &str, flags: &str) -> Member {
    let clients = free_address();
    let line = format!(
        "--name={name} --data-dir={name} --listen-client-urls={clients} --heartbeat-interval=50 \
         --election-timeout=500 {flags}"
    );
    Member::launch(dkv_as_etcd(scratch.path()).args(line.split_whitespace()), clients)
}

/// Waits until the member has announced this start, and checks the name and the peer address that it has then.
#[track_caller]
fn assert_listed(member: &Member, name: &str, peers: &str) {
    let own_line = || {
        let list = member.prints(&["member", "list"]);
        list.lines().find(|line| line.contains(&member.address) && line.contains(name)).map(str::to_owned)
    };
    member.put("written", "again");
    poll(SELDOM, "the announcement", || own_line().is_some());
    assert!(own_line().is_some_and(|line| line.contains(peers)), "{:?} lacks {peers}", own_line());
}

#[test]
fn a_founder_and_a_joined_member_keep_their_addresses() {
    let scratch = Scratch::new("initial-flags");
    let [one, two, stale] = [(); 3].map(|()| free_address());
    let founder = start(&scratch, "one", &format!("--initial-cluster=one={one}"));
    founder.request(&["member", "add", "two", &two]);
    let joining = format!("--initial-cluster=one={one},two={two} --initial-cluster-state=existing");
    assert_listed(&start(&scratch, "two", &joining), "two", &two);
    drop(founder);
    let restart = |flags: &str| {
        let all = [("one", &one), ("two", &two)];
        let members = all.map(|(name, peers)| start(&scratch, name, &flags.replace("OWN", peers)));
        for (member, (name, peers)) in members.iter().zip(all) {
            assert_listed(member, name, peers);
        }
    };
    restart("--initial-cluster-state=existing");
    restart(&format!("--initial-cluster=gone={stale},lost={stale} --initial-cluster-token=other"));
    restart(&format!(
        "--listen-peer-urls=OWN --initial-advertise-peer-urls={stale} --initial-cluster=one={one}"
    ));
    // The directories of earlier releases have the addresses only in their logs.
    for name in ["one", "two"] {
        fs::remove_file(scratch.join(name).join("dkv-peers")).expect("the file exists");
    }
    restart("");
}

#[test]
fn restored_members_find_each_other_without_flags() {
    let scratch = backed_up("restored-flags");
    let [one, two] = [(); 2].map(|()| free_address());
    let restore =
        format!("snapshot restore backup --initial-cluster-token=new --initial-cluster=one={one},two={two}");
    let members = [("one", ""), ("two", "--initial-cluster-state=existing")].map(|(name, flags)| {
        succeed_in(scratch.path(), &format!("{restore} --name={name} --data-dir={name}"));
        start(&scratch, name, flags)
    });
    assert_listed(&members[0], "one", &one);
    assert_listed(&members[1], "two", &two);
}

/// RKE2 draws a new name for each reset, and then restarts without the flag.
#[test]
fn a_cluster_is_reset_repeatedly_under_new_names() {
    let scratch = Scratch::new("cluster-reset");
    let peers = free_address();
    let mut member = start(&scratch, "db", &format!("--initial-cluster=db={peers}"));
    member.put("key", "kept");
    for (name, has_others) in [("first", true), ("second", true), ("third", false)] {
        let other = free_address();
        if has_others {
            member.request(&["member", "add", "other", &other]);
        }
        drop(member);
        let flags = format!("--name={name} --initial-cluster={name}={peers}");
        assert_listed(&start(&scratch, "db", &format!("{flags} --force-new-cluster")), name, &peers);
        member = start(&scratch, "db", &format!("--name={name}"));
        assert_listed(&member, name, &peers);
        assert!(!member.prints(&["member", "list"]).contains(&other));
        assert_eq!(member.prints(&["get", "key"]), "key\nkept\n");
    }
    assert!(scratch.join("db/before-recovery-1/member").exists());
}

/// Talos passes the flags again only if the directory is empty.
#[test]
fn a_refused_join_leaves_the_directory_empty() {
    let scratch = Scratch::new("refused-join");
    let [one, two] = [(); 2].map(|()| free_address());
    let _founder = start(&scratch, "one", &format!("--initial-cluster=one={one}"));
    let cluster = format!("--initial-cluster=one={one},two={two}");
    let flags = ["--name=two", &cluster, "--initial-cluster-state=existing"];
    let exit = Member::try_start(&scratch.join("two"), free_port(), &flags).err().expect("it was not added");
    assert!(format!("{exit:?}").contains("member add"), "{exit:?}");
    assert_eq!(names(&scratch.join("two")), [].into());
}

#[test]
fn a_start_without_flags_after_an_interrupted_join_bootstraps_no_cluster() {
    let scratch = Scratch::new("interrupted-join");
    let [one, two, clients] = [(); 3].map(|()| free_address());
    let command = |flags: &str| {
        let line = format!(
            "--name=two --data-dir=two --listen-client-urls={clients} --listen-peer-urls={two} {flags}"
        );
        let mut command = dkv_as_etcd(scratch.path());
        command.args(line.split_whitespace());
        command
    };
    let joins = format!("--initial-cluster=one={one},two={two} --initial-cluster-state=existing");
    // A member that never answers keeps the join under way.
    let silent = TcpListener::bind(&one).expect("the port is free");
    let joining = Member::spawn(&mut command(&joins), &clients);
    poll(SELDOM, "the mark of the join", || scratch.join("two/.joining").exists());
    drop(joining);
    drop(silent);
    let exit = Member::try_launch(&mut command(""), &clients).err().expect("the start is refused");
    assert!(format!("{exit:?}").contains("began to join a cluster"), "{exit:?}");

    let founder = start(&scratch, "one", &format!("--initial-cluster=one={one}"));
    founder.request(&["member", "add", "two", &two]);
    Member::launch(&mut command(&joins), &clients).put("joined", "at last");
    assert!(!scratch.join("two/.joining").exists());
}

#[test]
fn a_log_without_its_member_file_meets_no_other_member() {
    let scratch = Scratch::new("unknown-log");
    let directory = scratch.join("data");
    Member::alone(&directory, &[]).put("of", "another cluster");
    fs::remove_file(directory.join("member")).expect("the file exists");
    let [one, two] = [(); 2].map(|()| free_address());
    for flag in [format!("--join={two}"), format!("--initial-cluster=default={one},two={two}")] {
        let exit = Member::try_start(&directory, free_port(), &[&flag]).err().expect("the start is refused");
        assert!(format!("{exit:?}").contains("the log may belong to another cluster"), "{exit:?}");
        assert!(!directory.join("member").exists());
    }
    assert!(Member::alone(&directory, &[]).prints(&["get", "of"]).contains("another cluster"));
}

#[test]
fn the_usual_ways_to_wipe_etcd_leave_no_data_in_service() {
    let scratch = Scratch::new("wipes");
    let flags =
        format!("--initial-advertise-peer-urls=http://{} --initial-cluster-token=mine", free_address());
    start(&scratch, "db", &flags).put("key", "old");
    let hidden = Vec::from_iter(names(&scratch.join("db")).into_iter().filter(|name| name.starts_with('.')));
    assert!(hidden.is_empty(), "`rm -r *` would leave {hidden:?}");

    fs::remove_file(scratch.join("db/member")).expect("the file exists");
    let clients = free_address();
    let line = format!("--name=db --data-dir=db --listen-client-urls={clients} {flags}");
    let started = Member::try_launch(dkv_as_etcd(scratch.path()).args(line.split(' ')), clients);
    let (_, log) = started.err().expect("the member does not start");
    assert!(log.contains("empty the whole directory"), "{log}");
}
