//! States and actions as text, for the Explorer and for counterexamples. `a=e0@3` is the key `a` with the value `e0`
//! from revision 3.

use std::collections::BTreeMap;
use std::fmt;

use dkv::kv::{Key, LeaseId, Record};
use dkv::takeover::{AccountsMark, Alarm, Command, Event, Next, Progress, Step};

use super::etcd::parts;
use super::state::{Action, ClientAction, LeaderAction, Poll, Request, Session, Stage, State};

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(", "))
}

fn record(key: &Key, record: &Record) -> String {
    let text = format!("{}={}@{}", key.escape_ascii(), record.value.escape_ascii(), record.mod_revision.0);
    if record.lease == LeaseId::NONE { text } else { format!("{text} with lease {}", record.lease.0) }
}

fn event(event: &Event) -> String {
    match parts(event) {
        (key, Some(new)) => record(key, new),
        (key, None) => format!("delete {}@{}", key.escape_ascii(), event.revision.0),
    }
}

fn leases(leases: &BTreeMap<LeaseId, u64>) -> String {
    list(leases.iter().map(|(id, seconds)| format!("{} for {seconds} s", id.0)))
}

fn content(keys: &BTreeMap<Key, Record>, granted: &BTreeMap<LeaseId, u64>, accounts: AccountsMark) -> String {
    let keys = list(keys.iter().map(|(key, it)| record(key, it)));
    let enabled = if accounts.is_enabled { "on" } else { "off" };
    format!("keys {keys}, leases {}, authentication {enabled} at {}", leases(granted), accounts.revision)
}

fn fence(alarm: &Alarm) -> String {
    format!("fence {}.{}", alarm.member >> 32, alarm.member as u32)
}

fn step(step: &Step) -> String {
    match step {
        Step::Begin { compacted, .. } => format!("Begin (compacted at {})", compacted.0),
        Step::Batch { number, events, is_partial } => {
            let kind = if *is_partial { "partial Batch" } else { "Batch" };
            format!("{kind} {number} {}", list(events.iter().map(event)))
        }
        Step::End { revision, .. } => format!("End at revision {}", revision.0),
        Step::Accounts(accounts) => format!("Accounts at {}", accounts.summary.revision),
        Step::Leases { granted, ended } => {
            let granted = granted.iter().map(|it| format!("grant {} for {} s", it.id.0, it.ttl_seconds));
            format!("Leases {}", list(granted.chain(ended.iter().map(|id| format!("end {}", id.0)))))
        }
        Step::Switch { attempt, revision } => format!("Switch {attempt} at revision {}", revision.0),
        _ => format!("{step:?}"),
    }
}

fn command(command: &Command) -> String {
    match command {
        Command::Start { .. } => "Start".to_owned(),
        Command::Hold { attempt, .. } => format!("Hold {attempt}"),
        Command::Cancel { attempt, .. } => format!("Cancel {attempt}"),
        Command::Compact(revision) => format!("Compact {}", revision.0),
        Command::Open(session) => format!("Open {session}"),
        Command::Step { session, step: inner } => format!("{} of session {session}", step(inner)),
        _ => format!("{command:?}"),
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Proposal(proposed) => f.write_str(&command(proposed)),
            Request::Raise(alarm) => write!(f, "raise {}", fence(alarm)),
            Request::Lift(alarm) => write!(f, "lift {}", fence(alarm)),
            Request::Write(number) => write!(f, "write {number}"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Leader(action) => write!(f, "the leader {action}"),
            Action::Client(action) => write!(f, "{action}"),
            Action::Send { request, is_late: false } => write!(f, "the command runs `{request}`"),
            Action::Send { request, is_late: true } => write!(f, "the command sends `{request}` and dies"),
            Action::Arrive(request) => write!(f, "`{request}` arrives late"),
            Action::RaiseForeignFence => f.write_str("another cluster fences etcd"),
            Action::Sweep => f.write_str("dkv sweeps its compacted history"),
        }
    }
}

impl fmt::Display for LeaderAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open => f.write_str("proposes a new session"),
            Self::TakeSnapshot => f.write_str("takes a snapshot of etcd"),
            Self::Receive(last) => write!(f, "receives the changes up to revision {last}"),
            Self::FindWatchCompacted => f.write_str("finds its watch compacted"),
            Self::FindSessionClosed => f.write_str("finds its session closed"),
            Self::Commit(_, proposed) => write!(f, "commits `{}`", command(proposed)),
            Self::DelayBatch => f.write_str("has its oldest batch delayed or lost"),
            Self::ListLeases => f.write_str("lists etcd's leases"),
            Self::CopyLeases => f.write_str("proposes the listed leases"),
            Self::CopyCompaction => f.write_str("proposes etcd's compaction"),
            Self::CopyAccounts => f.write_str("proposes etcd's accounts"),
            Self::Switch(_, Next::Fence(alarm)) => write!(f, "sends {}", fence(alarm)),
            Self::Switch(_, Next::Survey) => f.write_str("surveys etcd"),
            Self::Switch(_, Next::Await(revision)) => write!(f, "waits for revision {}", revision.0),
            Self::Switch(_, Next::Propose(proposed)) => write!(f, "proposes `{}`", step(proposed)),
            Self::Switch(_, Next::Cancel(reason)) => write!(f, "proposes to cancel: {reason}"),
            Self::Switch(attempt, Next::Stop) => write!(f, "finds that attempt {attempt} has ended"),
            Self::ConfirmFence => f.write_str("gets its fence raised"),
            Self::TimeOut => f.write_str("runs out of time, and proposes to cancel"),
            Self::Crash => f.write_str("crashes"),
        }
    }
}

impl fmt::Display for ClientAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AskEtcd(request) => write!(f, "a client of etcd runs `{request}`"),
            Self::Route { write, lags: false } => write!(f, "a member routes `{write}`"),
            Self::Route { write, lags: true } => {
                write!(f, "a member that has missed the start routes `{write}`")
            }
            Self::Execute { is_reply_lost: false } => f.write_str("etcd answers the forwarded write"),
            Self::Execute { is_reply_lost: true } => {
                f.write_str("etcd's reply to the forwarded write is lost")
            }
            Self::TimeOut => f.write_str("the forwarded write times out on its way"),
            Self::BeginRead => f.write_str("a member routes a read"),
            Self::AskRevision => f.write_str("the member asks for etcd's revision"),
            Self::AnswerRead => f.write_str("the member answers the read"),
            Self::Watch => f.write_str("dkv's watcher receives its events"),
        }
    }
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {} ", self.id)?;
        match &self.stage {
            Stage::Opening => f.write_str("opens"),
            Stage::NeedsSnapshot => f.write_str("needs a snapshot"),
            Stage::Preparing(snapshot) => write!(f, "has a snapshot of revision {}", snapshot.revision().0),
            Stage::Ending => f.write_str("has proposed its snapshot"),
            Stage::Watching { from, .. } => write!(f, "watches from revision {from}"),
        }?;
        match &self.poll {
            Poll::Idle => Ok(()),
            Poll::Listed(listed) => write!(f, ", has listed the leases {}", leases(listed)),
            Poll::Fencing(_, alarm) => write!(f, ", has sent {}", fence(alarm)),
            Poll::Switching(_, Progress::Surveyed(it)) => {
                write!(f, ", has surveyed revision {}", it.revision.0)
            }
            Poll::Switching(attempt, _) => write!(f, ", has fenced etcd for attempt {attempt}"),
        }?;
        self.proposals
            .iter()
            .try_for_each(|(_, proposed)| write!(f, "\n         awaits {}", command(proposed)))
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let State { etcd, store, writer, .. } = self;
        if let Some((property, detail)) = &self.violation {
            writeln!(f, "VIOLATED {property}: {detail}")?;
        }
        let alarms = list(etcd.alarms.iter().map(fence));
        writeln!(
            f,
            "etcd     revision {}, compacted at {}, alarms {alarms}",
            etcd.revision().0,
            etcd.compacted
        )?;
        writeln!(
            f,
            "         {}",
            content(&etcd.keys_at(etcd.revision()), &etcd.leases, etcd.accounts_mark())
        )?;

        let takeover = store.takeover();
        let session = takeover.session.map_or("none".to_owned(), |id| id.to_string());
        write!(f, "dkv      revision {}, compacted at {}, ", store.revision().0, store.compacted())?;
        writeln!(f, "{}, attempt {}, session {session}", takeover.phase.name(), takeover.attempts)?;
        writeln!(
            f,
            "         {}",
            content(&store.keys_at(store.revision()), &store.leases(), store.accounts_mark())
        )?;

        if let Some(session) = &self.session {
            writeln!(f, "leader   {session}")?;
        }
        if writer.is_forwarded {
            writeln!(f, "writer   write {} is on its way to etcd", writer.current)?;
        }
        if let Some(reader) = self.reader {
            let awaited = reader.source.map_or("etcd".to_owned(), |it| format!("revision {}", it.0));
            writeln!(f, "reader   began at revision {}, waits for {awaited}", reader.least.0)?;
        }
        if let Some(watcher) = &self.watcher {
            writeln!(f, "watcher  waits for revision {}", watcher.next.0)?;
        }
        self.late.iter().try_for_each(|request| writeln!(f, "late     {request}"))
    }
}
