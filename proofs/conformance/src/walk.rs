//! Seeded random walks through configurations that are too large for an exhaustive search.
//!
//! A walk takes enabled actions until none changes the state. Every step is explained. On a sample of steps, all
//! invariants, theorems and step properties are evaluated too. They are proved, so a violation means an error in the
//! proof, its assumptions or this program.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dkv::cluster::Shipped;
use dkv::cluster::random::Random;
use dkv_models::bugs::{Injected, active};
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::Configuration;
use dkv_models::inputs::actions::Action;
use dkv_models::search::progress::{Progress, Watch};
use dkv_models::support::interned::content_hash;
use serde::Serialize;
use serde_json::Value;

use crate::report::{Verdict, to_json};
use crate::spec_step::Finding;
use crate::tracker::{Pair, Tracker};

/// Beyond this many cached explanations, the next walk starts with empty caches.
const CACHED_MAX: usize = 200_000;

/// Beyond this many known membership changes, the next walk starts with none. One walk needs only a few.
const CHANGES_MAX: usize = 24;

/// The report of random walks.
#[derive(Clone, Debug)]
pub struct Walks {
    /// The configuration's name.
    pub name: &'static str,
    /// The number of walks.
    pub walks: u64,
    /// The number of explained steps.
    pub steps: u64,
    /// The number of steps after which all properties were evaluated.
    pub sampled: u64,
    /// The number of invariants and theorems.
    pub properties: usize,
    /// How often each action of the specification occurred in steps that were not cached.
    pub actions: BTreeMap<&'static str, u64>,
    /// Wall-clock time on one thread.
    pub seconds: f64,
    /// The overall verdict.
    pub verdict: Verdict,
}

impl Walks {
    /// Formats one line, followed by the path to any finding.
    #[must_use]
    pub fn line(&self) -> String {
        let Walks { name, walks, steps, sampled, properties, seconds, verdict, .. } = self;
        format!(
            "{name:<16} {steps} steps in {walks} walks; {properties} properties evaluated on {sampled} of the steps; \
             {seconds:.1} s  {}",
            verdict.text()
        )
    }

    /// The report as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        #[derive(Serialize)]
        struct Json<'a> {
            name: &'a str,
            walks: u64,
            steps: u64,
            #[serde(rename = "judged")]
            sampled: u64,
            properties: usize,
            actions: &'a BTreeMap<&'a str, u64>,
            seconds: f64,
            outcome: Value,
        }
        let Walks { name, walks, steps, sampled, properties, ref actions, seconds, .. } = *self;
        to_json(Json {
            name,
            walks,
            steps,
            sampled,
            properties,
            actions,
            seconds,
            outcome: self.verdict.json(),
        })
    }
}

/// Takes random walks until they total at least `steps_max` steps, with the active [bug](dkv_models::bugs::with_bug) if
/// there is one. Evaluates all properties after one in `sample_every` steps, on average.
///
/// # Errors
/// If the specification cannot be read or compiled for the configuration.
pub fn walk(
    configuration: &Configuration,
    seed: u64,
    steps_max: u64,
    sample_every: u64,
    watch: &Watch,
) -> Result<Walks, String> {
    match active() {
        None => walk_under::<Shipped>(configuration, seed, steps_max, sample_every, watch),
        Some(_) => walk_under::<Injected>(configuration, seed, steps_max, sample_every, watch),
    }
}

/// Takes random walks until they total `steps_max` steps, one yields a finding, or the run is stopped.
fn walk_under<P: Subject>(
    configuration: &Configuration,
    seed: u64,
    steps_max: u64,
    sample_every: u64,
    watch: &Watch,
) -> Result<Walks, String> {
    let start = Instant::now();
    let mut changes = Vec::new();
    let mut tracker = Tracker::<P>::new(configuration, &changes)?;
    let progress = Arc::new(Progress::default());
    let _watched = watch.begin(configuration.name, usize::try_from(steps_max).ok(), &progress);
    let mut walks = Walks {
        name: configuration.name,
        walks: 0,
        steps: 0,
        sampled: 0,
        properties: tracker.explainer.protocol().properties(),
        actions: BTreeMap::new(),
        seconds: 0.0,
        verdict: Verdict::Explained,
    };

    while walks.steps < steps_max {
        if progress.stopped.load(Ordering::Relaxed) {
            walks.verdict = Verdict::Truncated;
            break;
        }
        if changes.len() > CHANGES_MAX {
            changes.clear();
            tracker = Tracker::new(configuration, &changes)?;
        }
        if tracker.cached() > CACHED_MAX {
            tracker = Tracker::new(configuration, &changes)?;
        }

        let mut random = Random::new(content_hash(&(configuration.name, seed, walks.walks)));
        walks.walks += 1;
        let mut path = Vec::new();
        let walked = walks.walk_once(&mut tracker, &mut random, sample_every, &mut path);
        for (action, count) in take(&mut tracker.actions) {
            *walks.actions.entry(action).or_default() += count;
        }

        // Repeat a walk that made an unknown membership change, with an element for that change.
        let walked = match walked {
            Err(Finding::UnknownChange { node, change }) => {
                match Tracker::with_changes(configuration, &mut changes, [(node, change)]) {
                    Ok(extended) => {
                        tracker = extended;
                        walks.walks -= 1;
                        continue;
                    }
                    Err(finding) => Err(finding),
                }
            }
            walked => walked,
        };
        if let Err(finding) = walked {
            let mut actions = path.into_iter();
            let (path, _) = tracker.replay(|_| actions.next());
            walks.verdict = Verdict::Found { finding, path };
            break;
        }
        progress.expanded.store(walks.steps, Ordering::Relaxed);
    }
    walks.seconds = start.elapsed().as_secs_f64();
    Ok(walks)
}

impl Walks {
    /// Takes one random walk from the initial pair.
    fn walk_once<P: Subject>(
        &mut self,
        tracker: &mut Tracker<P>,
        random: &mut Random,
        sample_every: u64,
        path: &mut Vec<Action>,
    ) -> Result<(), Finding> {
        let mut pair = tracker.initial_pair()?;
        let mut possible = Vec::new();
        loop {
            possible.clear();
            tracker.enabled(&pair, &mut possible);
            let Some(next) = self.step(tracker, &pair, random, sample_every, &mut possible, path)? else {
                return Ok(());
            };
            pair = next;
        }
    }

    /// Takes a random enabled action that changes the cluster state. Returns `None` if there is none.
    fn step<P: Subject>(
        &mut self,
        tracker: &mut Tracker<P>,
        pair: &Pair<P>,
        random: &mut Random,
        sample_every: u64,
        possible: &mut Vec<Action>,
        path: &mut Vec<Action>,
    ) -> Result<Option<Pair<P>>, Finding> {
        while !possible.is_empty() {
            #[allow(clippy::cast_possible_truncation)] // the value is below a length
            let chosen = random.below(possible.len() as u64) as usize;
            let action = possible.swap_remove(chosen);
            path.push(action);
            if random.below(sample_every) == 0 {
                tracker.check_properties(pair, action)?;
                self.sampled += 1;
            }
            let next = tracker.step(pair, action)?;
            self.steps += 1;
            if next.code != pair.code {
                return Ok(Some(next));
            }
            // An action without effect stays out of `possible`, so that the walk ends.
            path.pop();
        }
        Ok(None)
    }
}
