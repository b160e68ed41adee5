//! A leader whose disk hangs resigns and says so, and a leader whose followers' disks are full refuses writes. A cluster
//! whose disks are all slow keeps its leader.

use std::future::pending;
use std::io;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use dkv::api::{self, Api, Port};
use dkv::host::MembershipError;
use dkv::kv::{Command, Op, Put};
use dkv::node::client::Client;
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::disk::{Disk, DiskFile};
use dkv::node::links::Links;
use dkv::node::server::Server;
use dkv::node::tcp::Tcp;
use dkv::node::transport::{Hub, Transport};
use dkv::raft::{Raft, Refusal};
use dkv::replica::Failure;
use tokio::net::TcpListener;

use crate::kit::Fault::{FullDisk, StalledDisk};
use crate::kit::in_process::{get, settings};
use crate::kit::{Purpose, delay, delay_async, despite_async, eventually_async};

/// What happens to writes to files whose names begin with a prefix.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Hang(&'static str),
    /// Writes to all other files hang.
    HangExcept(&'static str),
    Full(&'static str),
    /// Every sync takes this long.
    SlowSyncs(Duration),
}

#[derive(Default)]
struct Switch(Mutex<Option<Fault>>, Condvar);

impl Switch {
    fn set(&self, fault: Option<Fault>) {
        *self.0.lock().expect("the lock is not poisoned") = fault;
        self.1.notify_all();
    }
}

/// A disk, or one of its files with that file's name.
struct Faulty<T>(T, Arc<Switch>, String);

impl Disk for Faulty<SimulatedDisk> {
    type File = Faulty<<SimulatedDisk as Disk>::File>;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        Ok(Faulty(self.0.open(name)?, self.1.clone(), name.to_owned()))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        Ok(Faulty(self.0.create(name)?, self.1.clone(), name.to_owned()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_names()
    }
}

impl<F: DiskFile> DiskFile for Faulty<F> {
    fn length_bytes(&self) -> io::Result<u64> {
        self.0.length_bytes()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, bytes)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let hangs = |fault: &mut _| match *fault {
            Some(Fault::Hang(prefix)) => self.2.starts_with(prefix),
            Some(Fault::HangExcept(prefix)) => !self.2.starts_with(prefix),
            _ => false,
        };
        let fault = self.1.0.lock().expect("the lock is not poisoned");
        let fault = *self.1.1.wait_while(fault, hangs).expect("the lock is not poisoned");
        match fault {
            Some(Fault::Full(prefix)) if self.2.starts_with(prefix) => Err(io::ErrorKind::StorageFull.into()),
            _ => self.0.write_at(offset, bytes),
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        let fault = *self.1.0.lock().expect("the lock is not poisoned");
        if let Some(Fault::SlowSyncs(time)) = fault {
            delay(Purpose::Fault, time);
        }
        self.0.sync()
    }
}

struct Member {
    client: Client,
    switch: Arc<Switch>,
    log: Arc<Mutex<String>>,
    port: u16,
}

impl Member {
    async fn start(id: u64, hub: Hub) -> Member {
        Member::start_at(id, &["a", "b", "c"].map(str::to_owned), hub).await
    }

    async fn start_at(id: u64, addresses: &[String], transport: impl Transport) -> Member {
        let settings = settings(id, Duration::from_secs(2), "unused".into(), addresses);
        let switch = Arc::new(Switch::default());
        let disk = Faulty(SimulatedDisk::new(), switch.clone(), String::new());
        let server = Server::<Raft>::start_on(disk, &settings, transport).await.expect("the member starts");
        let client = server.client.clone();
        let log = Arc::new(Mutex::new(String::new()));
        let lines = log.clone();
        tokio::spawn(
            server.run(
                move |_, line| lines.lock().expect("the lock is not poisoned").push_str(line),
                pending(),
            ),
        );
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("the socket is bound").port();
        tokio::spawn(api::serve(listener, Port::default(), Arc::new(Api::new(client.clone(), 7))));
        Member { client, switch, log, port }
    }

    fn leads(&self) -> bool {
        let status = self.client.raft_status();
        status.leader == Some(status.id)
    }

    fn logged(&self) -> String {
        self.log.lock().expect("the lock is not poisoned").clone()
    }

    async fn await_leader(&self) {
        eventually_async("a leader", async || self.client.read().await.is_ok()).await;
    }

    async fn put(&self) -> Result<(), Failure> {
        self.client.propose(&Command::new(Op::Put(Put::new("key", "v".repeat(500).as_str())))).await.map(drop)
    }

    async fn status(&self, path: &'static str) -> u16 {
        let (status, _) = get(self.port, path).await;
        status
    }

    async fn get(&self, path: &'static str) -> String {
        let (_, body) = get(self.port, path).await;
        body
    }
}

/// Three members, the leader first.
async fn cluster() -> [Member; 3] {
    let hub = Hub::default();
    let mut members = [
        Member::start(0, hub.clone()).await,
        Member::start(1, hub.clone()).await,
        Member::start(2, hub).await,
    ];
    members[0].await_leader().await;
    members.sort_by_key(|member| !member.leads());
    members
}

#[tokio::test]
async fn a_leader_with_a_stalled_thread_resigns_and_fails_its_probes_until_it_recovers() {
    // The apply thread writes the file `committed`.
    for (files, thread) in [("", "log"), ("committed", "apply"), ("snapshot", "snapshot")] {
        let [stalled, other, _] = &cluster().await;
        stalled.switch.set(Some(Fault::Hang(files)));
        let message = format!("the {thread} thread has made no progress");
        // The probe names only the latest stall. If all files hang, another thread may stall after the log's.
        let in_probe = if files.is_empty() { "thread has made no progress" } else { &message };
        eventually_async(&message, async || {
            drop(StalledDisk.tolerate(other.put().await));
            let log = stalled.logged();
            let probe = stalled.get("/livez").await;
            if log.contains(&message) && probe.contains(in_probe) { Ok(()) } else { Err(probe + &log) }
        })
        .await;
        eventually_async("a new leader", async || !stalled.leads()).await;
        despite_async(StalledDisk, async || other.put().await).await;
        for probe in ["/livez", "/readyz", "/health"] {
            assert_eq!(stalled.status(probe).await, 503, "{probe}");
        }
        stalled.switch.set(None);
        eventually_async("recovery", async || stalled.get("/livez").await.ends_with("ok\n")).await;
        despite_async(StalledDisk, async || stalled.put().await).await;
    }
}

#[tokio::test]
async fn a_thread_that_stalls_after_another_is_logged_too() {
    let [stalled, other, _] = &cluster().await;
    for (files, thread) in [("committed", "apply"), ("", "log")] {
        stalled.switch.set(Some(Fault::Hang(files)));
        let message = format!("the {thread} thread has made no progress");
        eventually_async(&message, async || {
            drop(StalledDisk.tolerate(other.put().await));
            let log = stalled.logged();
            if log.contains(&message) { Ok(()) } else { Err(log) }
        })
        .await;
    }
    stalled.switch.set(None);
}

#[tokio::test]
#[ignore = "gate"]
async fn members_on_slow_disks_serve_and_name_the_cause() {
    let members = &cluster().await;
    // A sync outlasts both the longest election timeout and the least stall.
    members.iter().for_each(|member| member.switch.set(Some(Fault::SlowSyncs(Duration::from_millis(1200)))));
    for member in members {
        eventually_async("the warning", async || {
            drop(StalledDisk.tolerate(members[0].put().await));
            member.logged().contains("syncs of the log take")
        })
        .await;
        assert!(member.get("/metrics").await.contains("\ndkv_slow_disk 1\n"));
    }
    despite_async(StalledDisk, async || members[0].put().await).await;
}

/// The addresses and transports of three members. Only TCP admits peers and saves their log positions.
async fn tcp() -> (Vec<String>, Vec<Tcp>) {
    let mut addresses = Vec::new();
    let mut transports = Vec::new();
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        addresses.push(listener.local_addr().expect("the socket is bound").to_string());
        transports.push(Tcp::new(listener, Links::default()));
    }
    (addresses, transports)
}

/// The member keeps saving its peers' log positions, which needs no sync.
#[tokio::test]
#[ignore = "gate"]
async fn writes_to_other_files_do_not_hide_a_hung_log() {
    let (addresses, mut transports) = tcp().await;
    let mut start = |id| Member::start_at(id, &addresses, transports.remove(0));
    let mut members: [Member; 3] = tokio::join!(start(0), start(1), start(2)).into();
    members[0].await_leader().await;
    members.sort_by_key(|member| !member.leads());
    let [hung, other, _] = &members;
    hung.switch.set(Some(Fault::HangExcept("told")));
    let is_reported = async || {
        drop(StalledDisk.tolerate(other.put().await));
        let log = hung.logged();
        log.rfind("the log thread has made no progress") > log.rfind("stalled thread has ended")
    };
    eventually_async("a reported stall", is_reported).await;
    // The report must outlast the writes to the other file. One from before the fault may end meanwhile.
    delay_async(Purpose::Subject, Duration::from_secs(2)).await;
    eventually_async("a lasting stall", is_reported).await;
    for _ in 0..30 {
        delay_async(Purpose::Subject, Duration::from_millis(100)).await;
        assert!(is_reported().await, "the log still hangs");
    }
    hung.switch.set(None);
}

/// An idle member writes only when it admits a peer.
#[tokio::test]
async fn an_idle_member_notices_a_hung_disk_when_a_peer_starts() {
    let (addresses, mut transports) = tcp().await;
    let mut start = |id| Member::start_at(id, &addresses, transports.remove(0));
    let (hung, other) = tokio::join!(start(0), start(1));
    other.await_leader().await;
    hung.switch.set(Some(Fault::Hang("member")));
    let late = start(2).await;
    eventually_async("a failed probe", async || hung.get("/livez").await.contains("has made no progress"))
        .await;
    despite_async(StalledDisk, async || late.put().await).await;
    hung.switch.set(None);
}

#[tokio::test]
#[ignore = "gate"]
async fn a_healthy_voter_cannot_be_removed_while_another_cannot_append() {
    for (fault, injected) in [(Fault::Hang(""), StalledDisk), (Fault::Full("spare"), FullDisk)] {
        let [leader, healthy, faulty] = &cluster().await;
        faulty.switch.set(Some(fault));
        eventually_async("the fault shows", async || {
            injected.tolerate(leader.put().await).is_ok() && faulty.status("/health").await == 503
        })
        .await;
        // A member reports its full disk in its answer to a heartbeat. Its first read causes one, and its second read
        // reaches the leader after that answer.
        if matches!(fault, Fault::Full(_)) {
            for _ in 0..2 {
                despite_async(FullDisk, async || faulty.client.read().await).await;
            }
        }
        let remove =
            async |member: &Member| match leader.client.remove_member(member.client.raft_status().id).await {
                Err(MembershipError::Failed(failure)) => Err(failure),
                decision => Ok(decision),
            };
        let decision = despite_async(injected, async || remove(healthy).await).await;
        assert_eq!(decision, Err(MembershipError::TooFewStarted));
        // An attempt that has timed out may have removed the voter.
        let decision = despite_async(injected, async || remove(faulty).await).await;
        assert!(matches!(decision, Ok(()) | Err(MembershipError::NotFound)), "{decision:?}");
        despite_async(injected, async || leader.put().await).await;
        faulty.switch.set(None);
    }
}

#[tokio::test]
async fn writes_are_refused_while_most_disks_are_full() {
    let members = &cluster().await;
    members[1..].iter().for_each(|member| member.switch.set(Some(Fault::Full("spare"))));
    eventually_async("a refusal", async || {
        let outcome = members[0].put().await;
        drop(FullDisk.tolerate(outcome));
        outcome == Err(Failure::Refused(Refusal::NoRoom))
    })
    .await;
    assert!(members[0].client.has_space());
    members[1].switch.set(None);
    despite_async(FullDisk, async || members[0].put().await).await;
}
