//! Evaluates the commands of a takeover.
//!
//! The partial batches of a large revision wait in the rows `state/takeover/NUMBER` of the `Meta` table.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::string::String;
use alloc::vec::Vec;

use super::TakeoverError::{self, *};
use super::command::{Command, Event, Grant, Step};
use super::rules::Rules;
use super::state::{KEY, Phase, Source, State, malformed};
use crate::core::auth::Accounts;
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::geo;
use crate::core::kv::{self, EngineError, Key, LeaseId, Revision, after_prefix};
use crate::core::machine::{
    self, Decoded, Effects, Halt, Lease, Level, Meta, Mirror, Refusal, Row, RowChange, TTL_SECONDS_MAX,
    Table, TableEngine, Tables, commit_rows,
};
use crate::core::raft::Index;

const STAGED: &[u8] = b"state/takeover/";

/// Whether a command changes the keys or the leases, which a mirror must leave to etcd. This match has no wildcard, so
/// that a new command does not compile until it is listed.
pub(crate) fn is_local_write(command: &Decoded<'_>) -> bool {
    use machine::Command::*;
    let Decoded::Other(command) = command else { return true };
    match command {
        Store(command) => !matches!(command.op, kv::Op::NoOp | kv::Op::Note(_)),
        Put(_) | Txn(_) | Grant { .. } | Revoke(_) | Renew(_) | Expire { .. } => true,
        // A compaction changes no key, and a cluster that runs out of space needs it.
        Compact(_) => false,
        Raise { .. } | Tick(_) | Configure(_) | ReadLease { .. } | ReleaseReadLease(_) => false,
        Limit(_) | CountQuota => false,
    }
}

/// Checks that a store can start or resume to follow the etcd with this cluster id.
pub fn check_start(view: &impl Tables, cluster: u64) -> Result<(), Halt> {
    if Meta::of(view)?.level < Level::EPOCHS {
        return Err(Refusal::LevelTooLow.into());
    }
    let state = State::of(view)?;
    require(state.phase != Phase::Finished, AlreadyFinished)?;
    let links = geo::State::of(view)?;
    require(links.peers.is_empty() && links.spaces.is_empty(), HasLinks)?;

    // Even a deleted key has used a revision, which would then have two meanings.
    let is_empty = view.position().revision == Revision::FIRST && Lease::all(view).next().is_none();
    match state.phase {
        Phase::None => require(is_empty, HasData),
        _ => require(state.source.cluster == cluster, OtherSource),
    }
}

/// Returns what the command of entry `index` changes.
pub(crate) fn evaluate<R: Rules>(
    view: &impl Tables,
    index: Index,
    command: Command,
) -> Result<Effects, Halt> {
    let state = State::of(view)?;
    let mut entry = Evaluation { view, state, mirror: Mirror::new(view, index)?, rows: Vec::new() };
    entry.command::<R>(command)?;
    let mut effects = entry.mirror.finish();
    effects.rows.extend(entry.rows);
    effects.rows.push(entry.state.to_change());
    Ok(effects)
}

/// A command in the middle of its evaluation.
struct Evaluation<'a, V> {
    view: &'a V,
    state: State,
    mirror: Mirror<'a, V>,
    rows: Vec<RowChange>,
}

impl<V: Tables> Evaluation<'_, V> {
    fn command<R: Rules>(&mut self, command: Command) -> Result<(), Halt> {
        let phase = self.state.phase;
        match command {
            Command::Start { source, fence_tag } => self.start(source, fence_tag)?,
            _ if phase == Phase::None => return Err(NotStarted.into()),
            _ if phase == Phase::Finished => return Err(AlreadyFinished.into()),
            Command::Hold { attempt, millis } => {
                let is_next = self.state.attempts.checked_add(1) == Some(attempt);
                require(phase == Phase::Following && is_next, Outdated)?;
                self.state.phase = Phase::Switching;
                self.state.attempts = attempt;
                self.state.hold_millis = millis;
                self.state.cancelled = None;
            }
            Command::Cancel { attempt, reason } => {
                require(self.state.is_attempting(attempt), Outdated)?;
                self.cancel(reason);
            }
            Command::Abort => {
                self.set_session(None)?;
                self.state.phase = Phase::Aborted;
            }
            Command::Compact(revision) => self.mirror.compact(revision)?,
            Command::Open(session) => {
                require(phase.is_running(), Outdated)?;
                // The new session does not know for how long the writes have waited.
                if phase == Phase::Switching {
                    self.cancel("the leader has changed, or has lost its connection to etcd".into());
                }
                self.set_session(Some(session))?;
            }
            Command::Step { session, step } => {
                require(R::session_is_open(session, self.state.session), Outdated)?;
                self.step::<R>(step)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, source: Source, fence_tag: u32) -> Result<(), Halt> {
        check_start(self.view, source.cluster)?;
        self.state.source = source;
        // The fences of earlier attempts must stay recognizable.
        if self.state.attempts == 0 {
            self.state.fence_tag = fence_tag;
        }
        if !self.state.phase.is_running() {
            self.state.phase = Phase::Copying;
        }
        Ok(())
    }

    fn cancel(&mut self, reason: String) {
        assert_eq!(self.state.phase, Phase::Switching, "only an attempt that is under way is cancelled");
        self.state.phase = Phase::Following;
        self.state.cancelled = Some(reason);
    }

    fn set_session(&mut self, session: Option<u64>) -> Result<(), EngineError> {
        self.state.session = session;
        self.state.batches = 0;
        // The next session sends the whole revision again.
        self.rows.extend(unstage(self.view)?);
        Ok(())
    }

    fn step<R: Rules>(&mut self, step: Step) -> Result<(), Halt> {
        let phase = self.state.phase;
        match step {
            Step::Begin { compacted, accounts } => self.begin::<R>(compacted, accounts)?,
            Step::Clear => {
                let from = self.state.clearing.take().ok_or(Outdated)?;
                self.state.clearing = self.mirror.clear(&from)?;
            }
            Step::Batch { number, events, is_partial } => {
                self.require_next::<R>(number)?;
                self.state.batches += 1;
                if is_partial && R::stages_partial_batches() {
                    self.stage(number, &events)?;
                } else {
                    self.apply(events)?;
                    self.compact_at_floor()?;
                }
            }
            Step::End { batches, revision, compacted } => {
                require(phase == Phase::Copying, Outdated)?;
                self.require_next::<R>(batches)?;
                // The last revisions have no events if they are compacted.
                self.mirror.advance(revision)?;
                self.compact_at_floor()?;
                self.mirror.compact(compacted)?;
                self.state.phase = Phase::Following;
            }
            // The attempt has compared the accounts, or will find that they differ.
            Step::Accounts(_) if phase == Phase::Switching => {}
            Step::Accounts(accounts) => self.rows.extend(accounts.adopt(self.view)?),
            Step::Leases { granted, ended } => self.set_leases(&granted, &ended)?,
            Step::Switch { attempt, revision } => self.switch::<R>(attempt, revision)?,
        }
        Ok(())
    }

    fn begin<R: Rules>(&mut self, compacted: Revision, accounts: Accounts) -> Result<(), Halt> {
        require(matches!(self.state.phase, Phase::Copying | Phase::Following), Outdated)?;
        self.state.phase = Phase::Copying;
        self.rows.extend(unstage(self.view)?);
        // The accounts come first, so that no key is ever here without its protection.
        self.rows.extend(accounts.adopt(self.view)?);

        let revision = self.view.position().revision;
        if compacted <= revision {
            // The snapshot has every later change. But it cannot complete a copy that was compacted further.
            return require(revision >= self.state.floor, Diverged);
        }
        self.state.floor = compacted;
        self.state.clearing = R::clears_before_copy().then(|| "".into());
        self.mirror.skip_to(compacted)
    }

    /// A copy lacks the records that the changes at its floor have replaced. So the entry that reaches the floor must
    /// hide the revision before it from reads, and end the watchers that want those records.
    fn compact_at_floor(&mut self) -> Result<(), Halt> {
        let floor = self.state.floor;
        // The floor is the first revision until a compacted snapshot is copied.
        let is_reached = Revision::FIRST < floor && floor <= self.mirror.revision();
        if is_reached { self.mirror.compact(floor) } else { Ok(()) }
    }

    fn require_next<R: Rules>(&self, number: u64) -> Result<(), Halt> {
        require(R::batch_is_next(number, self.state.batches) && self.state.clearing.is_none(), Outdated)
    }

    /// Keeps a part of a revision until the rest arrives.
    fn stage(&mut self, number: u64, events: &Vec<Event>) -> Result<(), Halt> {
        let row = Row { bytes: to_bytes(events).into(), ..Row::default() };
        let mut size_bytes = row.bytes.len();
        for found in staged(self.view) {
            size_bytes += found?.1.bytes.len();
        }
        require(size_bytes <= TakeoverError::REVISION_BYTES_MAX, RevisionTooLarge)?;
        let key = [STAGED, &number.to_be_bytes()].concat();
        self.rows.push(RowChange::new(Table::Meta, key.as_slice().into(), Some(row)));
        Ok(())
    }

    /// Applies the staged changes, and then these.
    fn apply(&mut self, events: Vec<Event>) -> Result<(), Halt> {
        for found in staged(self.view) {
            let earlier: Vec<Event> = from_bytes(&found?.1.bytes).map_err(malformed)?;
            earlier.into_iter().try_for_each(|event| self.apply_one(event))?;
        }
        self.rows.extend(unstage(self.view)?);
        events.into_iter().try_for_each(|event| self.apply_one(event))
    }

    fn apply_one(&mut self, Event { revision, change }: Event) -> Result<(), Halt> {
        // Each revision of a running etcd has an event, so a watch that skips one has lost it. A snapshot skips the
        // revisions that were compacted, or bumped by a restore.
        let may_skip = self.state.phase == Phase::Copying;
        require(may_skip || revision <= self.mirror.revision().next(), Diverged)?;
        self.mirror.apply(revision, change, self.state.floor)
    }

    fn set_leases(&mut self, granted: &[Grant], ended: &[LeaseId]) -> Result<(), Halt> {
        for &Grant { id, ttl_seconds } in granted {
            require(id != LeaseId::NONE && (1..=TTL_SECONDS_MAX).contains(&ttl_seconds), Diverged)?;
            self.mirror.set_lease(id, ttl_seconds);
        }
        for &id in ended {
            // A batch may have attached a key since the leader looked.
            if !Lease::has_keys(self.view, id)? {
                self.mirror.end_lease(id);
            }
        }
        Ok(())
    }

    fn switch<R: Rules>(&mut self, attempt: u32, revision: Revision) -> Result<(), Halt> {
        require(R::switch_counts(self.state.is_attempting(attempt)), Outdated)?;
        require(R::has_last_revision(self.view.position().revision, revision), Diverged)?;
        // The keep-alives went to etcd, and any lease may have had one just now.
        for lease in Lease::all(self.view) {
            let Lease { id, ttl_seconds, .. } = lease?;
            self.mirror.set_lease(id, ttl_seconds);
        }
        self.state.phase = Phase::Finished;
        self.state.switched_at = Some(revision);
        Ok(self.set_session(None)?)
    }
}

fn require(holds: bool, error: TakeoverError) -> Result<(), Halt> {
    if holds { Ok(()) } else { Err(error.into()) }
}

/// The rows of the partial batches, in order.
fn staged(view: &impl Tables) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
    view.rows_before(Table::Meta, STAGED.into(), after_prefix(STAGED))
}

/// The changes that remove those rows.
fn unstage(view: &impl Tables) -> Result<Vec<RowChange>, EngineError> {
    staged(view).map(|found| Ok(RowChange::new(Table::Meta, found?.0, None))).collect()
}

/// Prepares a mirror for a cluster that is recovered from one member. That member may have missed the switch. So the new
/// cluster neither takes writes nor lifts a fence, and an operator must start the takeover again.
pub fn suspend(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let state = State::of(engine)?;
    if !state.phase.is_mirror() {
        return Ok(());
    }
    let state = State { phase: Phase::Aborted, attempts: 0, session: None, ..state };
    commit_rows(engine, alloc::vec![state.to_change()])
}

/// Makes a store independent of etcd, for a cluster that is restored from a backup. An incomplete copy is
/// [suspended](suspend) instead.
pub fn detach(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let state = State::of(engine)?;
    if state.phase == Phase::None {
        return Ok(());
    }
    // If it went on, it would use the original cluster's fences, and could lift the one behind which that has switched.
    if engine.position().revision < state.floor {
        return suspend(engine);
    }
    let mut rows = unstage(engine)?;
    rows.push(RowChange::new(Table::Meta, KEY.into(), None));
    commit_rows(engine, rows)
}
