//! Replays the recordings of several members as one cluster, and checks the invariants after every step.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;

use super::{Arguments, clock, guarded, source};
use crate::cli::output::{FAILED, fail, fail_with_report};
use crate::core::raft::{Index, NodeId, Raft, Term};
use crate::sim::recording::order::{Broken, Happening, Plan, Reels};
use crate::sim::recording::together::Together;

/// What a run of several members came to.
#[derive(Default)]
struct Outcome {
    /// How many things happened, and how many of them under the eyes of the ledger.
    happened: u64,
    judged_together: u64,
    /// The last thing of these.
    together_until: u64,
    first_us: Option<u64>,
    last_us: u64,
    leaders: BTreeMap<Term, NodeId>,
    commit: Index,
    /// How often members were gone and came back.
    restarts: u64,
    /// Messages that are in no recording.
    unseen: u64,
    /// Of each member what is not part of the run, since it depends on what is in no recording.
    left: Vec<(NodeId, usize)>,
    /// What does not hold, and at which step.
    wrong: Option<String>,
}

#[derive(Serialize)]
struct OutcomeJson<'a> {
    steps: u64,
    judged_together: u64,
    together_until: u64,
    first_us: Option<u64>,
    last_us: u64,
    leaders: Vec<LeaderJson>,
    commit: u64,
    restarts: u64,
    unseen_messages: u64,
    left_out: Vec<LeftOutJson>,
    holds: bool,
    wrong: Option<&'a str>,
}

#[derive(Serialize)]
struct LeaderJson {
    term: u64,
    member: String,
}

#[derive(Serialize)]
struct LeftOutJson {
    member: String,
    steps: usize,
}

pub(super) fn run(arguments: &Arguments, files: &[PathBuf]) -> ExitCode {
    let open = |file: usize| source(&files[file]).map_err(|error| error.to_string());
    let broken = |Broken { file, reason }| {
        fail_with_report(FAILED, &format_args!("{}: {reason}", files[file].display()))
    };
    // Whoever panicked then panics now; the recording by itself says where.
    let plan = match guarded(|| Plan::of(files.len(), open)) {
        Ok(Ok(plan)) => plan,
        Ok(Err(error)) => return broken(error),
        Err(panic) => {
            return fail(
                FAILED,
                &format_args!(
                    "a replica panicked: {panic}. Replay each file separately to \
                find the step"
                ),
            );
        }
    };
    match replay(arguments, &plan, Reels::new(&plan, open)) {
        Ok(outcome) => arguments.report(outcome.wrong.is_none(), outcome.text(), &outcome.json()),
        Err(error) => broken(error),
    }
}

fn replay<S, O>(arguments: &Arguments, plan: &Plan, mut reels: Reels<S, O>) -> Result<Outcome, Broken>
where
    S: crate::sim::recording::format::Source,
    O: Fn(usize) -> Result<S, String>,
{
    let members: Vec<NodeId> = plan.members().collect();
    let mut together = Together::<Raft>::default();
    let mut happened = vec![0; members.len()];
    let mut outcome = Outcome { unseen: plan.unseen, ..Outcome::default() };
    let mut out = io::BufWriter::new(io::stdout().lock());
    while let Some(member) = plan.next(&happened) {
        let happening = reels.next(member)?;
        let id = members[member];
        happened[member] += 1;
        outcome.happened += 1;
        outcome.restarts += u64::from(matches!(happening, Happening::Gone(_)));
        outcome.last_us = happening.time_us().unwrap_or(outcome.last_us);
        outcome.first_us.get_or_insert(outcome.last_us);
        let line = arguments.shows(outcome.happened).then(|| happening.to_string());
        let verdict = guarded(|| together.happen(id, happening));
        if let Some(event) = line {
            let number = outcome.happened;
            let time = clock(outcome.last_us);
            let node = together.node(id).map_or_else(|| format!("{id} down"), ToString::to_string);
            // Whoever closed the output has seen enough.
            drop(writeln!(out, "{number:>8} {time} {event:<28} {node}"));
        }
        let wrong = match verdict {
            Ok(Ok(())) => None,
            Ok(Err(violation)) => Some(violation.to_string()),
            Err(panic) => Some(format!("{id} panicked: {panic}")),
        };
        if let Some(wrong) = wrong {
            outcome.wrong = Some(format!("step {}: {wrong}", outcome.happened));
            break;
        }
        if let Some(ledger) = together.ledger() {
            outcome.judged_together += 1;
            outcome.together_until = outcome.happened;
            outcome.commit = ledger.last().index;
        }
    }
    drop(out.flush());
    outcome.leaders = together.leaders().clone();
    let left = members.iter().enumerate().map(|(at, id)| (*id, plan.length(at) - happened[at] as usize));
    outcome.left = left.filter(|(_, count)| *count > 0).collect();
    Ok(outcome)
}

impl Outcome {
    fn text(&self) -> String {
        let first_us = self.first_us.unwrap_or_default();
        let seconds = self.last_us.saturating_sub(first_us) as f64 / 1e6;
        let mut text =
            format!("{} steps over {seconds:.1} s, starting at {}\n", self.happened, clock(first_us));
        let mut line = |what: String| text.push_str(&format!("{what}\n"));
        if !self.leaders.is_empty() {
            let leaders = self.leaders.iter().map(|(term, id)| format!("{id} in term {term}"));
            line(format!(
                "leaders: {}; committed up to {}",
                leaders.collect::<Vec<_>>().join(", "),
                self.commit
            ));
            if self.together_until < self.happened {
                line(format!(
                    "cluster-wide checks end at step {}: after it, the cluster has a member without a \
                     recording",
                    self.together_until
                ));
            }
        }
        if self.restarts > 0 {
            line(format!("{} member restarts", self.restarts));
        }
        if self.unseen > 0 {
            line(format!("{} received messages are missing from their senders' recordings", self.unseen));
        }
        if self.wrong.is_none() {
            for (id, count) in &self.left {
                line(format!(
                    "the last {count} steps of {id} are skipped because they depend on unrecorded messages"
                ));
            }
        }
        match &self.wrong {
            Some(wrong) => line(wrong.clone()),
            None if self.judged_together == 0 => line(
                "all per-member invariants hold; cluster-wide checks need a recording of every member".into(),
            ),
            None => line(format!(
                "all invariants hold: checked {} steps cluster-wide and {} more per member only",
                self.judged_together,
                self.happened - self.judged_together
            )),
        }
        text
    }

    fn json(&self) -> OutcomeJson<'_> {
        let leaders =
            self.leaders.iter().map(|(term, id)| LeaderJson { term: term.0, member: format!("{id:x}") });
        let left =
            self.left.iter().map(|(id, count)| LeftOutJson { member: format!("{id:x}"), steps: *count });
        OutcomeJson {
            steps: self.happened,
            judged_together: self.judged_together,
            together_until: self.together_until,
            first_us: self.first_us,
            last_us: self.last_us,
            leaders: leaders.collect(),
            commit: self.commit.0,
            restarts: self.restarts,
            unseen_messages: self.unseen,
            left_out: left.collect(),
            holds: self.wrong.is_none(),
            wrong: self.wrong.as_deref(),
        }
    }
}
