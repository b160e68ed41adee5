//! The states and actions of the model, and how an entry reaches the store.

use std::collections::{BTreeMap, BTreeSet};

use dkv::kv::{LeaseId, Revision};
use dkv::machine::{Lease, Refusal};
use dkv::takeover::{AccountsMark, Alarm, Batcher, Command, Progress, Step, TakeoverError};

use super::etcd::Etcd;
use super::scenarios::Budget;
use super::store::Store;
use super::watcher::Watcher;
use super::{Checked, audit};
use crate::machine::{Violation, ensure};
use crate::support::hashed::Hashed;

#[derive(Clone, PartialEq, Hash)]
pub(crate) struct State {
    pub(super) etcd: Hashed<Etcd>,
    pub(super) store: Hashed<Store>,
    /// After the switch, what etcd would hold if it had taken dkv's writes. Only the checks read it.
    pub(super) successor: Option<Hashed<Etcd>>,
    /// etcd's accounts at the latest survey. Only the checks read them.
    pub(super) surveyed: AccountsMark,
    pub(super) session: Option<Session>,
    /// The requests whose senders have given up or died. Each may arrive at any time, or never.
    pub(super) late: BTreeSet<Request>,
    /// How many requests the client of etcd has made.
    pub(super) etcd_requests: usize,
    pub(super) writer: Writer,
    pub(super) reader: Option<Reader>,
    pub(super) watcher: Option<Hashed<Watcher>>,
    pub(super) budget: Budget,
    /// The witness that the last action has shown.
    pub(super) shown: Option<&'static str>,
    pub(super) violation: Option<Violation>,
}

/// What the leader has in memory.
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) stage: Stage,
    pub(super) poll: Poll,
    /// The proposals that await their replies, sorted by task and then by age.
    pub(super) proposals: Vec<(Task, Hashed<Command>)>,
}

/// The concurrent tasks of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Task {
    /// Copies the keys.
    Keys,
    /// Copies leases and compactions, and switches.
    Poll,
    /// Copies the users.
    Accounts,
}

/// The progress of [`Task::Keys`].
#[derive(Clone, PartialEq, Hash)]
pub(super) enum Stage {
    Opening,
    NeedsSnapshot,
    /// It has this snapshot, and waits for `Begin` or `Clear`.
    Preparing(Hashed<Etcd>),
    /// It has proposed all batches of the snapshot, and `End`.
    Ending,
    /// etcd's next response starts at `from`. The session has the revisions up to `known`.
    Watching {
        batcher: Batcher,
        from: u64,
        known: u64,
    },
}

/// The progress of [`Task::Poll`].
#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) enum Poll {
    Idle,
    /// etcd has listed these leases.
    Listed(BTreeMap<LeaseId, u64>),
    /// The request for this attempt's fence is on its way.
    Fencing(u32, Alarm),
    Switching(u32, Progress),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Request {
    Proposal(Hashed<Command>),
    Raise(Alarm),
    Lift(Alarm),
    /// The forwarded write with this number.
    Write(usize),
}

/// The client that writes through dkv.
#[derive(Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Writer {
    /// The number of its current write.
    pub(super) current: usize,
    /// Whether that write is on its way to etcd.
    pub(super) is_forwarded: bool,
    /// One bit for each write that either store has applied.
    pub(super) applied: u8,
}

/// A linearizable read through dkv.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) struct Reader {
    /// The latest revision of either store when the read began.
    pub(super) least: Revision,
    /// The revision that etcd has reported.
    pub(super) source: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Leader(LeaderAction),
    Client(ClientAction),
    /// `dkv takeover` sends a request, or the leader lifts a fence. A late request outlives its sender.
    Send {
        request: Request,
        is_late: bool,
    },
    /// A late request arrives.
    Arrive(Request),
    RaiseForeignFence,
    Sweep,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaderAction {
    Open,
    TakeSnapshot,
    /// The watch brings the changes up to this revision.
    Receive(u64),
    FindWatchCompacted,
    FindSessionClosed,
    /// The oldest proposal of a task is applied and answered.
    Commit(Task, Hashed<Command>),
    /// The oldest batch is lost, or is overtaken by the next proposal.
    DelayBatch,
    ListLeases,
    CopyLeases,
    CopyCompaction,
    CopyAccounts,
    /// Does what [`Progress::next`] has decided for this attempt.
    Switch(u32, dkv::takeover::Next),
    ConfirmFence,
    TimeOut,
    /// The leader dies or is deposed, or one of its calls gets no reply.
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ClientAction {
    AskEtcd(&'static str),
    /// A member routes a write. A member that lags has not seen the start.
    Route {
        write: &'static str,
        lags: bool,
    },
    /// etcd executes the forwarded write.
    Execute {
        is_reply_lost: bool,
    },
    /// The member gives up before the forwarded write has arrived.
    TimeOut,
    BeginRead,
    AskRevision,
    AnswerRead,
    Watch,
}

impl State {
    /// The violated property, if there is one.
    pub(crate) fn broken(&self) -> Option<&'static str> {
        self.violation.as_ref().map(|(property, _)| *property)
    }

    /// The joint history of both stores.
    pub(super) fn reference(&self) -> &Etcd {
        self.successor.as_ref().unwrap_or(&self.etcd)
    }

    pub(super) fn raise(&mut self, alarm: Alarm) {
        self.etcd = self.etcd.changed(|etcd| _ = etcd.alarms.insert(alarm));
    }

    /// Applies a command, and returns whether the store has accepted it. `probes` checks that a refusal has no effect.
    pub(super) fn commit(&mut self, command: &Command) -> Checked<bool> {
        let mut store = Store::clone(&self.store);
        if let Err(refusal) = store.execute(command) {
            // This etcd never loses a change, so any other refusal would stop a valid takeover.
            let is_late = matches!(
                refusal,
                Refusal::Takeover(TakeoverError::Outdated | TakeoverError::AlreadyFinished)
            );
            ensure!(valid_steps_are_accepted, is_late, "{command:?} gets {refusal:?}");
            return Ok(false);
        }
        audit::check_tokens(&self.store, &store)?;
        self.store = store.into();

        let Command::Step { step, .. } = command else { return Ok(true) };
        match step {
            Step::Batch { is_partial: true, .. } => self.shown = Some("revision_is_divided"),
            Step::Clear if self.store.takeover().clearing.is_some() => self.shown = Some("clear_is_divided"),
            Step::Leases { ended, .. } if !ended.is_empty() => self.shown = Some("lease_ends"),
            Step::End { .. } => self.shown = Some("copy_ends"),
            Step::Switch { attempt, .. } => self.switch(*attempt)?,
            _ => {}
        }
        Ok(true)
    }

    fn switch(&mut self, attempt: u32) -> Checked {
        self.shown = Some(if attempt == 1 { "switches" } else { "later_attempt_switches" });
        self.successor = Some(self.etcd.changed(|etcd| etcd.alarms.clear()));

        // A fenced etcd still acknowledges keep-alives, so each lease may have had one just now.
        let now = self.store.machine.applied().index;
        let aged = Lease::all(self.store.view()).flatten().find(|lease| lease.renewed != now);
        ensure!(no_write_lost, aged.is_none(), "the switch does not renew {aged:?}");
        let own = self.store.accounts_mark();
        ensure!(accounts_match, own == self.surveyed, "dkv switches with {own:?}, not {:?}", self.surveyed);
        Ok(())
    }
}
