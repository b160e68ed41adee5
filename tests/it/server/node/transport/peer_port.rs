//! Who gets in at the peer port: the handshake before every request, and the token of a join.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::rustls::{self, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::kit::peers::{Peer, QUIC, seeds, spawn, spawn_old, three_ports, trio};
use crate::kit::{
    Dkv, Fault, Guard, Member, TIMEOUT, despite, eventually, free_port, initial_cluster, parse,
};

const OTHER_TOKEN: &str = "the cluster has another token";
const ACCEPTED: u8 = 1;

/// Starts the only member `a` of a cluster.
fn founder(dkv: &Dkv, directory: &'static str, port: u16, flags: &str) -> Peer {
    spawn(dkv, directory, port, &format!("--name a {} {flags}", initial_cluster(&[("a", port)])))
}

/// Starts a learner that joins through `seed`.
fn joiner(dkv: &Dkv, name: &'static str, seed: &Peer, flags: &str) -> Peer {
    spawn(dkv, name, free_port(), &format!("--name {name} --learner {} {flags}", seeds(&[seed.peer_port])))
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// A member's peer port, spoken to by the layouts of `docs/internals/formats.md`.
enum Port {
    Tcp(u16),
    Quic(quinn::Connection),
}

impl Port {
    async fn over_quic(dkv: &Dkv, port: u16) -> Port {
        let certificate = |name| CertificateDer::from_pem_file(dkv.path(name)).expect("it was issued");
        let key = PrivateKeyDer::from_pem_file(dkv.path("certs/all.key")).expect("it was issued");
        let mut roots = RootCertStore::empty();
        roots.add(certificate("certs/ca.crt")).expect("it is a CA");
        #[expect(deprecated, reason = "the server uses this provider too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.expect("the defaults work").with_root_certificates(roots);
        let mut tls = tls.with_client_auth_cert(vec![certificate("certs/all.crt")], key).expect("they match");
        tls.alpn_protocols = vec![b"dkv-peer".to_vec()];
        let config =
            quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).expect("it has TLS 1.3")));
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).expect("there is a free port");
        let connecting = endpoint.connect_with(config, ([127, 0, 0, 1], port).into(), "127.0.0.1");
        Port::Quic(connecting.expect("the address is valid").await.expect("the member accepts"))
    }

    async fn open(&self) -> Box<dyn Stream> {
        match self {
            Port::Tcp(port) => Box::new(TcpStream::connect(("127.0.0.1", *port)).await.expect("it listens")),
            Port::Quic(connection) => {
                let (send, receive) = connection.open_bi().await.expect("the connection is open");
                Box::new(tokio::io::join(receive, send))
            }
        }
    }

    /// Sends a request whatever the verdict on the hello is. Returns the kind of verdict, and whether a response began.
    async fn call(&self, hello: Option<&[u8]>, request: &[u8]) -> (Option<u8>, bool) {
        let mut stream = self.open().await;
        let mut verdict = None;
        if let Some(hello) = hello {
            stream.write_all(&framed(b"DKVPEERS\x07\0\x07\0", hello)).await.expect("the connection is open");
            let mut header = [0; 5];
            stream.read_exact(&mut header).await.expect("every hello gets a verdict");
            let mut text = vec![0; u16::from_le_bytes([header[3], header[4]]).into()];
            stream.read_exact(&mut text).await.expect("the verdict is whole");
            verdict = Some(header[0]);
        }
        // The member may have closed the connection already.
        drop(stream.write_all(&framed(b"DKVASKS1\x01\0\0\0", request)).await);
        (verdict, timeout(TIMEOUT, stream.read_u8()).await.expect("it answers or closes").is_ok())
    }
}

fn framed(head: &[u8], content: &[u8]) -> Vec<u8> {
    [head, &(content.len() as u32).to_le_bytes(), content].concat()
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// The fields of a claim from the peers met on. `met` is the directory by which the sender knows member 1.
fn met(met: Option<u64>) -> Vec<u8> {
    met.map_or(vec![0; 4], |directory| [&[1, 0, 0, 0], &words(&[1, directory])[..]].concat())
}

/// The hello for a request, with the ids of the cluster, the sender and the receiver.
fn hello([cluster, from, to]: [u64; 3], directory: Option<u64>) -> Vec<u8> {
    [words(&[cluster, from, to, 70, 1, 71, 0, 0, 3]), met(directory), vec![4]].concat()
}

/// Each kind of request that member 3 can send to member 1.
fn requests(cluster: u64) -> [(&'static str, Vec<u8>); 7] {
    let request = |tag: u8, fields: &[u64], rest: &[u8]| [&[tag], &words(fields)[..], rest].concat();
    [
        ("change", request(1, &[cluster], &[&[1, 0, 0, 0, 2], &words(&[77])[..]].concat())),
        ("status", request(2, &[cluster, 1], &[])),
        ("fetch", request(4, &[cluster, 3], &[&[2], &words(&[1])[..]].concat())),
        ("identify", request(5, &[cluster ^ 1], b"\x03\0\0\0a:1")),
        ("routed requests", request(6, &[cluster], &[])),
        ("replicas", request(9, &[cluster ^ 1], &[])),
        ("hash", request(10, &[cluster, 1, 1, 1, 0], &[])),
    ]
}

/// Starts a sharded cluster whose member 2 was removed, and whose member 3 has never run. Returns its id too.
fn cluster_with_history(dkv: &Dkv, level: u8, flags: &str) -> (Peer, u64) {
    let a = founder(dkv, "a", free_port(), &format!("--shards 1 --max-level {level} {flags}"));
    a.ask(dkv, "put k v");
    eventually("the feature level", || parse(&a.get("/status").text())["level"] == level);
    a.ask(dkv, &format!("member add --learner b 127.0.0.1:{}", free_port()));
    a.ask(dkv, "member remove 2");
    a.ask(dkv, &format!("member add --learner c 127.0.0.1:{}", free_port()));
    let cluster = parse(&a.ask(dkv, "status --json"))[0]["cluster"].take();
    (a, u64::from_str_radix(cluster.as_str().expect("it is text"), 16).expect("it is hexadecimal"))
}

async fn assert_only_members_are_answered(port: &Port, cluster: u64) {
    let member = hello([cluster, 3, 1], None);
    let strangers = [
        ("another cluster", hello([!cluster, 3, 1], None), 4),
        ("another receiver", hello([cluster, 3, 5], None), 0),
        ("a cluster with the same ids", hello([cluster, 3, 1], Some(99)), 0),
        ("a removed member", hello([cluster, 2, 1], None), 3),
    ];
    for (kind, request) in requests(cluster) {
        assert_eq!(port.call(Some(&member), &request).await, (Some(ACCEPTED), true), "{kind}");
        assert_eq!(port.call(None, &request).await, (None, false), "{kind} without a handshake");
        for (who, hello, verdict) in &strangers {
            assert_eq!(port.call(Some(hello), &request).await, (Some(*verdict), false), "{kind}, {who}");
        }
    }

    // Only release 0.1.0 is promised an answer to this, and it has no shards.
    for group in [cluster, cluster ^ 1] {
        let add_learner = [&[1], &words(&[group])[..], &[1, 0, 0, 0, 0], &words(&[77])[..]].concat();
        assert_eq!(port.call(None, &add_learner).await, (None, false), "a learner without a handshake");
    }

    let [_, _, (_, fetch), ..] = requests(cluster);
    assert!(!port.call(Some(&hello([cluster, 4, 1], None)), &fetch).await.1, "a fetch for another member");

    // A new replica has met no peer, so only the member that holds it can show where it belongs.
    let status = [&[2], &words(&[cluster ^ 1, 1])[..]].concat();
    for (directory, expected) in [(None, (Some(ACCEPTED), true)), (Some(99), (Some(0), false))] {
        let holder = [vec![1], words(&[3, 70, 1, 71, 0, 0]), met(directory)].concat();
        let replica = [hello([cluster ^ 1, 8, 1], None), holder].concat();
        assert_eq!(port.call(Some(&replica), &status).await, expected);
    }
}

#[tokio::test]
async fn no_request_skips_the_handshake_over_tcp() {
    let dkv = Dkv::new("peers-walk-tcp");
    let (a, cluster) = cluster_with_history(&dkv, 4, "");
    assert_only_members_are_answered(&Port::Tcp(a.peer_port), cluster).await;
    for cause in ["came without a handshake", "member of another cluster", "member 2 was removed"] {
        a.await_log(&dkv, cause);
    }
}

#[tokio::test]
async fn no_request_skips_the_handshake_over_quic() {
    let dkv = Dkv::new("peers-walk-quic");
    dkv.succeed("cert all=127.0.0.1");
    let (a, cluster) = cluster_with_history(&dkv, 4, QUIC);
    assert_only_members_are_answered(&Port::over_quic(&dkv, a.peer_port).await, cluster).await;
    a.await_log(&dkv, "came without a handshake");
}

#[tokio::test]
async fn the_requests_of_a_release_are_answered_while_it_can_be_a_member() {
    let dkv = Dkv::new("peers-unproven");
    let (a, cluster) = cluster_with_history(&dkv, 3, "");
    // No release asks for the replicas.
    for (kind, request) in requests(cluster).into_iter().filter(|(kind, _)| *kind != "replicas") {
        assert!(Port::Tcp(a.peer_port).call(None, &request).await.1, "{kind}");
    }
}

/// Both clusters stay at level 3, where the callee cannot refuse a request that lacks a handshake.
#[test]
fn a_routed_put_does_not_reach_a_twin_at_a_recycled_address() {
    for (name, transport) in [("peers-twin-tcp", ""), ("peers-twin-quic", QUIC)] {
        let dkv = Dkv::new(name);
        dkv.succeed("cert all=127.0.0.1");
        let port = free_port();
        let flags = format!("--shards 1 --max-level 3 {transport}");
        let first = founder(&dkv, "first", port, &flags);
        first.ask(&dkv, "config set open-join on");
        let router = joiner(&dkv, "router", &first, transport);
        router.ask(&dkv, "put owner first");
        drop(first);

        let twin = founder(&dkv, "twin", port, &flags);
        twin.ask(&dkv, "put owner twin");
        twin.await_log(&dkv, "knows this member by another data directory");
        assert!(!router.succeeds(&["put", "owner", "router"]), "{name}");
        assert_eq!(twin.ask(&dkv, "get owner"), "owner\ntwin\n", "{name}");
    }
}

#[test]
fn a_stranger_at_a_recycled_client_address_is_not_shown_as_a_member() {
    let dkv = Dkv::new("peers-stranger");
    let a = founder(&dkv, "a", free_port(), "");
    a.ask(&dkv, "config set open-join on");
    let b = joiner(&dkv, "b", &a, "");
    let address = b.address.clone();
    eventually("the client URL of b", || a.ask(&dkv, "member list").contains(&address));
    drop(b);

    let (_, port) = address.rsplit_once(':').expect("it has a port");
    let flags = ["--initial-cluster", &format!("default=127.0.0.1:{}", free_port())];
    let _stranger = Member::start(&dkv.path("stranger"), port.parse().expect("it is a number"), &flags);
    let events = a.get("/events").lines();
    let mut about_b = events.filter(|line| line.starts_with(r#"data: {"name":"b""#));
    let first = about_b.next().expect("the page shows every member");
    assert!(first.contains("a member of another cluster answers at its address"), "{first}");
    let status = parse(&dkv.run(&format!("status --cluster --json --endpoints {}", a.address)).stdout);
    assert!(status[1]["error"].as_str().is_some_and(|error| error.contains("another cluster")), "{status}");
}

#[test]
fn a_join_with_another_token_is_refused_unless_the_member_was_added() {
    let dkv = Dkv::new("peers-token");
    let port = free_port();
    let a = founder(&dkv, "a", port, "--initial-cluster-token production");
    a.ask(&dkv, "config set open-join on");
    joiner(&dkv, "x", &a, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
    a.await_log(&dkv, "a process with another cluster token wants to join");

    // Neither `a` nor `b` has the token among its flags now.
    drop(a);
    let a = founder(&dkv, "a", port, "");
    let b = joiner(&dkv, "b", &a, "");
    b.ask(&dkv, "get k");
    joiner(&dkv, "x", &a, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
    joiner(&dkv, "x", &b, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
    assert_eq!(a.members(&dkv).len(), 2);
    let c = joiner(&dkv, "c", &b, "--initial-cluster-token production");
    c.ask(&dkv, "get k");

    let added = free_port();
    a.ask(&dkv, &format!("member add --learner d 127.0.0.1:{added}"));
    // The operator has named this address, so its token gets only a warning. That opens the cluster to no other process.
    let cluster = initial_cluster(&[("a", port), ("d", added)]);
    let flags =
        format!("--name d {cluster} --initial-cluster-state existing --initial-cluster-token staging");
    let d = spawn(&dkv, "d", added, &flags);
    d.ask(&dkv, "get k");
    d.await_log(&dkv, "has another token than --initial-cluster-token");
    joiner(&dkv, "x", &d, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
}

#[test]
fn a_restored_cluster_has_the_token_of_its_restore() {
    let dkv = Dkv::new("peers-restored");
    let port = free_port();
    let old = founder(&dkv, "old", port, "--initial-cluster-token first");
    old.ask(&dkv, "config set open-join on");
    old.ask(&dkv, "snapshot save backup");
    drop(old);
    let cluster = initial_cluster(&[("a", port)]);
    dkv.succeed(&format!(
        "snapshot restore backup --name a --data-dir a {cluster} --initial-cluster-token second"
    ));
    let a = founder(&dkv, "a", port, "");
    joiner(&dkv, "x", &a, "--initial-cluster-token first").await_failure(&dkv, OTHER_TOKEN);
    joiner(&dkv, "b", &a, "--initial-cluster-token second").ask(&dkv, "get k");

    // An operator may keep the configuration files of the old cluster, for new members too.
    drop(a);
    let a = founder(&dkv, "a", port, "--initial-cluster-token first");
    joiner(&dkv, "c", &a, "--initial-cluster-token first").ask(&dkv, "get k");
}

#[test]
fn seeds_with_different_tokens_do_not_bootstrap_a_cluster() {
    let dkv = Dkv::new("peers-seeds");
    let ports = [free_port(), free_port()];
    let seed = |name, port, flags: &str| {
        spawn(&dkv, name, port, &format!("--bootstrap-expect 2 {} {flags}", seeds(&ports)))
    };
    let a = seed("a", ports[0], "--initial-cluster-token production");
    let b = seed("b", ports[1], "--initial-cluster-token staging");
    a.await_log(&dkv, "another cluster token");
    b.await_log(&dkv, "its --initial-cluster-token differs");
    drop(b);
    let b = seed("b", ports[1], "");
    b.ask(&dkv, "config set open-join on");
    a.await_members(&dkv, "voter alive, voter alive");
    joiner(&dkv, "x", &b, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
    joiner(&dkv, "c", &b, "--initial-cluster-token production").ask(&dkv, "get k");
}

/// Moves `c` to a new address without its replica, and shows that the group then outlives the loss of `b`.
fn assert_replica_is_rebuilt(dkv: &Dkv, [a, b, c]: [Peer; 3]) {
    a.ask(dkv, "put k v");
    a.ask(dkv, "shard wait");
    drop(c);
    fs::remove_dir_all(dkv.path("c/groups/1")).expect("the directory is writable");
    let moved = free_port();
    a.await_ready();
    a.ask(dkv, &format!("member update c 127.0.0.1:{moved}"));
    let missing = "waits for the replica on c";
    eventually(missing, || dkv.try_request(&a, "shard list").is_ok_and(|list| list.contains(missing)));

    let mut command = dkv.command(&format!("shard wait --endpoints {}", a.address));
    let mut waiting = Guard::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
    let mut progress = BufReader::new(waiting.0.stderr.take().expect("it is piped")).lines();
    assert!(progress.any(|line| line.is_ok_and(|line| line.contains(missing))), "it waits for the replica");
    let cluster = initial_cluster(&[("a", a.peer_port), ("b", b.peer_port), ("c", moved)]);
    let c = spawn(dkv, "c", moved, &format!("--name c {cluster} --shards 1"));
    // It gives up if the start takes long.
    if !waiting.wait().success() {
        let rest = Vec::from_iter(progress.map_while(Result::ok)).join("\n");
        assert!(rest.contains("not all replicas run"), "{rest}");
        a.ask(dkv, "shard wait");
    }
    drop(b);
    despite(Fault::Kill, || dkv.try_request(&c, "put k w"));
}

#[test]
fn a_lost_replica_is_rebuilt_at_a_new_address_before_shard_wait_returns() {
    let dkv = Dkv::new("peers-moved");
    assert_replica_is_rebuilt(&dkv, trio(&dkv, three_ports(), |_| "--shards 1".to_owned()));
}

/// `.ci/nightly upgrade` runs these with each release.
mod mixed {
    use super::*;

    #[test]
    #[ignore = "gate"]
    fn a_lost_replica_is_rebuilt_from_members_of_a_release() {
        let dkv = Dkv::new("peers-mixed-moved");
        let [a, b, c] = three_ports();
        let flags =
            |name| format!("--name {name} {} --shards 1", initial_cluster(&[("a", a), ("b", b), ("c", c)]));
        let members = [
            spawn_old(&dkv, "a", a, &flags("a")),
            spawn_old(&dkv, "b", b, &flags("b")),
            spawn(&dkv, "c", c, &flags("c")),
        ];
        assert_replica_is_rebuilt(&dkv, members);
    }

    #[test]
    #[ignore = "gate"]
    fn a_token_is_checked_through_a_member_of_a_release() {
        let dkv = Dkv::new("peers-mixed-token");
        let old = |name, flags: &str| {
            let port = free_port();
            let member =
                spawn_old(&dkv, name, port, &format!("--name a {} {flags}", initial_cluster(&[("a", port)])));
            member.ask(&dkv, "config set open-join on");
            member
        };
        let plain = old("plain", "");
        joiner(&dkv, "x", &plain, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);

        // The seed cannot tell, but the member that has joined it can.
        let a = old("a", "--initial-cluster-token production");
        let b = joiner(&dkv, "b", &a, "--initial-cluster-token production");
        eventually("the name of b", || a.members(&dkv).iter().any(|member| member["name"] == "b"));
        joiner(&dkv, "x", &a, "--initial-cluster-token staging").await_failure(&dkv, OTHER_TOKEN);
        assert_eq!(b.members(&dkv).len(), 2);
    }
}
