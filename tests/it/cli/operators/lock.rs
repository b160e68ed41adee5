//! `dkv lock`.

use std::path::Path;

use super::Node;
use crate::kit::{Process, Scratch, eventually};

fn under_lock(node: &Node, flags: &str, script: &str) -> Process {
    Process::start("lock", node.command(&format!("lock job {flags} -- sh -c")).arg(script))
}

#[test]
fn a_lock_excludes_others_until_its_holder_ends() {
    let scratch = Scratch::new("lock-command");
    let mut node = Node::start(scratch.path(), "data", "", &[]);
    let mut holder = Process::start("holder", &mut node.command("lock job --ttl 60"));
    assert!(holder.wait_for_lines(1)[0].starts_with("job/"));
    node.refuses("lock job --wait 100ms true", "not acquired");
    let [mut waiter, mut impatient] =
        [(); 2].map(|()| under_lock(&node, "--ttl 60", "echo $ETCD_LOCK_KEY; exit 7"));
    eventually("two waiters", || node.dkv("get job/ --prefix --count-only") == "3\n");
    impatient.interrupt();
    assert_eq!(impatient.wait().code(), Some(130));

    node.restart();
    assert!(waiter.lines().is_empty());
    holder.interrupt();
    assert_eq!([holder.wait().code(), waiter.wait().code()], [Some(0), Some(7)]);
    assert!(waiter.lines()[0].starts_with("job/"));

    let mut signalled = under_lock(&node, "", "echo; exec sleep 60");
    signalled.wait_for_lines(1);
    signalled.interrupt();
    assert_eq!(signalled.wait().code(), Some(130));
    node.refuses("lock job ./missing", "cannot run ./missing");
    assert_eq!(node.dkv("lease list"), "");
}

#[test]
fn a_lost_lock_stops_every_process_of_its_command() {
    let scratch = Scratch::new("lock-lost");
    let mut node = Node::start(scratch.path(), "data", "", &[]);
    for is_outage in [false, true] {
        // The first `sleep` is an orphan, and all ignore SIGTERM.
        let mut holder =
            under_lock(&node, "--ttl 4", "trap '' TERM; (sleep 60 & echo $!); echo $$; sleep 60");
        let processes = holder.wait_for_lines(2);
        if is_outage {
            node.process.kill();
        } else {
            node.dkv("del job/ --prefix");
        }
        assert_eq!(holder.wait().code(), Some(1));
        assert!(holder.errors().contains("lost the lock job"));
        assert!(processes.iter().all(|id| !Path::new("/proc").join(id).exists()));
    }
}
