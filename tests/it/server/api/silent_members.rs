//! Alarms and the status page reach a member whose client port is closed to its peers, and `dkv member list` marks
//! members that do not answer.

use dkv::api::messages::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use serde_json::Value;
use tonic::Status;

use crate::kit::{Cluster, Member, dkv, eventually, eventually_async, move_leader, succeed};

async fn alarms(member: &Member) -> Result<Vec<AlarmMember>, Status> {
    let response = member.call("/etcdserverpb.Maintenance/Alarm", AlarmRequest::default()).await;
    response.map(|response: AlarmResponse| response.alarms)
}

#[tokio::test]
async fn alarms_and_the_page_do_not_depend_on_the_client_port() {
    let cluster = Cluster::new("silent-alarms");
    let certificates = cluster.dkv.path("certificates").display().to_string();
    succeed(&mut dkv(&["cert", "--directory", &certificates, "c=127.0.0.1"]));
    let [a, _b] = [0, 1].map(|member| cluster.start_member(member, &[0, 1, 2]));
    // The others have no certificate, so they cannot use this member's client port.
    let cert = format!("--cert-file={certificates}/c.crt");
    let key = format!("--key-file={certificates}/c.key");
    a.put("large", &"v".repeat(110_000));
    let c = cluster
        .try_start_member(2, &[0, 1, 2], &[&cert, &key, "--quota-backend-bytes=100000"])
        .expect("the member starts");
    let full = [AlarmMember { member_id: 3, alarm: AlarmType::Nospace.into() }];
    eventually_async("the alarm", async || match alarms(&a).await {
        Ok(alarms) if alarms == full => Ok(()),
        outcome => Err(format!("{outcome:?}")),
    })
    .await;

    let mut events = a.get("/events").lines().filter(|line| line.starts_with(r#"data: {"name":"c""#));
    let event = events.next().expect("every member has an event");
    assert!(event.contains(r#""is_store_full":true"#), "{event}");

    drop(c);
    assert_eq!(alarms(&a).await.expect("as in etcd, a member that is down does not fail the call"), []);
}

#[tokio::test]
async fn the_alarm_list_leaves_out_a_peer_that_is_paused_or_replaced_by_another_server() {
    let cluster = Cluster::new("absent-alarms");
    let [mut a, mut b] = [0, 1].map(|member| cluster.start_member(member, &[0, 1, 2]));
    // Its client URL leads to another member, as an address does that was given to another machine.
    let url = format!("--advertise-client-urls=http://{}", a.address);
    let c = cluster.try_start_member(2, &[0, 1, 2], &[&url]).expect("the member starts");
    for member in [&a, &b] {
        eventually("the URL is known", || {
            member.run(&["member", "list", "--json"]).1.matches(&a.address).count() == 2
        });
    }

    c.signal("-STOP");
    assert_eq!(alarms(&a).await.expect("a paused peer does not fail the call"), []);
    a.await_log("leaves out member c (3), which is not responding");
    drop(c);
    assert_eq!(alarms(&b).await.expect("a wrong server does not fail the call"), []);
    b.await_log("leaves out member c (3)");
}

#[test]
fn the_member_list_marks_members_that_do_not_answer() {
    let cluster = Cluster::new("silent-list");
    let [a, b, c] = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    let lists = |expected: [bool; 3]| {
        (0..20).any(|_| {
            let list: Value =
                serde_json::from_str(&a.prints(&["member", "list", "--json"])).expect("the text is JSON");
            (0..3).all(|member| list["members"][member]["answers"] == expected[member])
        })
    };
    c.put("key", "value");
    assert!(lists([true; 3]));
    move_leader("a", &[a.port(), b.port(), c.port()]);
    c.signal("-STOP");
    assert!(lists([true, true, false]), "a paused member still accepts connections");
    drop(c);
    let (succeeds, table) = a.run(&["member", "list"]);
    let row = |name| table.lines().find(|row| row.starts_with(name)).expect("the table lists the member");
    assert!(succeeds && row("c ").ends_with("does not answer") && !row("a ").contains("answer"), "{table}");
}
