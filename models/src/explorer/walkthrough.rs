//! Describes a trace in text: the initial state, each step, and the violation.
//!
//! A convergence violation appears only in the fair run after the trace, so that run is described too. If the
//! violation occurs in the configuration's prelude, the prelude's steps are described.

use std::fmt::Write as _;

use stateright::Model as _;

use crate::checker::trace::{End, Playback, Trace};
use crate::cluster::input::MemberInput;
use crate::cluster::member::{Event, Subject};
use crate::cluster::shorthand;
use crate::cluster::state::State;
use crate::configurations::Configuration;
use crate::direct::converge;
use crate::direct::memo::{Memo, Stepping};
use crate::direct::model::Replication;
use crate::inputs::actions::Action;

/// The most lines to print for one round. A round in a livelock has hundreds.
const ROUND_LINES_MAX: usize = 30;

/// Describes a trace that was replayed under the rules of `P`. It prints the final state, or every state if
/// `with_states` is set. The last line is the verdict.
#[must_use]
pub fn describe<P: Subject>(trace: &Trace, playback: &Playback<P>, with_states: bool) -> String {
    let mut report = String::new();
    let mut line = |text: &str| _ = writeln!(report, "{text}");
    let first = &playback.states[0];
    let last = &playback.states[playback.states.len() - 1];

    for action in setup_steps::<P>(&trace.configuration, first) {
        line(&format!("   –  {action}"));
    }
    line(&cluster_text(first));
    for (number, (action, state)) in (1..).zip(trace.actions.iter().zip(&playback.states[1..])) {
        line(&format!("{number:>4}  {action}"));
        if with_states {
            line(&format!("{state:?}\n"));
        }
    }

    let is_shown = with_states || playback.choices.is_empty();
    if !is_shown {
        line(&format!("final state:\n{}", cluster_text(last)));
    }

    match &playback.end {
        End::Holds => line("every property holds"),
        End::Impossible => {
            let done = playback.choices.len();
            line(&format!("step {} is not enabled: {}", done + 1, trace.actions[done]));
        }
        End::Broken(broken) => {
            if last.violated.is_none() {
                line(&failed_fair_run(last));
            }
            line(&format!("VIOLATED {broken}"));
        }
    }
    report.truncate(report.trim_end().len());
    report
}

/// The text of a state without its budgets and verdicts.
fn cluster_text<P: Subject>(state: &State<P>) -> String {
    let text = format!("{state:?}");
    text.lines().take_while(|line| !line.starts_with("spent: ")).collect::<Vec<_>>().join("\n")
}

/// The setup steps that lead to the state `first`. If the prelude violates a property, they end at that step.
fn setup_steps<P: Subject>(configuration: &Configuration, first: &State<P>) -> Vec<Action> {
    let prelude = &configuration.prelude;
    let is_broken = |count: &usize| {
        let prelude = prelude[..*count].to_vec();
        // The members need not be symmetric in the middle of the setup.
        let shorter =
            Configuration { prelude, opening: Vec::new(), symmetry: false, ..configuration.clone() };
        let states = Replication::<P>::new(shorter, Stepping::Memoised).init_states();
        states.iter().any(|state| state.violated.is_some())
    };
    let count = first.violated.as_ref().and_then(|_| (0..prelude.len()).find(is_broken));
    count.map_or_else(|| [&prelude[..], &configuration.opening].concat(), |count| prelude[..count].to_vec())
}

/// Describes the first fair run from `state` that fails. Repeated rounds are only counted.
fn failed_fair_run<P: Subject>(state: &State<P>) -> String {
    let failing = converge::runs(state).find_map(|deaf| {
        let mut memo = Memo::new(Stepping::Plain);
        memo.given = Some(Vec::new());
        let mut last = state.clone();
        converge::run_on(&mut memo, &mut last, deaf).err()?;
        Some((deaf, memo.given.unwrap_or_default(), last))
    });
    let Some((deaf, given, last)) = failing else { return String::new() };

    let except = deaf.map_or(String::new(), |deaf| format!(", except that n{deaf} receives no messages"));
    let mut text = format!("after healing, with no further faults{except}:\n");

    let mut printed: Vec<Vec<String>> = Vec::new();
    let mut repeats = 0;
    for round in rounds(&given) {
        if printed.contains(&round) {
            repeats += 1;
            continue;
        }
        write_repeats(&mut text, &mut repeats);
        for line in round.iter().take(ROUND_LINES_MAX) {
            let _ = writeln!(text, "      {line}");
        }
        if round.len() > ROUND_LINES_MAX {
            let _ = writeln!(text, "      … and {} more", round.len() - ROUND_LINES_MAX);
        }
        printed.push(round);
    }
    write_repeats(&mut text, &mut repeats);
    let _ = write!(text, "resulting state:\n{}", cluster_text(&last));
    text
}

fn write_repeats(text: &mut String, repeats: &mut usize) {
    match std::mem::take(repeats) {
        0 => {}
        1 => text.push_str("      … and one more round like one above\n"),
        count => _ = writeln!(text, "      … and {count} more rounds like those above"),
    }
}

/// Formats the members' inputs, one per line, and groups them into rounds. Each round but the first begins with
/// timeouts.
fn rounds<P: Subject>(given: &[MemberInput<P>]) -> Vec<Vec<String>> {
    let mut rounds = vec![Vec::new()];
    let mut is_timeout = false;
    for MemberInput { id, event, .. } in given {
        let was_timeout = is_timeout;
        is_timeout = matches!(event, Event::Timeout(_));
        if is_timeout && !was_timeout {
            rounds.push(Vec::new());
        }
        rounds.last_mut().expect("the list starts with one round").push(event_line(*id, event));
    }
    rounds.retain(|round| !round.is_empty());
    rounds
}

fn event_line(id: usize, event: &Event) -> String {
    match event {
        Event::Packet(packet) => {
            format!("n{}→n{}: {}", packet.from().0, packet.to().0, shorthand::packet(packet))
        }
        Event::Persisted(count) => Action::Sync { id, count: *count }.to_string(),
        Event::Work(worker) => Action::Work { id, worker: *worker }.to_string(),
        Event::Timeout(timer) => Action::Fire { id, timer: *timer }.to_string(),
        Event::Restart(_) => Action::Restart { id }.to_string(),
        Event::Propose(..) => Action::Propose { at: id }.to_string(),
        // The only other event of a fair run is its read.
        other => format!("{other:?} at n{id}"),
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::describe as tell;
