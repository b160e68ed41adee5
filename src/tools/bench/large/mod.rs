//! Measures a member that holds more data than it has memory.
//!
//! [`fill`] writes the data and restarts the member, [`join`] adds a second member, and [`shrink`] deletes most of the
//! data. Throughout, the peak of each member's resident memory must stay within a limit. The page cache of the operating
//! system does not count towards it.

mod fill;
mod join;
mod member;
mod shrink;

use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use serde::Serialize;
use tokio::time::{sleep, timeout};

pub(crate) use self::fill::Point;
pub(crate) use self::join::Joined;
use self::member::Member;
pub(crate) use self::shrink::Shrunk;
use super::cluster::wait_for_history;
use super::dataset::Dataset;
use super::progress::Progress;
use super::scratch::Scratch;
use super::usage::Usage;
use super::{Error, SILENCE_MAX, interrupted};
use crate::client::call;
use crate::node::EngineKind;
use crate::tools::supervisor::ports;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_500;

/// The pause between two looks at the members.
const POLL: Duration = Duration::from_millis(100);

/// A step that reads or writes all data fails if it is slower than this.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// A key outside the dataset.
const PROBE_KEY: &[u8] = b"probe";

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Phase {
    /// Fill one member; this phase always runs
    Fill,
    /// Kill and restart the member each time its data has doubled
    Restart,
    /// Add an empty member under load
    CatchUp,
    /// Delete three quarters of the keys, and compact
    Shrink,
}

pub(crate) struct Settings {
    pub(crate) engine: EngineKind,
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
    fn member_count(&self) -> usize {
        1 + usize::from(self.phases.contains(&Phase::CatchUp))
    }

    /// An estimate of the disk space. Deleted values stay in the history until the compaction.
    fn needed_bytes(&self) -> u64 {
        let quarters = if self.phases.contains(&Phase::Shrink) { 9 } else { 6 };
        (self.data_bytes / 4).saturating_mul(quarters * self.member_count() as u64)
    }

    fn step_timeout(&self) -> Duration {
        SILENCE_MAX + self.settle + Duration::from_secs(self.data_bytes / BYTES_PER_SECOND_MIN)
    }
}

/// The results of the phases that have finished.
#[derive(Default, Serialize)]
pub(crate) struct Report {
    growth: Vec<Point>,
    catch_up: Option<Joined>,
    shrink: Option<Shrunk>,
}

/// A result, as soon as it is known.
pub(crate) enum Event<'a> {
    Point(&'a Point),
    Joined(&'a Joined),
    Shrunk(&'a Shrunk),
}

struct Bench<'a> {
    settings: &'a Settings,
    dataset: Dataset,
    /// The second member runs from the catch-up on.
    members: [Member; 2],
    progress: Progress,
    notify: &'a dyn Fn(Event<'_>),
}

/// Runs the phases and adds their results to `report`. Ends the members and removes their data in any case.
pub(crate) async fn run(
    settings: &Settings,
    report: &mut Report,
    notify: &dyn Fn(Event<'_>),
) -> Result<(), Error> {
    let interrupted = interrupted()?;
    Usage::of(std::process::id()).map_err(|source| Error::Usage { name: "n1".to_owned(), source })?;
    let scratch = Scratch::create(settings.directory.as_deref(), settings.needed_bytes())?;
    let ports = ports::assign(2, &[], FIRST_PORT)?;
    let members = [Member::new(&ports[..1], settings, &scratch)?, Member::new(&ports, settings, &scratch)?];
    let dataset = Dataset::new(settings.data_bytes, settings.value_bytes);
    let dataset = if settings.is_sequential { dataset.sequential() } else { dataset };
    let bench = Bench { settings, dataset, members, progress: Progress::new(), notify };
    let result = tokio::select! {
        biased;
        () = interrupted => Err(Error::Interrupted),
        result = bench.guard(&scratch) => result,
        result = bench.phases(report) => result,
    };
    // A member's exit explains a failed request.
    let result = match result {
        Err(error @ (Error::Status(_) | Error::Requests(_))) => {
            sleep(POLL).await;
            bench.check_members().await.and(Err(error))
        }
        result => result,
    };
    for member in &bench.members {
        member.kill().await;
    }
    result
}

impl Bench<'_> {
    async fn phases(&self, report: &mut Report) -> Result<(), Error> {
        self.members[0].start().await?;
        self.members[0].wait_for_read(self.settings).await?;
        wait_for_history(&self.members[0].channel).await?;
        self.fill(report).await?;
        if self.settings.phases.contains(&Phase::CatchUp) {
            self.notify(Event::Joined(report.catch_up.insert(self.join().await?)));
        }
        if self.settings.phases.contains(&Phase::Shrink) {
            let running = &self.members[..self.settings.member_count()];
            self.notify(Event::Shrunk(report.shrink.insert(self.shrink(running).await?)));
        }
        let puts = report.catch_up.iter().map(|joined| &joined.puts);
        let mut loads = puts.chain(report.shrink.iter().map(|shrunk| &shrunk.probes));
        Ok(loads.try_for_each(|load| load.check())?)
    }

    /// Returns only if a member exits or exceeds its memory, or if the disk is nearly full.
    async fn guard(&self, scratch: &Scratch) -> Result<(), Error> {
        loop {
            self.check_members().await?;
            scratch.check_space(0)?;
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
        self.progress.show(format_args!("{what}"));
        self.limited(what, async { Ok(call(member.channel.clone(), method, request).await?) }).await
    }
}
