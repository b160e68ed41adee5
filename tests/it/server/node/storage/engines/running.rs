//! A server on a thread of this process, which a test can stop and start again.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dkv::handoff::block_on;
use dkv::kv::View;
use dkv::machine::{Level, Meta};
use dkv::node::client::Client;
use dkv::node::disk::Directory;
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::links::Links;
use dkv::node::server::{Extras, Server, Settings};
use dkv::node::tcp::Tcp;
use dkv::node::transport::{Faults, Faulty, Hub};
use dkv::node::{EngineKind, SharedEngine};
use dkv::raft::Index;
use dkv::replica::{Failure, SnapshotPolicy};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::put;
use crate::kit::engines::{DISK_WORKS, SMALL_CACHE_BYTES};
use crate::kit::in_process;
use crate::kit::{OFTEN, bind_when_free, poll};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a member that takes a snapshot every `every_entries` entries.
pub(super) fn settings(id: u64, addresses: &[String], directory: PathBuf, every_entries: u64) -> Settings {
    let snapshots = SnapshotPolicy { every_entries, keep_entries: 1, ..SnapshotPolicy::default() };
    Settings { snapshots, ..in_process::settings(id, REQUEST_TIMEOUT, directory, addresses) }
}

/// The settings of a sole member on a simulated disk.
pub(super) fn alone(every_entries: u64) -> Settings {
    settings(0, &[String::new()], PathBuf::new(), every_entries)
}

pub(super) fn extras(kind: EngineKind) -> Extras {
    Extras::default().engine(kind).cache_bytes(SMALL_CACHE_BYTES)
}

pub(super) fn key(number: usize) -> String {
    format!("key{number:05}")
}

/// From level 3 on, every second value is stored apart.
pub(super) fn value(number: usize) -> Vec<u8> {
    vec![number as u8; if number.is_multiple_of(2) { 300 } else { 600 }]
}

/// Asserts that a view has the first `count` keys.
#[track_caller]
pub(super) fn assert_has(view: &SharedEngine, count: usize) {
    for number in 0..count {
        let found = view.get(key(number).as_bytes()).expect(DISK_WORKS);
        assert!(found.is_some_and(|kv| *kv.record.value == value(number)), "key {number} of {count} is lost");
    }
}

/// Where a server runs.
pub(super) enum Site {
    Simulated(Arc<SimulatedDisk>),
    /// In the directory of its settings, with TCP and these faults.
    Real(Faults),
}

pub(super) struct Running {
    pub(super) client: Client,
    runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Option<String>>,
}

impl Running {
    /// Starts the only member on a simulated disk.
    pub(super) fn start(disk: &SimulatedDisk, settings: &Settings, extras: &Extras) -> io::Result<Running> {
        Running::start_at(Site::Simulated(Arc::new(disk.clone())), settings.clone(), extras.clone())
    }

    pub(super) fn start_at(site: Site, settings: Settings, extras: Extras) -> io::Result<Running> {
        let (started, start) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime starts");
            let ended = runtime.block_on(async {
                let server = match &site {
                    Site::Simulated(disk) => {
                        Server::start_on_with(Arc::clone(disk), &settings, &extras, Hub::default()).await?
                    }
                    Site::Real(faults) => {
                        let listener =
                            bind_when_free(async || TcpListener::bind(&settings.note.told).await).await;
                        let transport = Tcp::new(listener, Links::default());
                        let transport = Faulty { transport, faults: faults.clone(), seed: 0 };
                        Server::start_with(&settings, &extras, transport).await?
                    }
                };
                drop(started.send(Ok((server.client.clone(), Handle::current()))));
                Ok(server.run(|_, _| (), async { drop(stopped.await) }).await)
            });
            drop(runtime);
            poll(OFTEN, "the worker threads end", || match &site {
                Site::Simulated(disk) => Arc::strong_count(disk) == 1,
                Site::Real(_) => Directory::take(&settings.directory).is_ok(),
            });
            ended.map_err(|error: io::Error| drop(started.send(Err(error)))).ok().flatten()
        });
        let (client, runtime) = start.recv().expect("the server does not panic")?;
        Ok(Running { client, runtime, stop, thread })
    }

    /// Stops the server, and waits for its threads. Returns its error if it had stopped by itself.
    pub(super) fn end(self) -> Option<String> {
        let Running { client, stop, thread, .. } = self;
        drop((client, stop));
        thread.join().expect("the server does not panic")
    }

    #[track_caller]
    pub(super) fn stop(self) {
        assert_eq!(self.end(), None);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    pub(super) fn try_put(&self, number: usize) -> Result<(), Failure> {
        block_on(self.client.propose(&put(key(number).as_str(), value(number)))).map(drop)
    }

    /// Puts these keys all at once. Each put must succeed.
    pub(super) fn put_all(&self, numbers: std::ops::Range<usize>) {
        let client = self.client.clone();
        let all = self.runtime.spawn(async move {
            let one = |number| {
                let client = client.clone();
                let command = put(key(number).as_str(), value(number));
                async move { client.propose(&command).await.map(drop) }
            };
            numbers.map(one).collect::<JoinSet<_>>().join_all().await
        });
        for outcome in block_on(all).expect("the server runs") {
            outcome.expect("the put succeeds");
        }
    }

    /// A linearizable read.
    pub(super) fn read(&self) -> SharedEngine {
        block_on(self.client.read()).expect("the read succeeds")
    }

    pub(super) fn await_level_2(&self) {
        poll(OFTEN, "the level rises", || Meta::of(&self.read()).expect(DISK_WORKS).level >= Level::HISTORY);
    }

    /// The last entry of the latest snapshot or checkpoint.
    pub(super) fn snapshot(&self) -> Index {
        block_on(self.client.status()).expect("the server runs").snapshot
    }
}

/// A disk with the first `count` keys, most of which the log no longer has.
pub(super) fn disk_with_keys(extras: &Extras, count: usize) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let server = Running::start(&disk, &alone(4), extras).expect(DISK_WORKS);
    server.await_level_2();
    server.put_all(0..count);
    let applied = server.read().position().applied.index;
    poll(OFTEN, "the log is purged", || {
        server.try_put(0).expect(DISK_WORKS);
        server.snapshot() >= applied
    });
    server.try_put(0).expect("the record of the snapshot is synced before this entry");
    server.stop();
    disk
}
