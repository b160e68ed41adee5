//! Explains every step of a model configuration by breadth-first search, so the first finding has a shortest path.
//!
//! The search runs over pairs of a cluster state and a specification state, identified by a 64-bit hash. The
//! specification keeps history, so one cluster state may occur in several pairs. Steps that make a membership change
//! without an element are skipped, and the search repeats with the new elements until none is missing.
//!
//! `cargo model check` covers convergence, witnesses and client replies on the same states.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dkv::cluster::Shipped;
use dkv_models::bugs::{Injected, active};
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::Configuration;
use dkv_models::inputs::budgets::Budget;
use dkv_models::search::progress::{Progress, Watch};
use dkv_models::support::interned::content_hash;

use crate::members::Change;
use crate::report::{Report, Verdict};
use crate::spec_step::Finding;
use crate::structure::Element;
use crate::tracker::{Pair, Tracker};

/// How a pair was first reached: the number of its predecessor, and the position of the action among those enabled
/// there.
type Origin = (u32, u32);

/// Explains every step of a configuration, with the active [bug](dkv_models::bugs::with_bug) if there is one.
///
/// The search is truncated at `states_max` pairs. A complete search without a bug must reach exactly the number of
/// cluster states that the configuration pins.
///
/// # Errors
/// If the configuration is not supported, or the specification cannot be read.
pub fn exhaust(
    configuration: &Configuration,
    states_max: Option<NonZeroUsize>,
    watch: &Watch,
) -> Result<Report, String> {
    match active() {
        None => explain_all::<Shipped>(configuration, states_max, watch),
        Some(_) => explain_all::<Injected>(configuration, states_max, watch),
    }
}

/// Explains every reachable step of a configuration. The search restarts with a larger instance whenever it has met
/// membership changes that have no element yet.
fn explain_all<P: Subject>(
    configuration: &Configuration,
    states_max: Option<NonZeroUsize>,
    watch: &Watch,
) -> Result<Report, String> {
    if [Budget::Duplicates, Budget::Reads].iter().all(|budget| configuration.budgets.get(*budget) > 0) {
        let name = configuration.name;
        return Err(format!(
            "cannot check {name}: it can duplicate a read request, and the specification requires unique read ids"
        ));
    }
    let start = Instant::now();
    let mut changes = Vec::new();
    let mut tracker = Tracker::<P>::new(configuration, &changes)?;
    let progress = Arc::new(Progress::default());
    let _watched = watch.begin(configuration.name, None, &progress);

    let mut search = Search::default();
    let mut verdict = search.run(&mut tracker, states_max, &progress);
    while verdict == Verdict::Explained && !search.unknown.is_empty() {
        let unknown = std::mem::take(&mut search.unknown);
        let named = unknown.iter().map(|(change, (node, _))| (*node, change.clone()));
        match Tracker::with_changes(configuration, &mut changes, named) {
            Ok(extended) => {
                tracker = extended;
                search = Search::default();
                verdict = search.run(&mut tracker, states_max, &progress);
            }
            Err(finding) => {
                let last = changes.last().and_then(|change| unknown.get(change));
                let path = last.map_or(Vec::new(), |(_, origin)| search.path(&mut tracker, *origin));
                verdict = Verdict::Found { finding, path };
            }
        }
    }

    let known = configuration.pinned.map(|(states, _)| states).filter(|_| active().is_none());
    if let Some(states) = known.filter(|states| *states != search.clusters.len())
        && verdict == Verdict::Explained
    {
        verdict = Verdict::Incomplete { states };
    }
    Ok(Report {
        name: configuration.name,
        pairs: search.known.len(),
        clusters: search.clusters.len(),
        steps: search.steps,
        member_steps: tracker.member_steps(),
        explained: tracker.take_explained(),
        actions: tracker.actions,
        seconds: start.elapsed().as_secs_f64(),
        verdict,
    })
}

#[derive(Default)]
struct Search {
    known: HashSet<u64>,
    clusters: HashSet<u64>,
    origins: Vec<Origin>,
    steps: usize,
    /// The membership changes that have no element yet, each with its leader and the step that made it.
    unknown: BTreeMap<Change, (Element, Origin)>,
}

impl Search {
    /// Searches the pairs breadth first. A step with an unknown membership change is noted in `unknown` and not
    /// followed, so `Explained` is final only if `unknown` is empty.
    fn run<P: Subject>(
        &mut self,
        tracker: &mut Tracker<P>,
        states_max: Option<NonZeroUsize>,
        progress: &Progress,
    ) -> Verdict {
        let first = match tracker.initial_pair() {
            Ok(pair) => pair,
            Err(Finding::UnknownChange { node, change }) => {
                self.unknown.insert(change, (node, (0, 0)));
                return Verdict::Explained;
            }
            Err(finding) => return Verdict::Found { finding, path: Vec::new() },
        };
        let mut queue = VecDeque::new();
        self.visit(first, (0, 0), &mut queue);
        let mut actions = Vec::new();
        while let Some((number, pair)) = queue.pop_front() {
            let is_full = states_max.is_some_and(|most| self.known.len() >= most.get());
            if is_full || progress.stopped.load(Ordering::Relaxed) {
                return Verdict::Truncated;
            }
            progress.expanded.fetch_add(1, Ordering::Relaxed);
            progress.queue.store(queue.len() as u64, Ordering::Relaxed);
            actions.clear();
            tracker.enabled(&pair, &mut actions);
            for (choice, action) in (0..).zip(&actions) {
                self.steps += 1;
                match tracker.step(&pair, *action) {
                    Ok(next) => self.visit(next, (number, choice), &mut queue),
                    Err(Finding::UnknownChange { node, change }) => {
                        self.unknown.entry(change).or_insert((node, (number, choice)));
                    }
                    Err(finding) => {
                        let path = self.path(tracker, (number, choice));
                        return Verdict::Found { finding, path };
                    }
                }
            }
        }
        Verdict::Explained
    }

    fn visit<P: Subject>(&mut self, pair: Pair<P>, origin: Origin, queue: &mut VecDeque<(u32, Pair<P>)>) {
        let cluster = content_hash(&pair.code);
        if self.known.insert(content_hash(&(cluster, pair.spec.content_hash()))) {
            self.clusters.insert(cluster);
            queue.push_back((
                u32::try_from(self.origins.len()).expect("the number of pairs fits in u32"),
                pair,
            ));
            self.origins.push(origin);
        }
    }

    /// Replays the path that ends with the step `last`, and formats it with the specification's actions.
    fn path<P: Subject>(&self, tracker: &mut Tracker<P>, last: Origin) -> Vec<String> {
        let mut choices = vec![last.1];
        let mut at = last.0;
        while at != 0 {
            let (before, choice) = self.origins[at as usize];
            choices.push(choice);
            at = before;
        }
        let (lines, _) = tracker.replay(|possible| choices.pop().map(|choice| possible[choice as usize]));
        lines
    }
}
