//! The conformance suite of the transports. The same cases run on the hub, on TCP and on QUIC, once on a reliable
//! network and once while packets are dropped, duplicated, delayed and reordered.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dkv::cluster::random::Random;
use dkv::kv::{Command, KeyRange, Op, Put, View};
use dkv::node::Timeouts;
use dkv::node::client::Client;
use dkv::node::disk::Directory;
use dkv::node::links::Links;
use dkv::node::server::Server;
use dkv::node::tcp::Tcp;
use dkv::node::transport::{Faults, Faulty, Hub, LinkProfile};
use dkv::raft::NodeId;
use dkv::tls::{Credentials, Files};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::oneshot;

use crate::kit::in_process::{MEMBERS, SHORT_REQUEST_TIMEOUT, put, settings};
use crate::kit::{Fault, Scratch, bind_when_free, despite_async, dkv, eventually_async};

const UNRELIABLE: LinkProfile =
    LinkProfile { loss: 10, doubling: 100, delay: 200, delay_max: Duration::from_millis(40) };

const WRITERS: u64 = 8;
const WRITES_EACH: u64 = 30;

/// A reply of this size takes the bulk lane.
const LARGE_BYTES: usize = (1 << 20) + 1000;

/// The transport of one member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Hub,
    Tcp,
    /// TCP with TLS.
    Tls,
    /// QUIC, with no TCP listener on the member's address. A fallback therefore cannot hide a failure.
    QuicOnly,
    /// QUIC, and TCP with TLS on the same address.
    Quic,
}

/// A member with a thread and a runtime of its own, so that stopping it closes all its sockets.
struct Member {
    client: Client,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Option<String>>,
}

struct Cluster {
    members: Vec<Option<Member>>,
    /// The peer address of each member, and one more for a learner that never starts.
    addresses: Vec<String>,
    /// These sockets reserve the addresses without listening.
    _reserved: Vec<TcpSocket>,
    hub: Hub,
    faults: Faults,
    /// Replaces the short timeouts in members that start from now on.
    timeouts: Option<Timeouts>,
    scratch: Scratch,
}

/// Reserves a TCP port whose number is also free for UDP.
fn reserve() -> (TcpSocket, String) {
    loop {
        let socket = TcpSocket::new_v4().expect("a socket can be opened");
        socket.set_reuseaddr(true).expect("the option exists");
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("there is a free port");
        let address = socket.local_addr().expect("the socket is bound");
        if UdpSocket::bind(address).is_ok() {
            return (socket, address.to_string());
        }
    }
}

async fn listen(kind: Kind, address: &str, certificates: &Path) -> Tcp {
    let [certificate, key, authority] =
        ["peer.crt", "peer.key", "ca.crt"].map(|name| certificates.join(name));
    let files = Files { certificate, key, authorities: Some(authority) };
    let credentials =
        (kind != Kind::Tcp).then(|| Credentials::load(files, &[]).expect("the files are valid"));
    let mut links = Links::new(credentials);
    if matches!(kind, Kind::Quic | Kind::QuicOnly) {
        let socket = bind_when_free(async || UdpSocket::bind(address)).await;
        links = links.with_quic(socket, address).expect("the member has a certificate");
    }
    let tcp_address = if kind == Kind::QuicOnly { "127.0.0.1:0" } else { address };
    let listener = bind_when_free(async || TcpListener::bind(tcp_address).await).await;
    Tcp::new(listener, links)
}

impl Cluster {
    /// Prepares a cluster, and starts no member.
    fn new(name: &str) -> Cluster {
        let scratch = Scratch::new(&format!("transports-{name}"));
        let mut cert = dkv(&["cert", "peer=127.0.0.1", "--directory"]);
        cert.arg(scratch.path());
        assert!(cert.output().expect("the program starts").status.success());
        let (_reserved, addresses) = (0..=MEMBERS).map(|_| reserve()).unzip();
        let members = (0..MEMBERS).map(|_| None).collect();
        Cluster {
            members,
            addresses,
            _reserved,
            hub: Hub::default(),
            faults: Faults::default(),
            timeouts: None,
            scratch,
        }
    }

    fn start(&mut self, id: u64, kind: Kind) {
        let directory = self.scratch.join(id.to_string());
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        let mut settings =
            settings(id, SHORT_REQUEST_TIMEOUT, directory, &self.addresses[..MEMBERS as usize]);
        settings.pace = self.timeouts.unwrap_or(settings.pace);
        let hub = self.hub.clone();
        let faults = self.faults.clone();
        let certificates = self.scratch.path().to_owned();
        let (started, client) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let run = move || async move {
            // The worker threads of an earlier start hold the directory for a moment.
            eventually_async("the directory is free", async || Directory::take(&settings.directory).ok())
                .await;
            let server = if kind == Kind::Hub {
                Server::start(&settings, Faulty { transport: hub, faults, seed: id }).await
            } else {
                let transport = listen(kind, &settings.note.told, &certificates).await;
                Server::start(&settings, Faulty { transport, faults, seed: id }).await
            };
            let server = server.expect("the member starts");
            started.send(server.client.clone()).expect("the test waits");
            server.run(|_, _| (), async { drop(stopped.await) }).await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let thread = thread::spawn(move || runtime.expect("a runtime starts").block_on(run()));
        self.members[id as usize] =
            Some(Member { client: client.recv().expect("the member starts"), stop, thread });
    }

    fn stop(&mut self, id: u64) {
        let Member { client, stop, thread } = self.members[id as usize].take().expect("the member runs");
        drop((client, stop));
        assert_eq!(thread.join().expect("the member does not panic"), None);
    }

    fn clients(&self) -> impl Iterator<Item = &Client> {
        self.members.iter().flatten().map(|member| &member.client)
    }

    /// Restarts all members with these timeouts, or with the short ones.
    fn restart_with(&mut self, timeouts: Option<Timeouts>, kind: Kind) {
        self.timeouts = timeouts;
        (0..MEMBERS).for_each(|id| self.stop(id));
        (0..MEMBERS).for_each(|id| self.start(id, kind));
    }

    /// Waits for the leader if `is_leader` is set, and otherwise for a follower that knows its leader.
    async fn member(&self, is_leader: bool) -> &Client {
        let fits = |client: &&Client| {
            let status = client.raft_status();
            status.leader.is_some_and(|leader| (leader == status.id) == is_leader)
        };
        eventually_async("there is a leader", async || self.clients().find(fits)).await
    }

    /// Writes keys through a follower, which forwards them. Only a `fault` excuses an error. Returns the keys.
    async fn write(&self, prefix: &str, count: u64, fault: Option<Fault>) -> Vec<String> {
        let keys: Vec<_> = (0..count).map(|number| format!("{prefix}-{number}")).collect();
        for key in &keys {
            let write = async || self.member(false).await.propose(&put(key)).await.map(drop);
            match fault {
                Some(fault) => despite_async(fault, write).await,
                None => write().await.expect("the write succeeds"),
            }
        }
        keys
    }

    /// Asserts that every running member has these keys, and that the members become equal.
    async fn assert_replicated(&self, keys: &[String]) {
        eventually_async("the members are equal", async || {
            let mut contents = Vec::new();
            for client in self.clients() {
                let view = client.read().await.ok()?;
                for key in keys {
                    assert!(
                        view.get(key.as_bytes()).expect("memory does not fail").is_some(),
                        "{key} is lost"
                    );
                }
                let all: Result<Vec<_>, _> = view.range(&KeyRange::all()).collect();
                contents.push(all.expect("memory does not fail"));
            }
            contents.iter().all(|content| *content == contents[0]).then_some(())
        })
        .await;
    }
}

async fn a_late_member_gets_a_snapshot(cluster: &mut Cluster, kind: Kind, fault: Option<Fault>) {
    // Without a fault every write must succeed, so a busy machine must not cause an election.
    cluster.timeouts = fault.is_none().then(Timeouts::default);
    cluster.start(0, kind);
    cluster.start(1, kind);
    let keys = cluster.write("early", 60, fault).await;
    for client in cluster.clients() {
        eventually_async("the log is purged", async || {
            client.status().await.filter(|status| status.snapshot.0 > 0)
        })
        .await;
    }
    cluster.start(2, kind);
    cluster.assert_replicated(&keys).await;
    cluster.restart_with(None, kind);
}

async fn a_restarted_member_catches_up(cluster: &mut Cluster, kind: Kind) {
    for is_leader in [false, true] {
        let id = cluster.member(is_leader).await.raft_status().id.0;
        cluster.stop(id);
        let keys = cluster.write(&format!("restart-{is_leader}"), 3, Some(Fault::Kill)).await;
        cluster.start(id, kind);
        cluster.assert_replicated(&keys).await;
    }
}

/// The hub does not forward membership changes, so there the leader gets them.
async fn a_membership_change_is_forwarded(cluster: &Cluster, kind: Kind) {
    let urls = vec![cluster.addresses[MEMBERS as usize].clone()];
    // The outcome of a request may be unknown, so only the member list counts.
    for should_exist in [true, false] {
        eventually_async("the member list shows the change", async || {
            let client = cluster.member(kind == Kind::Hub).await;
            let listed = client.confirmed_members().await.ok()?;
            match (listed.iter().find(|member| member.note.peer_urls == urls), should_exist) {
                (None, true) => drop(client.add_member(urls.clone(), true).await),
                (Some(learner), false) => drop(client.remove_member(learner.id).await),
                _ => return Some(()),
            }
            None
        })
        .await;
    }
}

/// Writes one key after another at a random member, and reads each at another one. The first writer of a round also
/// changes which links are cut. Returns the keys that were acknowledged.
async fn write_between_cuts(writer: u64, clients: Vec<Client>, faults: Faults) -> Vec<String> {
    let mut random = Random::new(writer);
    let mut written = Vec::new();
    for number in 0..WRITES_EACH {
        let key = format!("{writer}-{number}");
        if Fault::Partition.tolerate(random.pick(&clients).propose(&put(&key)).await).is_ok() {
            if let Ok(view) = Fault::Partition.tolerate(random.pick(&clients).read().await) {
                assert!(
                    view.get(key.as_bytes()).expect("memory does not fail").is_some(),
                    "{key} is not seen"
                );
            }
            written.push(key);
        }
        if writer.is_multiple_of(WRITERS) && number % 5 == 4 {
            faults.heal();
            let alone = NodeId(random.below(MEMBERS));
            for other in (0..MEMBERS).map(NodeId).filter(|other| *other != alone) {
                faults.cut(alone, other);
                // Sometimes the member still hears the others.
                if random.chance(700) {
                    faults.cut(other, alone);
                }
            }
        }
    }
    written
}

/// How many writes succeed depends on how long the elections take. So new writers follow until enough writes are
/// acknowledged for the check to mean something.
async fn acknowledged_writes_survive_cuts(cluster: &Cluster) {
    let spawn = |writer| {
        tokio::spawn(write_between_cuts(writer, cluster.clients().cloned().collect(), cluster.faults.clone()))
    };
    let mut writers = 0..;
    let mut written = Vec::new();
    eventually_async("enough writes are acknowledged between the cuts", async || {
        let round: Vec<_> = writers.by_ref().take(WRITERS as usize).map(spawn).collect();
        for writer in round {
            written.extend(writer.await.expect("the writer does not panic"));
        }
        let is_enough = written.len() as u64 > WRITERS * WRITES_EACH / 2;
        is_enough.then_some(()).ok_or_else(|| format!("only {} were written", written.len()))
    })
    .await;
    cluster.faults.heal();
    cluster.assert_replicated(&written).await;
}

/// The second put returns the first value, so the request, the entry and the reply are all large.
async fn large_values_pass_in_both_directions(cluster: &mut Cluster, kind: Kind) {
    // On a slow machine a large request would never finish within the short timeouts.
    cluster.restart_with(Some(Timeouts::default()), kind);
    let value: Vec<_> = (0..LARGE_BYTES).map(|at| (at % 251) as u8).collect();
    let command = Command::new(Op::Put(Put { prev_kv: true, ..Put::new("large", value.clone()) }));
    eventually_async("a large reply arrives", async || {
        let outcome = cluster.member(false).await.propose(&command).await;
        let (_, response) = Fault::Restart.tolerate(outcome).ok()?;
        (response.size_bytes() > LARGE_BYTES as u64).then_some(())
    })
    .await;
    cluster.assert_replicated(&[]).await;
    let found = cluster.member(false).await.view().get(b"large").expect("memory does not fail");
    assert!(found.is_some_and(|found| *found.record.value == value));
}

async fn conforms(name: &str, kind: Kind, profile: LinkProfile) {
    let mut cluster = Cluster::new(name);
    cluster.faults.set(profile);
    let fault = (profile != LinkProfile::default()).then_some(Fault::Partition);
    a_late_member_gets_a_snapshot(&mut cluster, kind, fault).await;
    cluster.assert_replicated(&[]).await;
    acknowledged_writes_survive_cuts(&cluster).await;
    a_restarted_member_catches_up(&mut cluster, kind).await;
    a_membership_change_is_forwarded(&cluster, kind).await;
    large_values_pass_in_both_directions(&mut cluster, kind).await;
    (0..MEMBERS).for_each(|id| cluster.stop(id));
}

#[tokio::test]
#[ignore = "gate"]
async fn the_hub_conforms() {
    conforms("hub", Kind::Hub, LinkProfile::default()).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn the_hub_conforms_on_an_unreliable_network() {
    conforms("hub-unreliable", Kind::Hub, UNRELIABLE).await;
}

#[tokio::test]
async fn tcp_conforms() {
    conforms("tcp", Kind::Tcp, LinkProfile::default()).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn tcp_conforms_on_an_unreliable_network() {
    conforms("tcp-unreliable", Kind::Tcp, UNRELIABLE).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn quic_conforms() {
    conforms("quic", Kind::QuicOnly, LinkProfile::default()).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn quic_conforms_on_an_unreliable_network() {
    conforms("quic-unreliable", Kind::QuicOnly, UNRELIABLE).await;
}

/// Only two members run, so each write needs the link between them in both directions.
#[tokio::test]
async fn quic_falls_back_to_tcp_and_returns() {
    let mut cluster = Cluster::new("fallback");
    cluster.start(0, Kind::Quic);
    for (prefix, kind) in [("tcp", Kind::Tls), ("quic", Kind::QuicOnly), ("tcp-again", Kind::Tls)] {
        cluster.start(1, kind);
        let keys = cluster.write(prefix, 3, Some(Fault::Restart)).await;
        cluster.assert_replicated(&keys).await;
        cluster.stop(1);
    }
    cluster.stop(0);
}
