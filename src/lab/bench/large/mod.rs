//! Measures a member that holds more data than it has memory. Each system takes its turn, with the same phases.
//!
//! [`fill`] writes the data and restarts the member, and [`workload`] uses the data as Kubernetes does. On dkv, [`join`]
//! then adds a second member, and [`shrink`] deletes most of the data. Throughout, the peak of each dkv member's resident
//! memory must stay within a limit. The page cache of the operating system does not count towards it.

mod cost;
mod file_copy;
mod fill;
mod join;
mod member;
mod pods;
mod shrink;
mod update;
mod workload;

use std::cell::Cell;
use std::fmt;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use clap::ValueEnum;
use prost::Message;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::cost::{Cost, Step};
pub(crate) use self::fill::Point;
pub(crate) use self::join::Joined;
use self::member::Member;
pub(crate) use self::shrink::Shrunk;
use self::update::Revisions;
use super::cluster::wait_for_history;
use super::dataset::Dataset;
use super::progress::Progress;
use super::scratch::Scratch;
use super::usage::Usage;
use super::{Error, SILENCE_MAX, System, interrupted};
use crate::cli::supervisor::ports;
use crate::server::client::call;

/// The largest quota that etcd recommends.
const QUOTA_BYTES_MIN: u64 = 8 << 30;

/// The pause between two looks at the members.
const POLL: Duration = Duration::from_millis(100);

/// A step that reads or writes all data fails if it is slower than this.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// A key outside the dataset.
const PROBE_KEY: &[u8] = b"probe";

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Phase {
    /// Fill one member; this phase always runs
    Fill,
    /// Kill and restart the member each time its data has doubled
    Restart,
    /// Short for update,list,keys,delete,compact,last-restart
    Kubernetes,
    /// Update random keys with guarded puts, under a watcher
    Update,
    /// List a quarter of the keys in pages
    List,
    /// List all keys without their values
    Keys,
    /// Delete a quarter of the keys with one request
    Delete,
    /// Compact the history, and wait until it is removed
    Compact,
    /// Kill and restart the member once, after the phases above
    LastRestart,
    /// Add an empty member under load
    CatchUp,
    /// Delete three quarters of the keys, and compact
    Shrink,
}

impl Phase {
    /// The phases that [`Phase::Kubernetes`] stands for, in the order in which they run.
    const KUBERNETES: [Phase; 6] =
        [Phase::Update, Phase::List, Phase::Keys, Phase::Delete, Phase::Compact, Phase::LastRestart];
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no phase is hidden").get_name())
    }
}

pub(crate) struct Settings {
    pub(crate) systems: Vec<System>,
    /// The first member's client port, if it is free.
    pub(crate) port: u16,
    /// The duration of the updates.
    pub(crate) update: Duration,
    pub(crate) data_bytes: u64,
    /// The size of the data at the first point of the growth curve.
    pub(crate) first_bytes: u64,
    pub(crate) value_bytes: u32,
    pub(crate) is_sequential: bool,
    pub(crate) memory_bytes: u64,
    pub(crate) cache_bytes: u64,
    /// The puts per second during the catch-up.
    pub(crate) rate: u32,
    /// The most that one request deletes, unless three keys are larger.
    pub(crate) delete_bytes: u64,
    /// The disk space has settled when it has not changed for this long.
    pub(crate) settle: Duration,
    pub(crate) phases: Vec<Phase>,
    pub(crate) directory: Option<PathBuf>,
}

impl Settings {
    pub(crate) fn has(&self, phase: Phase) -> bool {
        self.phases.contains(&phase)
            || (self.phases.contains(&Phase::Kubernetes) && Phase::KUBERNETES.contains(&phase))
    }

    fn member_count(&self) -> usize {
        1 + usize::from(self.has(Phase::CatchUp))
    }

    /// An estimate of the disk space. Deleted values stay in the history until the compaction.
    fn needed_bytes(&self, system: System) -> u64 {
        let percent = match system {
            System::Etcd => 250,
            _ if self.has(Phase::Shrink) => 225 * self.member_count() as u64,
            _ => 130 * self.member_count() as u64,
        };
        (self.data_bytes / 100).saturating_mul(percent)
    }

    fn quota_bytes(&self) -> u64 {
        self.data_bytes.saturating_mul(4).max(QUOTA_BYTES_MIN)
    }

    fn step_timeout(&self) -> Duration {
        SILENCE_MAX + self.settle + Duration::from_secs(self.data_bytes / BYTES_PER_SECOND_MIN)
    }
}

/// The results of the phases that have finished on one system.
#[derive(Default, Serialize)]
pub(crate) struct Report {
    growth: Vec<Point>,
    pub(crate) phases: Vec<Step>,
    catch_up: Option<Joined>,
    shrink: Option<Shrunk>,
    /// Of the first member, over all its starts.
    pub(crate) peak_memory_bytes: u64,
    /// Of the first member, at the end.
    pub(crate) disk_bytes: u64,
}

/// The turn of one system.
pub(crate) struct Turn {
    pub(crate) system: System,
    pub(crate) report: Report,
    pub(crate) error: Option<String>,
}

/// A result, as soon as it is known.
pub(crate) enum Event<'a> {
    Started(System),
    Point(&'a Point),
    Step(&'a Step),
    Joined(&'a Joined),
    Shrunk(&'a Shrunk),
}

struct Bench<'a> {
    settings: &'a Settings,
    system: System,
    dataset: Dataset,
    /// The number of keys that the phase `delete` has left.
    live_keys: Cell<u64>,
    /// The second member runs from the catch-up on.
    members: [Member; 2],
    scratch: Scratch,
    progress: Progress,
    notify: &'a dyn Fn(Event<'_>),
}

/// Runs the phases on each system, and adds the results to `turns`. If a system fails, the next one still runs, and the
/// first error is returned. Ends the members and removes their data in any case.
pub(crate) async fn run(
    settings: &Settings,
    turns: &mut Vec<Turn>,
    notify: &dyn Fn(Event<'_>),
) -> Result<(), Error> {
    let mut interrupted = pin!(interrupted()?);
    Usage::of(std::process::id()).map_err(|source| Error::Usage { name: "n1".to_owned(), source })?;
    let mut outcome = Ok(());
    for &system in &settings.systems {
        let bench = Bench::new(settings, system, notify)?;
        let mut report = Report::default();
        let result = bench.run(&mut report, &mut interrupted).await;
        turns.push(Turn { system, report, error: result.as_ref().err().map(Error::to_string) });
        if matches!(result, Err(Error::Interrupted | Error::Supervisor(_))) {
            return result;
        }
        outcome = outcome.and(result);
    }
    outcome
}

impl<'a> Bench<'a> {
    fn new(
        settings: &'a Settings,
        system: System,
        notify: &'a dyn Fn(Event<'_>),
    ) -> Result<Bench<'a>, Error> {
        let scratch = Scratch::create(settings.directory.as_deref(), settings.needed_bytes(system))?;
        let ports = ports::assign(2, &[], settings.port)?;
        let member = |count| Member::new(system, &ports[..count], settings, &scratch);
        let members = [member(1)?, member(2)?];
        let dataset = Dataset::with_key_bytes(settings.data_bytes, pods::KEY_BYTES, settings.value_bytes);
        let dataset = if settings.is_sequential { dataset.sequential() } else { dataset };
        let live_keys = Cell::new(dataset.keys);
        Ok(Bench {
            settings,
            system,
            dataset,
            live_keys,
            members,
            scratch,
            progress: Progress::new(),
            notify,
        })
    }

    async fn run(&self, report: &mut Report, interrupted: impl Future<Output = ()>) -> Result<(), Error> {
        let result = tokio::select! {
            biased;
            () = interrupted => Err(Error::Interrupted),
            result = self.guard() => result,
            result = self.phases(report) => result,
        };
        // A member's exit explains a failed request.
        let result = match result {
            Err(error @ (Error::Status(_) | Error::Requests(_))) => {
                sleep(POLL).await;
                self.check_members().await.and(Err(error))
            }
            result => result,
        };
        for member in &self.members {
            member.kill().await;
        }
        report.peak_memory_bytes = self.members[0].peak_bytes.get();
        report.disk_bytes = self.members[0].disk_bytes();
        result
    }

    async fn phases(&self, report: &mut Report) -> Result<(), Error> {
        let system = self.system;
        let is_dkv = self.system != System::Etcd;
        self.members[0].start().await?;
        self.members[0].wait_for_read(self.settings).await?;
        wait_for_history(&self.members[0].channel).await?;
        self.notify(Event::Started(system));
        let mut revisions = Revisions::default();
        let cost = self.measure(self.fill(report, &mut revisions)).await?;
        let step = Step { phase: Phase::Fill, cost: Some(cost), error: None };
        self.notify(Event::Step(&step));
        report.phases.push(step);
        self.workload(revisions, report).await?;
        if is_dkv && self.settings.has(Phase::CatchUp) {
            self.notify(Event::Joined(report.catch_up.insert(self.join().await?)));
        }
        if is_dkv && self.settings.has(Phase::Shrink) {
            let running = &self.members[..self.settings.member_count()];
            self.notify(Event::Shrunk(report.shrink.insert(self.shrink(running).await?)));
        }
        if let Some((phase, reason)) =
            report.phases.iter().find_map(|step| Some((step.phase, step.error.clone()?)))
        {
            return Err(Error::Phase { system, phase, reason });
        }
        let puts = report.catch_up.iter().map(|joined| &joined.puts);
        let mut loads = puts.chain(report.shrink.iter().map(|shrunk| &shrunk.probes));
        Ok(loads.try_for_each(|load| load.check())?)
    }

    /// Returns only if a member exits or exceeds its memory, or if the disk is nearly full.
    async fn guard(&self) -> Result<(), Error> {
        loop {
            self.check_members().await?;
            self.scratch.check_space(0)?;
            sleep(POLL).await;
        }
    }

    async fn check_members(&self) -> Result<(), Error> {
        for member in &self.members {
            member.check().await?;
        }
        Ok(())
    }

    fn notify(&self, event: Event<'_>) {
        self.progress.suspend(|| (self.notify)(event));
    }

    /// Runs a step whose duration grows with the data.
    async fn limited<T>(
        &self,
        what: &'static str,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let limit = self.settings.step_timeout();
        timeout(limit, step).await.map_err(|_| Error::Timeout { what, timeout: limit })?
    }

    /// Makes a call whose duration grows with the data.
    async fn long_call<I, O>(
        &self,
        what: &'static str,
        member: &Member,
        method: &'static str,
        request: I,
    ) -> Result<O, Error>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        let start = Instant::now();
        let mut response = pin!(call(member.channel.clone(), method, request));
        let wait = async {
            loop {
                self.progress.show(format_args!("{what}: {} s", start.elapsed().as_secs()));
                if let Ok(response) = timeout(POLL, &mut response).await {
                    return Ok(response?);
                }
            }
        };
        self.limited(what, wait).await
    }
}
