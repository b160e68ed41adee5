//! A large response reaches the client intact, whichever member received the request. A command says what it leaves out.

use dkv::api::messages::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use tonic::transport::{Channel, Endpoint};

use crate::kit::grpc::call_kv;
use crate::kit::{Cluster, eventually, free_port, printed};

/// Enough values to exceed the usual size of a packet between members.
const KEYS: usize = 20;
const VALUE_BYTES: usize = 1 << 20;

async fn put_all(member: &Channel) {
    for number in 0..KEYS {
        let key = format!("k{number:02}").into_bytes();
        let value = vec![b'v'; VALUE_BYTES];
        let put = PutRequest { key, value, ..PutRequest::default() };
        let _: PutResponse = call_kv(member.clone(), "Put", put).await.expect("the put succeeds");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn what_a_deletion_returns_comes_through_every_member() {
    let cluster = Cluster::new("answers");
    let members = cluster.start_steady_members([&[]; 3]);
    for endpoint in members.iter().map(|member| &member.address) {
        let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).expect("the URL is valid");
        let member = endpoint.connect().await.expect("the server responds");
        put_all(&member).await;
        let key = b"k".to_vec();
        let range_end = b"l".to_vec();
        let range =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() };
        let read: RangeResponse = call_kv(member.clone(), "Range", range).await.expect("the read succeeds");
        assert_eq!(read.kvs.len(), KEYS);
        let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
        let deleted: DeleteRangeResponse =
            call_kv(member, "DeleteRange", delete).await.expect("the delete succeeds");
        assert_eq!(deleted.prev_kvs, read.kvs);
    }
}

#[test]
fn a_command_for_all_members_names_one_that_it_cannot_ask() {
    let cluster = Cluster::start("answers-left-out", 1, "");
    cluster.text(0, &format!("member add --learner b 127.0.0.1:{}", free_port()));
    for command in ["status --cluster", "defrag --cluster"] {
        let output = printed(&cluster.dkv.run(&format!("{command} {}", cluster.endpoints())));
        assert!(output.contains("it has not joined"), "{output}");
    }
}

#[test]
fn a_backup_warns_unless_its_member_has_caught_up() {
    let cluster = Cluster::steady("answers-stale-backup", 2, "");
    let is_warned = || cluster.text(1, "snapshot save backup").contains("Warning");
    eventually("a backup without a warning", || !is_warned());

    // For an election timeout, the follower still knows its leader.
    cluster.member(0).signal("-STOP");
    assert!(is_warned());
}
