//! Timers that are longer than a member's runs or a leader's terms. The simulated cluster checks that no lease ends early.

use std::time::{Duration, Instant};

use dkv::raft::NodeId;
use dkv::sim::servers::{Action, Call, Settings};

use super::Servers;
use crate::kit::{Dkv, Purpose, delay, eventually, free_port, initial_cluster};

const LEASE: u64 = 1000;

impl Servers {
    fn with_lease(members: u64) -> Servers {
        let mut servers = Servers::start(Settings::new(members));
        servers.perform(Action::Call(NodeId(1), LEASE, Call::Grant(10)));
        assert_eq!(servers.0.leases().count(), 1);
        servers
    }

    fn restart(&mut self, round: u64) {
        self.on_all(|id| Action::Crash(id, usize::MAX));
        self.on_all(|id| Action::Start(id, round << 8 | id.0));
        while self.0.leader().is_none() {
            self.pass(1);
        }
    }
}

#[test]
fn a_lease_ends_while_all_members_keep_restarting() {
    for (members, steps) in [(1, 40), (1, 8), (3, 30)] {
        let mut servers = Servers::with_lease(members);
        for round in 0..250 / steps {
            servers.pass(steps);
            servers.restart(round);
        }
        assert_eq!(servers.0.leases().count(), 0, "{members} members, runs of {steps} steps");
    }
}

#[test]
fn a_lease_that_is_renewed_late_survives_restarts() {
    let mut servers = Servers::with_lease(1);
    for round in 1..=30 {
        servers.restart(round);
        servers.pass(32);
        if round % 3 == 0 {
            servers.perform(Action::Call(NodeId(1), round, Call::Renew(LEASE)));
        }
    }
    assert_eq!(servers.0.leases().count(), 1);
}

#[test]
fn a_lease_ends_while_leadership_keeps_moving() {
    let mut servers = Servers::with_lease(2);
    for round in 0..75 {
        let [from, to] = [round, round + 1].map(|turn| NodeId(1 + turn % 2));
        servers.pass(4);
        servers.perform(Action::Call(from, round, Call::Transfer(to)));
        assert_eq!(servers.0.leader(), Some(to));
    }
    assert_eq!(servers.0.leases().count(), 0);
}

#[test]
#[ignore = "gate"]
fn a_member_that_is_killed_again_and_again_compacts_and_advances_the_lease_clock() {
    let dkv = Dkv::new("saved-timers");
    let flags = format!("{} --auto-compaction-retention 4s", initial_cluster(&[("a", free_port())]));
    let member = dkv.serve("a", &flags, &[]);
    let begun = Instant::now();
    for line in ["put key old", "put key new", "lease grant 600"] {
        dkv.request(&member, line);
    }
    drop(member);
    eventually("a compaction and a tick", || {
        let member = dkv.serve("a", &flags, &[]);
        // The length of a run is the fault: it is shorter than both timers.
        delay(Purpose::Fault, Duration::from_millis(1500));
        let read = dkv.run(&format!("get key --rev 2 --endpoints {}", member.address));
        let is_compacted = String::from_utf8_lossy(&read.stderr).contains("compacted");
        let has_ticked =
            String::from_utf8_lossy(&dkv.run("wal dump a").stdout).contains("lease clock from 0");
        assert!(begun.elapsed().as_secs() >= 4 || !(is_compacted || has_ticked), "a timer was early");
        (is_compacted && has_ticked).then_some(())
    });
}
