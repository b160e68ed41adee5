//! Flushes, switches and rewrites in every order, on a disk that fills, and the timers of a rewrite.
//!
//! The jobs are numbered, and the content of a store is the number of its latest job.

use std::collections::VecDeque;
use std::time::Duration;

use dkv::policy::flusher::{Flusher, Job, Rewriter, Writer};

use super::choices::{Checked, Counted, explore, for_all};

/// A store's number and its content.
type Store = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fault {
    Full,
    Broken,
}

/// A request for a rewrite, with the jobs and the rewrites that had begun before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Request {
    jobs: u8,
    rewrites: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Shell {
    now: Duration,
    jobs: VecDeque<Job<u8, u8>>,
    requests: Vec<Request>,
    queued_jobs: u8,
    open_requests: u8,
    live: Store,
    is_marked: bool,
    published: Store,
    publications: u32,
    donated: Option<Store>,
    /// The stores that are neither live nor retired, and those that are retired and not removed.
    leaked: u8,
    retired: u8,
    /// The content of the new store of a rewrite, and the latest request that this rewrite can satisfy.
    rewrite: Option<(u8, Request)>,
    rewrites: u8,
    satisfied: Option<Request>,
    /// What a write to that new store meets.
    fault: Option<Fault>,
    is_bloated: bool,
    is_idle: bool,
    is_conversion_paused: bool,
    has_waited: bool,
}

impl Writer<u8, u8> for Shell {
    type Batch = u8;
    type Old = ();
    type Error = Fault;

    fn write(&mut self, flush: u8) -> Result<u8, Fault> {
        assert_eq!(flush, self.live.1 + 1, "jobs are done in order");
        assert!(self.is_marked, "a store in use is marked as live");
        self.live.1 = flush;
        Ok(flush)
    }

    fn publish(&mut self) {
        self.published = self.live;
        self.publications += 1;
    }

    fn donate(&mut self, batch: Option<u8>) {
        let is_other_store = self.donated.is_none_or(|(store, _)| store != self.live.0);
        assert!(is_other_store || batch == Some(self.live.1), "the donor gets every flush");
        self.donated = Some(self.live);
    }

    fn repeat(&mut self, batch: &u8) -> Result<(), Fault> {
        let Some((content, _)) = &mut self.rewrite else { return Ok(()) };
        self.fault.map_or(Ok(()), Err)?;
        assert_eq!(std::mem::replace(content, *batch) + 1, *batch, "a rewrite gets every flush");
        Ok(())
    }

    fn switch(&mut self, next: u8) {
        assert_eq!(next, self.live.1 + 1, "jobs are done in order");
        self.live = (self.live.0 + 1, next);
        // The apply loop has opened this store itself.
        self.published = self.live;
        self.is_marked = false;
        self.rewrite = None;
        self.leaked += 1;
    }

    fn go_live(&mut self) {
        self.is_marked = true;
    }

    fn retire(&mut self, _: ()) {
        self.leaked -= 1;
        self.retired += 1;
    }
}

impl Rewriter<u8, u8, Request> for Shell {
    fn now(&self) -> Duration {
        self.now
    }

    fn next_job(&mut self, may_wait: bool) -> Option<Job<u8, u8>> {
        self.has_waited |= may_wait && self.jobs.is_empty();
        self.jobs.pop_front()
    }

    fn take_requests(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.requests)
    }

    fn answer(&mut self, request: Request, is_done: bool) {
        let is_freed = self.retired == 0
            && self.satisfied.is_some_and(|it| it.jobs >= request.jobs && it.rewrites >= request.rewrites);
        assert!(if is_done { is_freed } else { self.fault == Some(Fault::Full) }, "the answer is true");
        self.open_requests -= 1;
    }

    fn is_bloated(&mut self, is_idle: bool) -> Result<bool, Fault> {
        self.is_idle = is_idle;
        Ok(self.is_bloated)
    }

    fn is_conversion_paused(&self) -> bool {
        self.is_conversion_paused
    }

    fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// A rewrite has two steps.
    fn rewrite(&mut self) -> Result<Option<()>, Fault> {
        let Some((content, satisfied)) = self.rewrite else {
            self.rewrite = Some((self.live.1, Request { jobs: self.live.1, rewrites: self.rewrites }));
            self.rewrites += 1;
            return self.fault.map_or(Ok(None), Err);
        };
        assert_eq!(content, self.live.1, "a rewrite that has missed a flush does not go on");
        self.fault.map_or(Ok(()), Err)?;
        self.rewrite = None;
        self.satisfied = Some(satisfied);
        self.live.0 += 1;
        self.leaked += 1;
        self.is_bloated = false;
        Ok(Some(()))
    }

    fn log_rewrite(&mut self) -> Result<(), Fault> {
        Ok(())
    }

    fn cancel_rewrite(&mut self) -> Result<(), Fault> {
        assert_eq!(self.fault, Some(Fault::Full), "any other failure stops the member");
        self.rewrite = None;
        Ok(())
    }

    fn remove_unread(&mut self) -> Result<(), Fault> {
        self.retired = 0;
        Ok(())
    }

    fn is_full(error: &Fault) -> bool {
        *error == Fault::Full
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    flusher: Flusher<u8, u8, Request>,
    shell: Shell,
}

impl State {
    fn new() -> State {
        let mut shell = Shell::default();
        State { flusher: Flusher::start(&mut shell), shell }
    }

    fn queue(&mut self, job: fn(u8) -> Job<u8, u8>) {
        self.shell.queued_jobs += 1;
        self.shell.jobs.push_back(job(self.shell.queued_jobs));
    }

    fn turn(&mut self) -> Checked {
        let before = self.shell.clone();
        if let Err(fault) = self.flusher.turn(&mut self.shell) {
            ensure!(fault == Fault::Broken, "a rewrite that does not fit stops the member");
            *self = State::new();
            return Ok(());
        }
        let shell = &mut self.shell;
        ensure!(shell.published == shell.live, "the apply loop lacks the base {:?}", shell.live);
        ensure!(shell.donated == Some(shell.live), "the donor lacks the base {:?}", shell.live);
        ensure!(shell.leaked == 0, "an old store is never removed");
        ensure!(shell.fault.is_none() || shell.rewrite.is_none(), "a failed rewrite keeps its space");
        ensure!(shell.live.1 == shell.queued_jobs.min(before.live.1 + 1), "a turn does not do one job");
        let has_waited = std::mem::take(&mut shell.has_waited);
        ensure!(!has_waited || before.rewrite.is_none(), "a rewrite waits for a job");
        let has_work =
            before.rewrite.is_some() || before.open_requests > 0 || before.live.1 < before.queued_jobs;
        ensure!(has_waited || has_work, "an idle flusher spins");
        Ok(())
    }

    /// Lets this many seconds pass, with two turns in each.
    fn wait(&mut self, seconds: u64, has_writes: bool) -> Checked {
        for _ in 0..2 * seconds {
            self.shell.now += Duration::from_millis(500);
            if has_writes {
                self.queue(Job::Flush);
            }
            self.turn()?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Turn,
    Flush,
    Switch,
    Defragment,
    Disk(Option<Fault>),
}

pub(super) fn jobs_and_rewrites() -> Counted {
    use Action::*;
    // In the second state a rewrite is due without a request.
    let mut bloated = State::new();
    bloated.shell.is_bloated = true;
    bloated.turn()?;
    bloated.shell.now += Duration::from_secs(6);
    let actions =
        [Turn, Flush, Switch, Defragment, Disk(None), Disk(Some(Fault::Full)), Disk(Some(Fault::Broken))];
    explore([State::new(), bloated], 8, |state, choices| {
        let shell = &mut state.shell;
        match choices.pick("action", &actions) {
            Turn => state.turn()?,
            Flush => state.queue(Job::Flush),
            Switch => state.queue(Job::Switch),
            Defragment => {
                shell.open_requests += 1;
                shell.requests.push(Request { jobs: shell.queued_jobs, rewrites: shell.rewrites });
            }
            Disk(fault) => shell.fault = fault,
        }

        let mut busy = state.clone();
        busy.wait(10, true)?;
        ensure!(busy.shell.open_requests == 0, "steady writes keep a request waiting");
        Ok(())
    })
}

pub(super) fn timers() -> Counted {
    for_all(|choices| {
        let mut state = State::new();
        let has_writes = choices.flip("has writes");
        let is_paused = choices.flip("a conversion waits");
        state.shell.is_conversion_paused = is_paused;
        state.wait(7, has_writes)?;
        ensure!(state.shell.is_idle != has_writes, "the store counts as idle: {}", state.shell.is_idle);
        let wakeups = state.shell.publications - u32::from(state.shell.queued_jobs);
        ensure!(wakeups == 7 * u32::from(is_paused), "the apply loop is woken {wakeups} times in 7 s");

        // The store is too large for a while, fills again, and then stays too large.
        for seconds in [choices.pick("first seconds", &[0, 2, 4]), 5] {
            state.shell.is_bloated = false;
            state.wait(1, has_writes)?;
            state.shell.is_bloated = true;
            state.wait(seconds, has_writes)?;
        }
        ensure!(state.shell.rewrites == 0, "a store is rewritten before it has been too large for 5 s");
        let is_full = choices.flip("the disk is full");
        state.shell.fault = is_full.then_some(Fault::Full);
        state.wait(1, has_writes)?;
        ensure!(state.shell.rewrites == 1, "a store that is too large is not rewritten");
        state.wait(58, has_writes)?;
        ensure!(state.shell.rewrites == 1, "a rewrite is repeated within a minute");
        state.shell.fault = None;
        state.wait(4, has_writes)?;
        ensure!(!state.shell.is_bloated && state.shell.retired == 0, "the space is not freed after a minute");
        Ok(())
    })
}
