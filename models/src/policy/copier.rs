//! The orders, faults and timers of a copy, and a donor with several recipients. The engine model checks the rows.

use std::sync::Arc;
use std::time::Duration;

use dkv::checkpoint::FlushId;
use dkv::checkpoint::copy::{Answer, Cursor, Donor, Fetch};
use dkv::host::{CopyWork, Input};
use dkv::policy::copier::{Copier, Event, Executor, Piece, take_accepted};
use dkv::raft::{EntryId, Index, NodeId, SnapshotMeta};

use super::choices::{Checked, Choices, Counted, explore, for_all};
use super::fixtures::id;

const FULL: &str = "the disk is full";
const BROKEN: &str = "the disk has failed";

/// The free space of a disk that is too small for the copy, and of one that is large enough.
const SCARCE_BYTES: u64 = 1 << 20;
const AMPLE_BYTES: u64 = 2 << 20;

/// A copy is the entry that it has reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Shell {
    call: Option<(NodeId, Fetch<()>, Duration)>,
    stores: u8,
    fault: Option<&'static str>,
    secured: Option<u64>,
    reported: Option<EntryId>,
    /// What has happened in this step.
    failed: Option<EntryId>,
    has_met_fault: bool,
    handed_over: Option<u64>,
}

impl Shell {
    fn write(&mut self) -> Result<(), &'static str> {
        assert_eq!(self.reported, None, "a reported copy must not change");
        self.has_met_fault |= self.fault.is_some();
        self.secured = None;
        self.fault.map_or(Ok(()), Err)
    }
}

impl Executor<(), u64> for Shell {
    type Rows = u64;
    type Error = &'static str;

    fn call(&mut self, donor: NodeId, fetch: Fetch<()>, pause: Duration) {
        assert!(self.call.replace((donor, fetch, pause)).is_none(), "one call is open at a time");
    }

    fn abandon_call(&mut self) {
        self.call = None;
    }

    fn create(&mut self) -> Result<u64, &'static str> {
        self.write()?;
        self.stores += 1;
        Ok(0)
    }

    fn add(&mut self, copy: &mut u64, applied: u64) -> Result<(), &'static str> {
        assert_eq!(*copy + 1, applied, "a piece continues its copy");
        self.write().map(|()| *copy = applied)
    }

    fn secure(&mut self, copy: &mut u64) -> Result<EntryId, &'static str> {
        self.write()?;
        self.secured = Some(*copy);
        Ok(id(*copy))
    }

    fn discard(&mut self, _: u64) -> Result<(), &'static str> {
        assert_eq!(self.reported, None, "the log may name a reported copy");
        self.stores -= 1;
        Ok(())
    }

    fn hand_over(&mut self, copy: u64) {
        self.stores -= 1;
        self.handed_over = Some(copy);
    }

    fn report(&mut self, report: Input) {
        match report {
            Input::Copied(last) => {
                assert!(self.reported.replace(last).is_none(), "a verdict precedes the next report")
            }
            Input::SnapshotFailed(_, checkpoint, _) => self.failed = Some(checkpoint),
            _ => unreachable!("a copier does not report {report:?}"),
        }
    }

    fn log(&mut self, _: Event) {}

    fn size_bytes(&self, copy: &u64) -> u64 {
        *copy
    }

    fn free_bytes(&self) -> Option<u64> {
        let without_copy = if self.fault == Some(FULL) { SCARCE_BYTES } else { AMPLE_BYTES };
        Some(without_copy - u64::from(self.stores) * SCARCE_BYTES)
    }

    fn require_space(&self, needed_bytes: u64) -> Result<(), &'static str> {
        if self.free_bytes() < Some(needed_bytes) { Err(FULL) } else { Ok(()) }
    }

    fn is_full(error: &&'static str) -> bool {
        *error == FULL
    }
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    copier: Copier<(), u64>,
    shell: Shell,
    goal: Option<(NodeId, EntryId)>,
    /// The time, when the donor was last heard or chosen, and when a copy last filled the disk, in seconds.
    now: u64,
    heard_at: u64,
    filled_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Reach(u64, u64),
    Cancel,
    Accept,
    Decline,
    Piece,
    NoPiece,
    CallFails,
    Wait(u64),
    Disk(Option<&'static str>),
}

/// A donor sends one entry in each piece, and starts over for a cursor of another donor.
fn piece(donor: NodeId, fetch: &Fetch<()>) -> Option<Piece<(), u64>> {
    let Fetch::After(cursor) = fetch else { return None };
    let number = 1 + cursor.as_ref().filter(|it| it.flush.lineage == donor.0).map_or(0, |it| it.applied.0);
    let cursor = Cursor { flush: FlushId { lineage: donor.0, number }, applied: Index(number), rest: None };
    Some(Piece { is_start: number == 1, cursor, rows: number })
}

impl State {
    fn step(&mut self, action: Action) -> Checked {
        let before = self.shell.clone();
        let mut answer = None;
        let mut order = None;
        let mut must_fail = false;
        match (action, &before.call) {
            (Action::Wait(seconds), _) => self.now += seconds,
            (Action::Disk(fault), _) => self.shell.fault = fault,
            (Action::Reach(donor, index), _) => {
                order = Some(CopyWork::Reach(NodeId(donor), id(index)));
                if self.goal.replace((NodeId(donor), id(index))).is_none_or(|(old, _)| old.0 != donor) {
                    self.heard_at = self.now;
                    self.filled_at.take_if(|at| self.now >= *at + 300 || before.fault != Some(FULL));
                    must_fail = self.filled_at.is_some();
                }
            }
            (Action::Cancel, _) => order = self.goal.take().map(|_| CopyWork::Cancel),
            (Action::Accept, _) if self.shell.reported.take().is_some() => {
                order = Some(CopyWork::Accepted);
                self.goal = None;
            }
            (Action::Decline, _) => order = self.shell.reported.take().map(|_| CopyWork::Declined),
            (Action::Piece | Action::NoPiece, Some((donor, fetch, _))) => {
                answer = Some(Ok(piece(*donor, fetch).filter(|_| action == Action::Piece)));
                self.heard_at = self.now;
            }
            (Action::CallFails, Some(_)) => {
                answer = Some(Err("the connection has ended"));
                must_fail = self.now > self.heard_at + 60;
            }
            _ => {}
        }
        let is_fruitless = matches!(answer, Some(Ok(None) | Err(_)));
        self.shell.call.take_if(|_| answer.is_some());
        let outcome = self.copier.step(Duration::from_secs(self.now), answer, order, &mut self.shell);

        let has_met_fault = std::mem::take(&mut self.shell.has_met_fault);
        ensure!(
            outcome.is_err() == (has_met_fault && before.fault == Some(BROKEN)),
            "a step ends with {outcome:?}"
        );
        if outcome.is_err() {
            *self = State::default();
            return Ok(());
        }
        if has_met_fault {
            self.filled_at = Some(self.now);
        }
        let failed = self.goal.take_if(|_| must_fail || has_met_fault).map(|(_, checkpoint)| checkpoint);
        ensure!(self.shell.failed.take() == failed, "the failure of {failed:?} should be reported");
        let accepted = before.secured.filter(|_| order == Some(CopyWork::Accepted));
        ensure!(self.shell.handed_over.take() == accepted, "the copy {accepted:?} should be handed over");
        self.check(&before, is_fruitless)
    }

    fn check(&self, before: &Shell, is_fruitless: bool) -> Checked {
        let Shell { call, stores, secured, reported, .. } = &self.shell;
        ensure!(reported.is_none() || *reported == secured.map(id), "a reported copy is not durable");
        let called = call.as_ref().map(|(donor, ..)| *donor);
        let donor = self.goal.filter(|_| reported.is_none()).map(|(donor, _)| donor);
        ensure!(called == donor, "the copier calls {called:?}, not {donor:?}");
        ensure!(*stores <= u8::from(self.goal.is_some() || reported.is_some()), "a useless copy stays");
        ensure!(
            self.goal.is_none() || *stores >= before.stores,
            "a copy is discarded, although it can go on"
        );
        let is_calm = |pause: &Duration| (10..=500).contains(&pause.as_millis());
        ensure!(
            !is_fruitless || call.iter().all(|(.., pause)| is_calm(pause)),
            "a call is repeated as {call:?}"
        );
        Ok(())
    }
}

pub(super) fn orders_and_faults() -> Counted {
    use Action::*;
    let orders = [Reach(1, 1), Reach(1, 2), Reach(2, 2), Cancel, Accept, Decline];
    let events =
        [Piece, NoPiece, CallFails, Wait(40), Wait(270), Disk(None), Disk(Some(FULL)), Disk(Some(BROKEN))];
    let actions = [&orders[..], &events].concat();
    explore([State::default()], 11, |state, choices| state.step(choices.pick("action", &actions)))
}

/// A load takes its own copy, discards the earlier ones that have arrived, and keeps the later ones.
pub(super) fn loads() -> Counted {
    const LOADED: u64 = 3;
    for_all(|choices: &mut Choices| {
        let checkpoints = Vec::from_iter((1..=5).filter(|_| choices.flip("is a checkpoint")));
        let arrived_count = choices.pick("copies have arrived", &Vec::from_iter(0..=checkpoints.len()));
        let is_file = !checkpoints.contains(&LOADED);
        let snapshot =
            SnapshotMeta { last: id(LOADED), size_bytes: u64::from(is_file), ..SnapshotMeta::default() };

        let mut coming = checkpoints.iter().map(|index| (id(*index), *index));
        let mut accepted = Vec::from_iter(coming.by_ref().take(arrived_count));
        let mut discarded = Vec::new();
        let wait = || match coming.next() {
            Some((last, index)) if !is_file && index <= LOADED => Ok(vec![(last, index)]),
            _ => Err("the load waits for a copy that it does not need"),
        };
        let taken = take_accepted(&snapshot, &mut accepted, wait, |index| {
            discarded.push(index);
            Ok(())
        })?;

        ensure!(taken == (!is_file).then_some(LOADED), "the load takes {taken:?}");
        ensure!(discarded.iter().all(|index| *index < LOADED), "the load discards {discarded:?}");
        ensure!(accepted.iter().all(|(_, index)| *index > LOADED), "the load keeps {accepted:?}");
        let remaining = accepted.into_iter().chain(coming).map(|(_, index)| index);
        let all = Vec::from_iter(discarded.into_iter().chain(taken).chain(remaining));
        ensure!(all == checkpoints, "only {all:?} are discarded, loaded or kept");
        Ok(())
    })
}

/// A donor keeps exactly the flushes that some recipient needs and that fit, so no recipient disturbs another.
pub(super) fn recipients() -> Counted {
    const KEPT_BYTES: u64 = 3;
    for_all(|choices: &mut Choices| {
        let mut donor = Donor::<Arc<u64>>::new(FlushId::default(), KEPT_BYTES);
        // A flush is its size. For each recipient: the flush that it has, and the one that its last request named.
        let mut flushes: Vec<Arc<u64>> = Vec::new();
        let mut has: [Option<u64>; 3] = [None; 3];
        let mut named = has;
        for _ in 0..7 {
            let fits = |flushes: &[Arc<u64>], after: u64| {
                flushes[after as usize..].iter().map(|size| **size).sum::<u64>() <= KEPT_BYTES
            };
            if let Some(to) = choices.pick("asks", &[None, Some(0), Some(1), Some(2)]) {
                let flush = |number| FlushId { number, ..FlushId::default() };
                let cursor = has[to].map(|number| Cursor {
                    flush: flush(number),
                    applied: Index(number),
                    rest: None::<()>,
                });
                match donor.answer(NodeId(to as u64), cursor) {
                    Answer::Start(flush) => {
                        ensure!(named[to].is_none(), "recipient {to} starts over, although its flushes fit");
                        has[to] = Some(flush.number);
                        named[to] = has[to];
                    }
                    Answer::Changes(flush, changes, _) => {
                        let is_next = Some(flush.number - 1) == has[to]
                            && Arc::ptr_eq(&changes, &flushes[flush.number as usize - 1]);
                        ensure!(is_next, "recipient {to} gets the wrong flush");
                        named[to] = has[to].replace(flush.number);
                    }
                    Answer::UpToDate | Answer::Rows(..) => {
                        ensure!(has[to] == Some(flushes.len() as u64), "recipient {to} misses a flush");
                        named[to] = has[to];
                    }
                }
            } else {
                let flush = Arc::new(choices.pick("flushes bytes", &[1, 2]));
                donor.flushed(Arc::clone(&flush), *flush);
                flushes.push(flush);
                named = named.map(|named| named.filter(|after| fits(&flushes, *after)));
            }
            let kept = flushes.iter().filter(|flush| Arc::strong_count(flush) > 1).count();
            let needed = named.iter().flatten().min().map_or(0, |after| flushes.len() - *after as usize);
            ensure!(kept == needed, "the donor keeps {kept} flushes, and its recipients need {needed}");
        }
        Ok(())
    })
}
