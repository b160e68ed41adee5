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
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use crate::kit::Scratch;
use crate::kit::in_process::{IMPATIENT, MEMBERS, put, settings};

/// Starts a member whose requests wait so long, and has it run in the background.
async fn start(
    id: u64,
    patience: Duration,
    directory: &Scratch,
    addresses: &[String],
    transport: impl Transport,
) -> Client {
    let settings = settings(id, patience, directory.join(id.to_string()), addresses);
    fs::create_dir_all(&settings.directory).expect("a directory can be made");
    let server = Server::start(&settings, transport).await.expect("it starts");
    let client = server.client.clone();
    tokio::spawn(async move {
        let reason = server.run(|_, _| (), pending()).await;
        eprintln!("member {id} stopped: {reason:?}");
    });
    client
}

/// Three members, all there, whose requests wait so long.
async fn on_a_hub(name: &str, patience: Duration) -> (Scratch, Faults, Vec<Client>) {
    let directory = Scratch::new(name);
    let hub = Hub::default();
    let faults = Faults::default();
    let nowhere = vec![String::new(); MEMBERS as usize];
    let mut clients = Vec::new();
    for id in 0..MEMBERS {
        let transport = Faulty { transport: hub.clone(), faults: faults.clone(), seed: id };
        clients.push(start(id, patience, &directory, &nowhere, transport).await);
    }
    (directory, faults, clients)
}

/// Cuts the one who leads off from everybody. Returns the others.
async fn cut_off_the_leader(faults: &Faults, clients: &[Client]) -> Vec<NodeId> {
    loop {
        clients[0].read().await.expect("all are there");
        let Some(leader) = clients[0].standing().leader else { continue };
        let others: Vec<_> = (0..MEMBERS).map(NodeId).filter(|other| *other != leader).collect();
        for other in &others {
            faults.cut(leader, *other);
            faults.cut(*other, leader);
        }
        return others;
    }
}

/// Nobody leads, so that it takes a while to be told that.
#[tokio::test]
async fn whoever_has_asked_is_answered_before_a_server_stops() {
    let directory = Scratch(env::temp_dir().join(format!("dkv-closing-{}", process::id())));
    let nowhere = vec![String::new(); MEMBERS as usize];
    let client = start(0, IMPATIENT, &directory, &nowhere, Hub::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("there is a free port");
    let place = listener.local_addr().expect("it has one");
    let api = Arc::new(Api::new(client, 7));
    let serving = tokio::spawn(api::serve(listener, Port::default(), Arc::clone(&api)));
    let connect =
        async || Endpoint::from_shared(format!("http://{place}")).expect("it is one").connect().await;
    let mut grpc = Grpc::new(connect().await.expect("it serves"));
    grpc.ready().await.expect("it serves");
    let codec: ProstCodec<RangeRequest, RangeResponse> = ProstCodec::default();
    let get = RangeRequest { key: vec![1], ..RangeRequest::default() };
    let method = "/etcdserverpb.KV/Range";
    let asked = tokio::spawn(async move {
        grpc.unary(Request::new(get), PathAndQuery::from_static(method), codec).await.map(drop)
    });
    let mut counted = String::new();
    while !counted.contains("grpc_method=\"Range\"} 1") {
        counted.clear();
        let mut other = TcpStream::connect(place).await.expect("it serves");
        let request = b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        other.write_all(request).await.expect("it serves");
        other.read_to_string(&mut counted).await.expect("it serves");
    }
    api.close().await;
    let answer = asked.await.expect("it does not panic").expect_err("nobody leads");
    assert_eq!(answer.message(), "etcdserver: no leader");
    serving.await.expect("it ends");
    connect().await.expect_err("nobody is there any more");
}

/// The question is lost with the one who was to answer it, and everybody who reads later waits for the same answer.
#[tokio::test]
async fn a_read_outlives_the_leader_that_was_asked() {
    let (_directory, faults, clients) = on_a_hub("reread", Duration::from_secs(60)).await;
    let others = cut_off_the_leader(&faults, &clients).await;
    clients[others[0].0 as usize].read().await.expect("somebody else leads soon");
}

/// Nobody can say any more what became of it. Whoever asked is told so as soon as he can see for himself, and not only when his
/// request has waited as long as any may.
#[tokio::test]
async fn a_leader_that_is_gone_is_answered_for() {
    let for_ever = Duration::from_secs(1_000_000);
    let (_directory, faults, clients) = on_a_hub("gone", for_ever).await;
    for round in 0.. {
        faults.heal();
        let others = cut_off_the_leader(&faults, &clients).await;
        let key = format!("lost {round}");
        let asked = &clients[others[0].0 as usize];
        match asked.propose(&put(&key)).await {
            // Somebody else led already.
            Ok(_) => {}
            outcome => {
                assert_eq!(outcome, Err(Failure::Unknown));
                assert_eq!(asked.view().get(key.as_bytes()), Ok(None), "it never arrived");
                break;
            }
        }
    }
}
