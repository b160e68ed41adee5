//! Runs the `etcdctl` commands that need history, watches or leases.
//!
//! Background commands use other members than foreground commands, so their results cross the cluster.

use std::time::{Duration, Instant};

use super::cluster::Cluster;
use crate::kit::programs::has;
use crate::kit::{Process, eventually, parse, run};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const NO_LEASE: &str = "etcdserver: requested lease not found";

fn start(name: &str) -> Option<Cluster> {
    has("etcdctl").then(|| Cluster::start(name))
}

impl Cluster {
    #[track_caller]
    fn succeeds(&self, arguments: &str) -> String {
        match run(&mut self.etcdctl_at(0, arguments)) {
            Ok(output) => output,
            Err(error) => panic!("etcdctl {arguments}: {error}"),
        }
    }

    #[track_caller]
    fn fails(&self, arguments: &str, message: &str) {
        let result = run(&mut self.etcdctl_at(0, arguments));
        assert!(result.as_ref().is_err_and(|error| error.contains(message)), "{arguments}: {result:?}");
    }

    #[track_caller]
    fn eventually_prints(&self, arguments: &str, is_expected: impl Fn(&str) -> bool) {
        eventually(arguments, || {
            let output = run(&mut self.etcdctl_at(0, arguments))?;
            if is_expected(&output) { Ok(()) } else { Err(output) }
        });
    }

    fn background(&self, member: usize, arguments: &str) -> Process {
        Process::start(&format!("etcdctl {arguments}"), &mut self.etcdctl_at(member, arguments))
    }

    /// Returns the revision of the put.
    fn put(&self, key: &str, value: &str) -> u64 {
        let response = parse(&self.succeeds(&format!("put {key} {value} --write-out json")));
        response["header"]["revision"].as_u64().expect("the header has a revision")
    }

    /// Returns the id of the lease.
    fn grant(&self, seconds: u64) -> String {
        let output = self.succeeds(&format!("lease grant {seconds}"));
        let id = output.split(' ').nth(1).unwrap_or_default();
        assert_eq!(output, format!("lease {id} granted with TTL({seconds}s)\n"));
        id.to_owned()
    }

    /// Waits until this many clients hold or await a lock or an election.
    fn wait_for_contenders(&self, name: &str, count: usize) {
        let arguments = format!("get {name}/ --prefix --keys-only");
        self.eventually_prints(&arguments, |keys| keys.split_whitespace().count() == count);
    }
}

/// Waits until a process has printed these lines, which are separated by `|`, and no others.
#[track_caller]
fn assert_prints(process: &mut Process, lines: &str) {
    assert_eq!(process.wait_for_lines(lines.split('|').count()).join("|"), lines);
}

#[test]
#[ignore = "gate"]
fn old_revisions_are_readable_until_compaction() {
    let Some(cluster) = start("history") else { return };
    let [red, green, blue] = ["red", "green", "blue"].map(|value| cluster.put("colour", value));
    cluster.succeeds("del colour");
    let get = |revision: u64| format!("get colour --rev {revision}");
    assert_eq!(cluster.succeeds(&get(red)), "colour\nred\n");
    assert_eq!(cluster.succeeds(&get(blue + 1)), "");
    cluster.fails(&get(blue + 2), FUTURE);

    assert_eq!(cluster.succeeds(&format!("compaction {green}")), format!("compacted revision {green}\n"));
    cluster.fails(&get(red), COMPACTED);
    assert_eq!(cluster.succeeds(&get(green)), "colour\ngreen\n");
    cluster.fails(&format!("compaction {green}"), COMPACTED);
    cluster.fails(&format!("compaction {}", blue + 2), FUTURE);

    cluster.succeeds(&format!("compaction {blue} --physical"));
    cluster.fails(&get(green), COMPACTED);
    let mut too_old = cluster.background(0, &format!("watch colour --rev {green}"));
    assert!(!too_old.wait().success() && too_old.errors().contains(COMPACTED));
    let mut oldest = cluster.background(0, &format!("watch colour --rev {blue}"));
    assert_prints(&mut oldest, "PUT|colour|blue|DELETE|colour|");
}

#[test]
#[ignore = "gate"]
fn watch_reports_past_and_new_events() {
    let Some(cluster) = start("watch") else { return };
    let first = cluster.put("jobs/1", "queued");
    let mut prefix = cluster.background(1, &format!("watch jobs/ --prefix --rev {first}"));
    let mut previous = cluster.background(2, &format!("watch jobs/1 --prev-kv --rev {}", first + 1));
    assert_prints(&mut prefix, "PUT|jobs/1|queued");
    cluster.put("jobs", "outside");
    cluster.put("jobs/1", "running");
    cluster.put("jobs/2", "queued");
    cluster.succeeds("del jobs/ --prefix");
    assert_prints(
        &mut prefix,
        "PUT|jobs/1|queued|PUT|jobs/1|running|PUT|jobs/2|queued|DELETE|jobs/1||DELETE|jobs/2|",
    );
    assert_prints(&mut previous, "PUT|jobs/1|queued|jobs/1|running|DELETE|jobs/1|running|jobs/1|");

    // A watch without a revision gives no sign that it has started, so the test writes until it reports.
    cluster.put("bell", "before");
    let current = cluster.background(0, "watch bell");
    let lines = eventually("an event", || {
        cluster.put("bell", "after");
        Some(current.lines()).filter(|lines| lines.len() >= 3).ok_or("no event".to_owned())
    });
    assert_eq!(lines[..3], ["PUT", "bell", "after"]);
}

#[test]
#[ignore = "gate"]
fn a_lease_is_granted_inspected_and_revoked() {
    let Some(cluster) = start("lease") else { return };
    let id = cluster.grant(600);
    cluster.succeeds(&format!("put service up --lease {id}"));
    assert_eq!(cluster.succeeds("lease list"), format!("found 1 leases\n{id}\n"));
    let output = cluster.succeeds(&format!("lease timetolive {id} --keys"));
    let remaining = output
        .strip_prefix(&format!("lease {id} granted with TTL(600s), remaining("))
        .and_then(|rest| rest.strip_suffix("s), attached keys([service])\n")?.parse().ok());
    assert!(matches!(remaining, Some(300..=600)), "{output}");
    let renewed = cluster.succeeds(&format!("lease keep-alive {id} --once"));
    assert_eq!(renewed, format!("lease {id} keepalived with TTL(600)\n"));

    assert_eq!(cluster.succeeds(&format!("lease revoke {id}")), format!("lease {id} revoked\n"));
    assert_eq!(cluster.succeeds("get service"), "");
    assert_eq!(cluster.succeeds("lease list"), "found 0 leases\n");
    assert_eq!(cluster.succeeds(&format!("lease timetolive {id}")), format!("lease {id} already expired\n"));
    cluster.fails(&format!("lease revoke {id}"), NO_LEASE);
    cluster.fails(&format!("put service up --lease {id}"), NO_LEASE);
}

#[test]
#[ignore = "gate"]
fn a_lease_expires_unless_it_is_kept_alive() {
    let Some(cluster) = start("expiry") else { return };
    let kept = cluster.grant(10);
    let mut keep_alive = cluster.background(1, &format!("lease keep-alive {kept}"));
    cluster.succeeds(&format!("put kept alive --lease {kept}"));
    // This lease is granted later and lasts longer, so only keep-alives let the first one outlive it.
    let before_grant = Instant::now();
    let abandoned = cluster.grant(11);
    cluster.succeeds(&format!("put abandoned alive --lease {abandoned}"));
    cluster.eventually_prints("get abandoned", str::is_empty);
    assert!(before_grant.elapsed() >= Duration::from_secs(11), "the lease expired early");
    assert_eq!(cluster.succeeds("get kept"), "kept\nalive\n");
    assert_eq!(keep_alive.wait_for_lines(1)[0], format!("lease {kept} keepalived with TTL(10)"));

    cluster.succeeds(&format!("lease revoke {kept}"));
    keep_alive.wait();
    assert_eq!(keep_alive.lines().last(), Some(&format!("lease {kept} expired or revoked.")));
}

#[test]
#[ignore = "gate"]
fn a_lock_passes_to_its_waiters_in_order() {
    let Some(cluster) = start("lock") else { return };
    let mut holder = cluster.background(1, "lock door --ttl 600");
    assert!(holder.wait_for_lines(1)[0].starts_with("door/"));
    let mut second = cluster.background(2, "lock door");
    cluster.wait_for_contenders("door", 2);
    let mut third = cluster.background(0, "lock door --ttl 600 echo entered");
    cluster.wait_for_contenders("door", 3);
    assert!(second.lines().is_empty() && third.lines().is_empty(), "the lock has two holders");

    holder.interrupt();
    assert!(second.wait_for_lines(1)[0].starts_with("door/"));
    assert!(third.lines().is_empty(), "the lock has two holders");
    // A holder that crashes loses the lock when its lease expires.
    second.kill();
    assert!(third.wait().success());
    assert_eq!(third.lines(), ["entered"]);
    assert_eq!(cluster.succeeds("get door/ --prefix"), "");
}

#[test]
#[ignore = "gate"]
fn an_election_has_one_leader_at_a_time() {
    let Some(cluster) = start("elect") else { return };
    let mut first = cluster.background(1, "elect chair first");
    let mut leaders = first.wait_for_lines(2);
    assert_eq!(leaders[1], "first");
    let mut observer = cluster.background(0, "elect chair --listen");
    assert_eq!(observer.wait_for_lines(2), leaders);
    let mut second = cluster.background(2, "elect chair second");
    cluster.wait_for_contenders("chair", 2);
    assert!(second.lines().is_empty(), "the election has two leaders");

    first.interrupt();
    leaders.extend(second.wait_for_lines(2));
    assert_eq!(leaders[3], "second");
    assert_eq!(observer.wait_for_lines(4), leaders);
}

#[test]
#[ignore = "gate"]
fn make_mirror_copies_a_prefix_and_follows_it() {
    let Some(source) = start("mirror-source") else { return };
    let mirror = Cluster::start("mirror");
    for key in ["private", "shared/1", "shared/2"] {
        source.put(key, "old");
    }
    let mut make_mirror = source.etcdctl_at(0, "make-mirror --prefix shared/ --dest-prefix copy/");
    for (flag, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")] {
        make_mirror.arg(format!("--dest-{flag}")).arg(mirror.directory().join("certs").join(file));
    }
    let _make_mirror = Process::start("etcdctl make-mirror", make_mirror.arg(mirror.endpoint(0)));
    mirror.eventually_prints("get a --from-key", |keys| keys == "copy/1\nold\ncopy/2\nold\n");

    source.succeeds("del shared/1");
    for key in ["private", "shared/2", "shared/3"] {
        source.put(key, "new");
    }
    mirror.eventually_prints("get a --from-key", |keys| keys == "copy/2\nnew\ncopy/3\nnew\n");
}
