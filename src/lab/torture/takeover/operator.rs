//! The operator: starts, aborts and finishes the takeover under faults, and requires progress once they are healed.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::check::TakeoverActivity;
use super::command::{Commands, REQUEST_TIMEOUT, Running, STEP_TIMEOUT, stuck};
use super::etcd::{Etcd, NAMES};
use super::faults::DELAY_MS;
use crate::core::raft::Bytes;
use crate::lab::torture::Kind;
use crate::lab::torture::error::Error;
use crate::lab::torture::history::PROBE;
use crate::lab::torture::nemesis::{Nemesis, slow};
use crate::lab::torture::requests::{FENCED, endpoint, execute, within};
use crate::lab::torture::streams::Streams;
use crate::sim::history::{Call, Step};

/// How many keys etcd gets at first. No client changes them, so only a copy brings them to dkv.
const INITIAL_KEYS: usize = 16;

/// After this many failed attempts, `finish` runs without faults.
const DISTURBED_ATTEMPTS_MAX: u64 = 4;

/// How often the operator looks for the moment of a fault.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What happens while dkv follows etcd.
#[derive(Clone, Copy)]
enum Incident {
    DkvFault,
    EtcdFault,
    Abort,
    Outrun,
}

pub(super) struct Operator<'a> {
    pub(super) nemesis: Nemesis<'a>,
    pub(super) etcd: Etcd,
    pub(super) commands: Commands,
    pub(super) activity: TakeoverActivity,
    /// How many writes the operator has sent to etcd.
    probes: usize,
}

impl<'a> Operator<'a> {
    pub(super) fn new(nemesis: Nemesis<'a>, etcd: Etcd, commands: Commands) -> Operator<'a> {
        Operator { nemesis, etcd, commands, activity: TakeoverActivity::default(), probes: 0 }
    }

    /// Puts the first keys into etcd, and waits until nothing would stop the takeover.
    pub(super) async fn prepare(&mut self) -> Result<(), Error> {
        for _ in 0..INITIAL_KEYS {
            self.wait_for_etcd().await?;
        }
        self.repeat("check").await
    }

    /// Starts the takeover with a fault during the copy, and waits until dkv follows.
    pub(super) async fn start_under_fault(&mut self) -> Result<(), Error> {
        let (strike, leader) = self.aim().await;
        let mut command = self.commands.spawn("start", &[])?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut moment = "after `start`";
        while !command.has_exited() && Instant::now() < deadline {
            if self.commands.is_in_phase(leader, "copying").await {
                moment = "during the copy";
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        sleep(self.nemesis.between(0, 3 * DELAY_MS)).await;
        self.disturb(Kind::DisturbStart, strike, &mut command, moment).await?;
        if !self.succeeds(command).await? {
            self.repeat("start").await?;
        }
        (self.nemesis.log)("dkv follows etcd");
        Ok(())
    }

    /// Causes every incident once in a random order, and then random ones until `end`.
    pub(super) async fn follow(&mut self, streams: &mut Streams, end: Duration) -> Result<(), Error> {
        let all = [Incident::DkvFault, Incident::EtcdFault, Incident::Abort, Incident::Outrun];
        let mut missing = all.to_vec();
        self.let_clients_work().await?;
        while !missing.is_empty() || self.nemesis.recorder.now() < end {
            let random = &mut self.nemesis.random;
            let incident = match missing.len() {
                0 => *random.pick(&all),
                count => missing.swap_remove(random.below(count as u64) as usize),
            };
            match incident {
                Incident::DkvFault => self.disturb_dkv().await?,
                Incident::EtcdFault => self.disturb_etcd().await?,
                Incident::Abort => self.abort_and_resume().await?,
                Incident::Outrun => self.outrun(streams).await?,
            }
            self.let_clients_work().await?;
        }
        Ok(())
    }

    async fn disturb_dkv(&mut self) -> Result<(), Error> {
        let kind = *self.nemesis.random.pick(&self.nemesis.kinds);
        self.nemesis.inject_and_heal(kind).await
    }

    async fn abort_and_resume(&mut self) -> Result<(), Error> {
        let from = self.nemesis.recorder.now();
        let what = self.nemesis.announce("the takeover is aborted and started again".to_owned());
        self.repeat("abort").await?;
        self.wait_for_etcd().await?;
        let pause = self.nemesis.between(0, 300);
        self.nemesis.wait(pause).await?;
        self.repeat("start").await?;
        self.nemesis.recorder.fault(Kind::Abort.name(), what, from);
        Ok(())
    }

    /// Compacts revisions in etcd that dkv lacks, so that dkv must copy again.
    async fn outrun(&mut self, streams: &mut Streams) -> Result<(), Error> {
        let from = self.nemesis.recorder.now();
        let is_aborted = self.nemesis.random.chance(500);
        let state = if is_aborted { "the takeover is aborted" } else { "dkv is down" };
        let what = self.nemesis.announce(format!("etcd compacts while {state}"));
        if is_aborted {
            self.repeat("abort").await?;
        } else {
            self.nemesis.members.kill_all().await;
        }
        let missed = self.wait_for_etcd().await?;
        self.wait_for_etcd().await?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !streams.compact_source_past(missed).await {
            self.pause_before_retry(deadline, "etcd does not compact".to_owned()).await?;
        }
        self.heal().await?;
        self.nemesis.recorder.fault(Kind::Outrun.name(), what, from);
        if is_aborted { self.start_under_fault().await } else { Ok(()) }
    }

    /// Tries to switch until that succeeds.
    pub(super) async fn finish(&mut self) -> Result<(), Error> {
        self.repeat("status").await?;
        let mut has_switched = self.finish_in_haste().await?;
        for attempt in 0..DISTURBED_ATTEMPTS_MAX {
            if has_switched {
                break;
            }
            self.let_clients_work().await?;
            has_switched = if self.nemesis.random.chance(150) {
                self.finish_and_abort().await?
            } else {
                self.finish_under_fault(attempt).await?
            };
        }
        self.activity.attempts += u64::from(!has_switched);
        // The command must also succeed if dkv has already switched.
        self.repeat("finish").await?;
        self.activity.switched_by = Some(self.nemesis.recorder.tick());
        (self.nemesis.log)("dkv has switched");
        Ok(())
    }

    /// Gives `finish` too little time for the slow network. Returns whether dkv has switched all the same.
    async fn finish_in_haste(&mut self) -> Result<bool, Error> {
        let from = self.nemesis.recorder.now();
        let timeout = format!("{}ms", self.nemesis.random.between(1, DELAY_MS));
        let what = self.nemesis.announce(format!("`finish` gets a timeout of {timeout}"));
        self.nemesis.proxy.set(|_, _| Some(slow(DELAY_MS)));
        let mut command = self.commands.spawn("finish", &["--timeout", &timeout])?;
        let was_fenced = self.wait_for_fence(&mut command).await;
        let has_switched = self.settle(command, was_fenced).await?;
        self.heal().await?;
        self.nemesis.recorder.fault(Kind::DisturbFinish.name(), what, from);
        Ok(has_switched)
    }

    /// Injects a fault once `finish` has fenced etcd. Returns whether dkv has switched.
    async fn finish_under_fault(&mut self, attempt: u64) -> Result<bool, Error> {
        let (strike, _) = self.aim().await;
        let mut command = self.commands.spawn("finish", &[])?;
        let was_fenced = self.wait_for_fence(&mut command).await;
        // An early fault cancels the switch. Each one comes later, so that one meets the entry that switches.
        sleep(self.nemesis.between(attempt * DELAY_MS, attempt * 3 * DELAY_MS)).await;
        let moment = if was_fenced { "just after `finish` has fenced etcd" } else { "after `finish`" };
        self.disturb(Kind::DisturbFinish, strike, &mut command, moment).await?;
        self.settle(command, was_fenced).await
    }

    /// Lets `abort` race with `finish`. Returns whether dkv has switched.
    async fn finish_and_abort(&mut self) -> Result<bool, Error> {
        let from = self.nemesis.recorder.now();
        let what = self.nemesis.announce("`abort` races with `finish`".to_owned());
        self.nemesis.proxy.set(|_, _| Some(slow(DELAY_MS)));
        let mut finish = self.commands.spawn("finish", &[])?;
        let delay = self.nemesis.between(0, 16 * DELAY_MS);
        timeout(delay, self.wait_for_fence(&mut finish)).await.ok();
        let abort = self.commands.spawn("abort", &[])?;
        let was_fenced = self.wait_for_fence(&mut finish).await;
        if self.succeeds(abort).await? {
            self.wait_for_etcd().await?;
        }
        self.heal().await?;
        self.nemesis.recorder.fault(Kind::DisturbFinish.name(), what, from);
        let has_switched = self.settle(finish, was_fenced).await?;
        if !has_switched {
            self.repeat("start").await?;
        }
        Ok(has_switched)
    }

    /// Returns false if the command exits before a fence is seen.
    async fn wait_for_fence(&self, command: &mut Running) -> bool {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !self.etcd.is_fenced().await {
            if command.has_exited() || Instant::now() > deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Returns whether an attempt to finish has switched. If not, dkv must lift the fence without another command.
    async fn settle(&mut self, finish: Running, was_fenced: bool) -> Result<bool, Error> {
        self.activity.attempts += 1;
        if self.succeeds(finish).await? {
            return Ok(true);
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !self.commands.is_in_phase(0, "finished").await {
            // The switch of a killed command may still be on its way to the fence.
            let reason = match self.probe(self.probes % NAMES.len()).await {
                Ok(_) if self.commands.is_in_phase(0, "switching").await => {
                    "dkv is still switching".to_owned()
                }
                Ok(_) => {
                    self.activity.cancelled += u64::from(was_fenced);
                    return Ok(false);
                }
                Err(status) => format!("dkv has not switched, and etcd answers: {}", status.message()),
            };
            self.pause_before_retry(deadline, reason).await?;
        }
        Ok(true)
    }

    /// Injects faults into both stores until `end`, at least one each. Every member of etcd must then still be fenced.
    pub(super) async fn serve_alone(&mut self, end: Duration) -> Result<(), Error> {
        self.let_clients_work().await?;
        loop {
            self.disturb_etcd().await?;
            self.disturb_dkv().await?;
            if self.nemesis.recorder.now() >= end {
                break;
            }
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        for (member, name) in NAMES.into_iter().enumerate() {
            // If etcd acknowledges the write, the check of the history reports that.
            while let Err(status) = self.probe(member).await
                && status.message() != FENCED
            {
                self.pause_before_retry(deadline, format!("{name} answers: {}", status.message())).await?;
            }
        }
        Ok(())
    }

    /// Waits until dkv serves a linearizable read, and a little longer. Faults in a row would starve its clients.
    async fn let_clients_work(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let member = self.nemesis.random_member();
        let channel = endpoint(&self.commands.dkv[member]).connect_lazy();
        let read = Call::Read(vec![Bytes::from("p0")]);
        while let Err(status) = within(REQUEST_TIMEOUT, execute(channel.clone(), &read)).await {
            let reason = format!("{} answers: {}", self.nemesis.name(member), status.message());
            self.pause_before_retry(deadline, reason).await?;
        }
        let duration = self.nemesis.between(300, 900);
        self.nemesis.wait(duration).await
    }

    /// Puts a new key at a member of etcd, and returns the revision. The write is a part of the history.
    async fn probe(&mut self, member: usize) -> Result<u64, Status> {
        let key = Bytes::from(format!("p{}", self.probes).into_bytes());
        self.probes += 1;
        let channel = endpoint(&self.etcd.addresses[member]).connect_timeout(REQUEST_TIMEOUT).connect().await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let then = vec![Step::Put(key.clone(), key)];
        let call = Call::Write { compares: Vec::new(), then, otherwise: Vec::new() };
        let recorder = &self.nemesis.recorder;
        let invocation = recorder.invoke(call.clone());
        let answer = within(REQUEST_TIMEOUT, execute(channel, &call)).await;
        recorder.complete(invocation, answer.clone().into(), PROBE, self.commands.dkv.len() + member, None);
        answer.map(|answer| answer.revision.unwrap_or_default())
    }

    /// Waits until etcd acknowledges a write, and returns its revision.
    async fn wait_for_etcd(&mut self) -> Result<u64, Error> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match self.probe(self.probes % NAMES.len()).await {
                Ok(revision) => return Ok(revision),
                Err(status) => {
                    self.pause_before_retry(deadline, format!("etcd takes no write: {}", status.message()))
                        .await?;
                }
            }
        }
    }

    /// Waits for a command that may fail, and logs why it did.
    async fn succeeds(&self, command: Running) -> Result<bool, Error> {
        let failure = command.failure().await?;
        failure.iter().for_each(|failure| (self.nemesis.log)(failure));
        Ok(failure.is_none())
    }

    /// Runs a command until it succeeds. It may fail at first, while the stores recover from a fault.
    async fn repeat(&mut self, verb: &'static str) -> Result<(), Error> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Some(failure) = self.commands.spawn(verb, &[])?.failure().await? {
            self.pause_before_retry(deadline, failure).await?;
        }
        Ok(())
    }

    /// Fails with `reason` if the deadline has passed. Also fails if a member of either store has exited.
    async fn pause_before_retry(&mut self, deadline: Instant, reason: String) -> Result<(), Error> {
        self.etcd.revive()?;
        if Instant::now() > deadline {
            return Err(stuck(reason));
        }
        self.nemesis.wait(RETRY_PAUSE).await
    }
}
