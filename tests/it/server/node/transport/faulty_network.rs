//! Runs servers in this process, each with its own disk and threads, over a faulty network.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, process};

use dkv::api::messages::{RangeRequest, RangeResponse};
use dkv::api::{self, Api, Port};
use dkv::kv::View;
use dkv::node::client::Client;
use dkv::node::server::Server;
use dkv::node::transport::{Faults, Faulty, Hub, Transport};
use dkv::raft::NodeId;
use dkv::replica::Failure;
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use crate::kit::Scratch;
use crate::kit::in_process::{MEMBERS, SHORT_REQUEST_TIMEOUT, get, put, settings};

/// Starts a member in the background, with this request timeout.
async fn start(
    id: u64,
    request_timeout: Duration,
    directory: &Scratch,
    addresses: &[String],
    transport: impl Transport,
) -> Client {
    let settings = settings(id, request_timeout, directory.join(id.to_string()), addresses);
    fs::create_dir_all(&settings.directory).expect("a directory can be made");
    let server = Server::start(&settings, transport).await.expect("the member starts");
    let client = server.client.clone();
    tokio::spawn(async move {
        let reason = server.run(|_, _| (), pending()).await;
        eprintln!("member {id} stopped: {reason:?}");
    });
    client
}

/// Starts three members on an in-process hub, with this request timeout.
async fn on_a_hub(name: &str, request_timeout: Duration) -> (Scratch, Faults, Vec<Client>) {
    let directory = Scratch::new(name);
    let hub = Hub::default();
    let faults = Faults::default();
    let no_addresses = vec![String::new(); MEMBERS as usize];
    let mut clients = Vec::new();
    for id in 0..MEMBERS {
        let transport = Faulty { transport: hub.clone(), faults: faults.clone(), seed: id };
        clients.push(start(id, request_timeout, &directory, &no_addresses, transport).await);
    }
    (directory, faults, clients)
}

/// Isolates the leader, and returns the other members.
async fn cut_off_the_leader(faults: &Faults, clients: &[Client]) -> Vec<NodeId> {
    loop {
        clients[0].read().await.expect("all members are connected");
        let Some(leader) = clients[0].raft_status().leader else { continue };
        let others: Vec<_> = (0..MEMBERS).map(NodeId).filter(|other| *other != leader).collect();
        for other in &others {
            faults.cut(leader, *other);
            faults.cut(*other, leader);
        }
        return others;
    }
}

/// The member has no leader, so the request is still pending when the server stops.
#[tokio::test]
async fn whoever_has_asked_is_answered_before_a_server_stops() {
    let directory = Scratch(env::temp_dir().join(format!("dkv-closing-{}", process::id())));
    let no_addresses = vec![String::new(); MEMBERS as usize];
    let client = start(0, SHORT_REQUEST_TIMEOUT, &directory, &no_addresses, Hub::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("there is a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let api = Arc::new(Api::new(client, 7));
    let serving = tokio::spawn(api::serve(listener, Port::default(), Arc::clone(&api)));
    let connect = async || {
        Endpoint::from_shared(format!("http://{address}")).expect("the URL is valid").connect().await
    };
    let mut grpc = Grpc::new(connect().await.expect("the server responds"));
    grpc.ready().await.expect("the server responds");
    let codec: ProstCodec<RangeRequest, RangeResponse> = ProstCodec::default();
    let range = RangeRequest { key: vec![1], ..RangeRequest::default() };
    let method = "/etcdserverpb.KV/Range";
    let asked = tokio::spawn(async move {
        grpc.unary(Request::new(range), PathAndQuery::from_static(method), codec).await.map(drop)
    });
    let mut metrics = String::new();
    while !metrics.contains("grpc_method=\"Range\"} 1") {
        (_, metrics) = get(address.port(), "/metrics").await;
    }
    api.close().await;
    let answer = asked.await.expect("the task does not panic").expect_err("there is no leader");
    assert_eq!(answer.message(), "etcdserver: no leader");
    serving.await.expect("the server stops");
    connect().await.expect_err("the port is closed");
}

/// The read index request is lost with the leader. Unless the follower sends it again, all later reads wait behind it.
#[tokio::test]
async fn a_read_outlives_the_leader_that_was_asked() {
    let (_directory, faults, clients) = on_a_hub("reread", Duration::from_secs(60)).await;
    let others = cut_off_the_leader(&faults, &clients).await;
    clients[others[0].0 as usize].read().await.expect("a new leader is elected");
}

/// The outcome of a proposal that was forwarded to a lost leader is unknown. The follower reports that after the leader
/// changes, without waiting for the request timeout.
#[tokio::test]
async fn a_leader_that_is_gone_is_answered_for() {
    let forever = Duration::from_secs(1_000_000);
    let (_directory, faults, clients) = on_a_hub("gone", forever).await;
    for round in 0.. {
        faults.heal();
        let others = cut_off_the_leader(&faults, &clients).await;
        let key = format!("lost {round}");
        let asked = &clients[others[0].0 as usize];
        match asked.propose(&put(&key)).await {
            // A new leader was already elected, so the test tries again.
            Ok(_) => {}
            outcome => {
                assert_eq!(outcome, Err(Failure::Unknown));
                assert_eq!(
                    asked.view().get(key.as_bytes()),
                    Ok(None),
                    "the proposal never reached the leader"
                );
                break;
            }
        }
    }
}
