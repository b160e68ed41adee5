//! A server from its directory to its stop: opens what it keeps, starts the threads, and runs the consensus task.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::Level;

use crate::codec::kv::note;
use crate::handoff::{Receiver, Sender, Watch, answer, queue, watch};
use crate::node::client::{Client, Standing};
use crate::node::group::apply;
use crate::node::group::driver::{Consensus, Ends, Pace};
use crate::node::group::log_writer;
use crate::node::group::recorder::{self, Recorder, now_us};
use crate::node::group::snapshot_worker;
use crate::node::membership::admission::{self, Arrival, Duty, Held, Roll};
use crate::node::membership::member_file::{self, Identity};
use crate::node::membership::metadata::{Note, Roster};
use crate::node::monitor::event_log;
use crate::node::monitor::metrics::Metrics;
use crate::node::monitor::quota;
use crate::node::storage::applied_hint::{self, Mark};
use crate::node::storage::bootstrap;
use crate::node::storage::corruption::REPLACE;
use crate::node::storage::disk::{Directory, Disk};
use crate::node::storage::preallocator;
use crate::node::storage::snapshots::Snapshots;
use crate::node::storage::wal::{OpenError, Wal};
use crate::node::transport::peers::Peers;
use crate::node::transport::{Newcomer, Transport};
use crate::raft::{Bytes, Configuration, Durable, Limits, Node, NodeId, Payload, Raft, SnapshotMeta};
use crate::recording::format::Start;
use crate::replica::{Replica, Rules, SnapshotPolicy};

/// As many requests of clients wait; more are refused.
const WAITING_REQUESTS_MAX: usize = 1 << 14;

/// As many packets of other members wait; more are lost.
const WAITING_PACKETS_MAX: usize = 1 << 13;

/// How often it is written down what the others have told.
const REMEMBERS_EVERY: Duration = Duration::from_secs(1);

/// How long a server that stops waits to be told why, and for what it still writes down.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// What a server is told when it starts.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Who it is, and in which cluster.
    pub identity: Identity,
    /// The members, itself included, as whoever starts it knows them, or as the cluster has told it that it joins.
    pub members: BTreeMap<NodeId, Note>,
    /// Whether these found the cluster: then a new directory begins with them as voters.
    pub is_founder: bool,
    /// What it tells the others of itself: its name, and where it is found.
    pub note: Note,
    /// Where others may be, by their names.
    pub addresses: BTreeMap<String, String>,
    /// Where it keeps everything.
    pub directory: PathBuf,
    /// How long members wait for each other.
    pub pace: Pace,
    /// When it takes snapshots.
    pub snapshots: SnapshotPolicy,
    /// How long a segment of its log is.
    pub segment_bytes: usize,
    /// How much memory its keys may take.
    pub quota_bytes: u64,
    /// Where to record what its replica is given, if that is wanted.
    pub recording: Option<recorder::Settings>,
}

/// A server that runs, by the rules that ship unless somebody plants a mistake in them.
pub struct Server<R = Raft> {
    /// To ask it.
    pub client: Client,
    consensus: Consensus<R>,
    news: Receiver<News>,
    note: Note,
    /// How long those who wait for something may take to hear of it, once the member is removed.
    farewell: Duration,
    roll: Sender<Duty>,
}

/// What a server has to say while it runs.
pub(crate) enum News {
    /// Something that its operator should know.
    Notice(String),
    /// Something that it must not survive.
    Failure(String),
    /// Whether one of another cluster is where this member should be.
    Stranger(NodeId, bool),
    /// Another member does not let it take part. Its start does not count then.
    Refusal(String),
    /// It takes part no more. Whoever waits for something may hear of it first.
    Farewell(String),
}

/// What went wrong before a server ran.
fn refuse(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(reason.to_string())
}

impl Server {
    /// Opens a directory, or begins a new one, asks the others whether the member may take part with it, and starts
    /// everything but the consensus task. `transport` brings packets to the others and from them.
    ///
    /// # Errors
    /// The directory is in use, another member's, or damaged, or another member remembers more than it does.
    pub async fn start(settings: &Settings, transport: impl Transport) -> io::Result<Server> {
        Server::start_on(Directory::take(&settings.directory)?, settings, transport).await
    }
}

impl<R: Rules> Server<R> {
    /// As [`start`](Server::start), with everything on `disk` instead of in the directory of the settings.
    ///
    /// # Errors
    /// As there.
    pub async fn start_on<D>(disk: D, settings: &Settings, transport: impl Transport) -> io::Result<Server<R>>
    where
        D: Disk<File: Send> + Send + Sync + 'static,
    {
        let id = settings.identity.member;
        let directory = Arc::new(disk);
        bootstrap::finish(&directory)?;
        let found = member_file::open(&directory)?;
        found.as_ref().map_or(Ok(()), |(_, record)| settings.identity.owns(record))?;
        let (wal, durable) = open_log(&directory, settings, found.is_none())?;
        let roll = Roll::begin(&directory, settings.identity, found, || getrandom::u64().map_err(refuse))?;
        let (own_start, held) = (roll.start(), Held::by(&durable));
        let snapshots = Snapshots::new(Arc::clone(&directory));
        let (mark, committed) = Mark::open(&directory, wal.id())?;
        let (store, configuration) = apply::begin(&snapshots, &durable, committed).map_err(refuse)?;
        let applied = store.applied().index;
        let roster = Roster { configuration, members: store.members().clone() };
        let started = Replica::restore(id, Limits::default(), settings.snapshots, &durable, applied);
        let others = others(started.0.node(), &roster, settings)?;

        let (asked, to_asked) = queue(WAITING_REQUESTS_MAX);
        let (packets, to_packets) = queue(WAITING_PACKETS_MAX);
        // Reports are as many as what was handed out; none may be lost.
        let (reports, to_reports) = queue(usize::MAX);
        let (log, to_log) = queue(usize::MAX);
        let (work, to_apply) = queue(usize::MAX);
        let (file_work, to_files) = queue(usize::MAX);
        let (tell, news) = queue(usize::MAX);
        let (arrivals, arrived) = queue(WAITING_PACKETS_MAX);
        let (spares, wanted) = queue(1);
        let (room, has_room) = watch(0, true);
        let (view, seen) = watch(applied, store.engine().clone());
        let (standing, stands) = watch(0, Standing::of(started.0.node()));
        let recorder = match &settings.recording {
            Some(recording) => {
                let start =
                    Start::new(now_us(), id, (Limits::default(), settings.snapshots), applied, &started.1);
                Recorder::begin(recording, start, durable, tell.clone())?
            }
            None => {
                drop(durable);
                Recorder::default()
            }
        };
        let metrics = Arc::new(Metrics::default());
        let (refusals, refused) = watch(0, BTreeMap::new());
        let (tell_held, holds) = watch(Held::default(), ());
        let (to_members, outgoing) = queue(usize::MAX);
        let (pass_on, passed_on) = queue(WAITING_REQUESTS_MAX);
        let (rosters, rostered) = watch(applied, roster.clone());

        let spawn = |name: &str, work: Box<dyn FnOnce() -> Result<(), String> + Send>| {
            let tell = tell.clone();
            thread::Builder::new().name(name.to_owned()).spawn(move || {
                if let Err(reason) = work() {
                    drop(tell.push(News::Failure(reason)));
                }
            })
        };
        let to_reports_of = reports.clone();
        spares.push(()).expect("nobody has asked for one yet");
        let syncs = Arc::clone(&metrics);
        spawn(
            "log",
            Box::new(move || {
                log_writer::run(wal, to_log, &to_reports_of, &spares, &syncs)
                    .map_err(|error| error.to_string())
            }),
        )?;
        let (for_spares, segment_bytes) = (Arc::clone(&directory), settings.segment_bytes);
        spawn(
            "spare",
            Box::new(move || {
                preallocator::run(&for_spares, segment_bytes, wanted, room);
                Ok(())
            }),
        )?;
        let (to_reports_of, loads, writes) =
            (reports.clone(), Snapshots::new(Arc::clone(&directory)), file_work.clone());
        spawn(
            "apply",
            Box::new(move || {
                apply::run((store, mark), to_apply, &loads, (view, rosters), roster, &writes, &to_reports_of)
            }),
        )?;
        spawn(
            "snapshots",
            Box::new(move || {
                snapshot_worker::run(snapshots, to_files, &reports).map_err(|error| error.to_string())
            }),
        )?;

        let client = Client {
            patience: settings.pace.patience,
            roster: rostered,
            founders: Arc::new(if settings.is_founder { settings.members.clone() } else { BTreeMap::new() }),
            asked,
            view: seen,
            standing: stands,
            room: has_room.clone(),
            quota_bytes: settings.quota_bytes,
            refused,
            metrics: Arc::clone(&metrics),
        };
        let (to_tell, to_roster) = (tell.clone(), client.roster.clone());
        spawn(
            "members",
            Box::new(move || {
                admission::run(roll, arrived, &to_roster, &to_tell, refusals)
                    .map_err(|error| error.to_string())
            }),
        )?;
        let newcomer = Newcomer {
            identity: settings.identity,
            start: own_start,
            held,
            holds,
            place: settings.note.told.clone(),
            others,
            outgoing,
            passed_on,
            packets,
            arrivals: arrivals.clone(),
            client: client.clone(),
            news: tell.clone(),
            patience: settings.pace.election,
            metrics: Arc::clone(&metrics),
        };
        transport.connect(newcomer).await.map_err(refuse)?;
        let (own, counted) = Arrival::own(settings.identity, own_start);
        if arrivals.push(Duty::Admit(own)).is_err() || counted.await.is_err() {
            return Err(refuse("its start cannot be counted"));
        }
        let ends = Ends {
            asked: to_asked,
            reports: to_reports,
            packets: to_packets,
            log,
            apply: work,
            files: file_work,
            standing,
            peers: Peers::new(to_members),
            holds: tell_held,
            passed_on: pass_on,
            room: has_room,
            metrics: Arc::clone(&metrics),
            recorder,
        };
        let seed = getrandom::u64().map_err(refuse)?;
        let consensus = Consensus::new(started, ends, settings.pace, seed);
        let (note, farewell) = (settings.note.clone(), settings.pace.election);
        Ok(Server { client, consensus, news, note, farewell, roll: arrivals })
    }

    /// Runs until it `is_to_stop`, and returns nothing; or until something fails that a server must not survive, and returns what.
    /// Tells what its operator should know meanwhile, and how much of a warning that is.
    pub async fn run(
        self,
        tell: impl Fn(Level, &str),
        is_to_stop: impl Future<Output = ()>,
    ) -> Option<String> {
        let Server { consensus, mut news, client, note, farewell, roll } = self;
        let room = client.room.clone();
        let ended = tokio::select! {
            () = is_to_stop => None,
            // The thread whose end it noticed has said why.
            () = consensus.run() => {
                Some(timeout(LAST_WORDS, listen(&mut news, &tell, farewell, &roll)).await.unwrap_or(None))
            }
            failure = listen(&mut news, &tell, farewell, &roll) => Some(failure),
            never = watch_room(room, &tell) => never,
            never = quota::watch(&client, &tell) => never,
            never = event_log::watch(&client, &tell) => never,
            never = client.lead_only_with_room() => never,
            never = keep_roll(&roll) => never,
            reason = client.take_part(&note) => {
                sleep(farewell).await;
                Some(Some(reason))
            }
        };
        // Nothing more is done with what the others tell from now on.
        drop(timeout(LAST_WORDS, remember(&roll)).await);
        ended.map(|failure| failure.unwrap_or_else(|| "a thread of the server ended".to_owned()))
    }
}

/// Passes on what there is to tell, up to a failure.
async fn listen(
    news: &mut Receiver<News>,
    tell: &impl Fn(Level, &str),
    farewell: Duration,
    roll: &Sender<Duty>,
) -> Option<String> {
    let mut batch = Vec::new();
    while news.take(&mut batch).await.is_ok() {
        for news in batch.drain(..) {
            match news {
                News::Notice(notice) => tell(Level::WARN, &notice),
                News::Stranger(member, is_there) => drop(roll.push(Duty::Miss(member, is_there))),
                News::Failure(reason) => return Some(reason),
                News::Refusal(reason) => {
                    let (done, discounted) = answer();
                    drop(roll.push(Duty::Discount(done)));
                    // If the disk fails, the member is refused all the same.
                    discounted.await.ok();
                    return Some(reason);
                }
                News::Farewell(reason) => {
                    sleep(farewell).await;
                    return Some(reason);
                }
            }
        }
    }
    None
}

/// Has it written down now and then what the others have told.
async fn keep_roll<N>(roll: &Sender<Duty>) -> N {
    loop {
        sleep(REMEMBERS_EVERY).await;
        remember(roll).await;
    }
}

/// Has it written down what the others have told. Returns when it is, or never will be.
async fn remember(roll: &Sender<Duty>) {
    let (done, written) = answer();
    drop(roll.push(Duty::Remember(done)));
    written.await.ok();
}

/// Tells when the disk is full, and when it no longer is.
async fn watch_room<N>(room: Watch<u64, bool>, tell: &impl Fn(Level, &str)) -> N {
    let mut seen = 0;
    while let Ok(now) = room.reached(seen + 1).await {
        seen = now.version;
        let line = if now.value {
            "there is room on the disk again"
        } else {
            "the disk is full: another member is to lead, and takes writes; if there is none, they are refused until there is room"
        };
        tell(Level::WARN, line);
    }
    // Whoever watched the disk has stopped with the log, which says why.
    pending().await
}

/// Where the other members may be, as far as the log says it, committed or not, and whoever starts this one.
fn others(
    node: &Node<Bytes, impl Rules>,
    roster: &Roster,
    settings: &Settings,
) -> io::Result<BTreeMap<NodeId, Vec<String>>> {
    let (id, mut known) = (node.id(), roster.clone());
    let notes = node.log().entries().filter_map(|entry| match &entry.payload {
        Payload::Command(command) => note(command),
        Payload::Noop | Payload::Configuration(_) => None,
    });
    notes.for_each(|note| known.members.set(note.member, note.note));
    known.configuration = node.configuration().clone();
    let own =
        known.note(id).map(|note| note.name).filter(|name| !name.is_empty() && *name != settings.note.name);
    if let Some(name) = own {
        let reason =
            format!("the directory is that of member {id:x}, {name}, and not of {}", settings.note.name);
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let listed = known.list(&settings.members).into_iter().map(|member| (member.id, member.note));
    let told = settings.members.iter().map(|(founder, note)| (*founder, note.clone()));
    let mut others: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (member, note) in listed.chain(told).filter(|(member, _)| *member != id) {
        let places = others.entry(member).or_default();
        places.extend(settings.addresses.get(&note.name).cloned());
        places.extend(note.peer_urls);
    }
    Ok(others)
}

fn open_log<D: Disk>(
    disk: &Arc<D>,
    settings: &Settings,
    is_new: bool,
) -> io::Result<(Wal<Arc<D>>, Durable<Bytes>)> {
    match Wal::open(Arc::clone(disk), settings.segment_bytes) {
        Ok((wal, durable)) => {
            let committed = applied_hint::Found::read(disk).in_log(wal.id());
            let (file, offset_bytes) = wal.end();
            applied_hint::is_reached(committed, &durable, file, offset_bytes)?;
            Ok((wal, durable))
        }
        Err(OpenError::Missing) if is_new => {
            let voters = settings.members.keys().copied().filter(|_| settings.is_founder);
            let configuration = Arc::new(Configuration::of_voters(voters));
            let snapshot = SnapshotMeta { configuration, ..SnapshotMeta::default() };
            let genesis = Durable { snapshot, ..Durable::empty() };
            let id = getrandom::u64().map_err(refuse)?;
            Ok((Wal::create(Arc::clone(disk), id, &genesis, settings.segment_bytes)?, genesis))
        }
        Err(OpenError::Missing) => Err(refuse(format_args!("its log is gone. {REPLACE}"))),
        Err(error) => Err(refuse(error)),
    }
}
