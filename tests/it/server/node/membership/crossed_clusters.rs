//! Two clusters with the same names and token neither stop each other nor mix when their addresses cross.

use std::io::{Read, Write};
use std::net::TcpListener;

use crate::kit::{Cluster, Member, move_leader};

fn start_all(cluster: &Cluster, value: &str) -> [Member; 3] {
    let members = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    members.iter().for_each(|member| member.put("owner", value));
    members
}

#[test]
#[ignore = "gate"]
fn a_recycled_address_stops_no_member_of_either_cluster() {
    let first = Cluster::new("crossed-first");
    let mut second = Cluster::new("crossed-second");
    let [mut a, b, c] = start_all(&first, "first");
    let [_other_a, _other_b, other_c] = start_all(&second, "second");
    move_leader("a", &[a.port(), b.port(), c.port()]);
    c.stop();
    other_c.stop();
    second.ports[2].peer = first.ports[2].peer;
    let other_c = second.start_member(2, &[0, 1, 2]);
    a.await_log("a member of another cluster is there");
    // A starting member also contacts the member of the other cluster.
    b.stop();
    let b = first.start_member(1, &[0, 1, 2]);
    for (member, owner) in [(&a, "first"), (&b, "first"), (&other_c, "second")] {
        member.await_ready();
        assert_eq!(member.request(&["get", "owner"]), format!("owner\n{owner}\n"));
    }
}

/// Release 0.1.0 does not recognize a member of another cluster. It answers "refused" (2) or "removed" (3).
#[test]
fn refusals_of_an_older_stranger_stop_no_member_that_has_a_quorum() {
    let cluster = Cluster::new("old-stranger");
    let [a, b, c] = start_all(&cluster, "before");
    c.stop();
    let listener = TcpListener::bind(("127.0.0.1", cluster.ports[2].peer)).expect("the port is free again");
    for (kind, stream) in [2, 3].repeat(4).into_iter().zip(listener.incoming()) {
        let mut stream = stream.expect("a member connects");
        assert!(stream.read(&mut [0; 4096]).expect("the member sends a handshake") > 0);
        stream.write_all(&[kind, 0, 0, 0, 0]).expect("the member waits for the verdict");
    }
    a.put("owner", "after");
    b.put("owner", "after");
}
