//! When a pod restarts, Bitnami's scripts start etcd and read its log until a line says whether it is still a member.

use crate::kit::etcd_link::dkv_as_etcd;
use crate::kit::{Member, Scratch, await_cluster, free_address};

#[test]
#[ignore = "gate"]
fn the_log_says_in_etcds_words_whether_the_member_still_belongs() {
    let scratch = Scratch::new("bitnami");
    let peers = ["a", "b", "c"].map(|name| (name, free_address()));
    let cluster = peers.each_ref().map(|(name, peer)| format!("{name}=http://{peer}")).join(",");
    let start = |position: usize| {
        let (name, peer) = &peers[position];
        let address = free_address();
        let line = format!(
            "--name {name} --initial-cluster {cluster} --listen-peer-urls http://{peer} \
             --listen-client-urls http://{address}"
        );
        Member::spawn(dkv_as_etcd(scratch.path()).args(line.split(' ')), address)
    };
    let mut members = [0, 1, 2].map(start);
    for member in &mut members {
        member.await_log("established TCP streaming connection with remote peer");
    }
    await_cluster(&members);
    members[2].process.kill();
    members[0].await_ready();
    members[0].request(&["put", "key", "value"]);
    members[0].request(&["member", "remove", "c"]);
    let (_, log) = start(2).await_exit();
    assert!(log.contains("the member has been permanently removed from the cluster"), "{log}");
    assert!(!log.contains("established TCP"), "{log}");
}
