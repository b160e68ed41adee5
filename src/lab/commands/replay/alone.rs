//! Replays one member's recording, and compares each step's outputs with the recorded ones.

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use serde::Serialize;

use super::{Arguments, Panic, clock, guarded, source};
use crate::cli::output::{FAILED, entries, fail_with_report};
use crate::core::raft::{Bytes, Durable, Raft};
use crate::sim::recording::Effects;
use crate::sim::recording::format::{End, Recording, Source, Start, Unreadable};
use crate::sim::recording::replay::{Difference, Replay, Story, describe};

/// Why a replay ended before the recording did.
#[derive(Debug, thiserror::Error)]
enum Stopped {
    #[error(transparent)]
    Differs(Box<Difference>),
    #[error("the replica panicked at step {0}: {1}")]
    Panicked(u64, #[source] Panic),
    #[error(transparent)]
    Unreadable(Unreadable),
    #[error("cannot write the output: {0}")]
    Output(#[source] io::Error),
}

#[derive(Serialize)]
struct OutcomeJson<'a> {
    member: String,
    program: &'a str,
    started_us: u64,
    last_us: u64,
    steps: u64,
    equal: bool,
    first_term: Option<u64>,
    last_term: Option<u64>,
    campaigns: Option<u64>,
    elections_won: Option<u64>,
    commit: Option<u64>,
    end: Option<String>,
    stopped: Option<String>,
}

/// What a replay came to.
struct Outcome {
    start: Start,
    story: Option<Story>,
    steps: u64,
    last_us: u64,
    /// Why the recording ends, or why the replay did before.
    end: Result<End, Stopped>,
}

pub(super) fn run(arguments: &Arguments, file: &Path) -> ExitCode {
    let failed = |error: &dyn Display| fail_with_report(FAILED, &format_args!("{}: {error}", file.display()));
    let (start, disk, recording) = match source(file).map(Recording::open) {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return failed(&error),
        Err(error) => return failed(&error),
    };
    let outcome = replay(arguments, start, &disk, recording);
    arguments.report(outcome.end.is_ok(), outcome.text(), &outcome.json())
}

fn replay(
    arguments: &Arguments,
    start: Start,
    disk: &Durable<Bytes>,
    mut recording: Recording<impl Source>,
) -> Outcome {
    let last_us = start.started_us;
    let mut outcome = Outcome { start, story: None, steps: 0, last_us, end: Ok(End::Stopped) };
    let started = guarded(|| Replay::<Raft>::start(&outcome.start, disk));
    let mut replay = match started {
        Ok(Ok((replay, _))) => replay,
        Ok(Err(difference)) => return Outcome { end: Err(Stopped::Differs(difference)), ..outcome },
        Err(panic) => return Outcome { end: Err(Stopped::Panicked(0, panic)), ..outcome },
    };
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut story = Story::begin(&replay);
    outcome.end = loop {
        let step = match recording.step() {
            Ok(Some(step)) => step,
            Ok(None) => break Ok(recording.end().unwrap_or(End::Torn { rest_bytes: 0 })),
            Err(error) => break Err(Stopped::Unreadable(error)),
        };
        let number = outcome.steps + 1;
        let line = arguments.shows(number).then(|| (clock(step.time_us), describe(&step.input)));
        outcome.last_us = step.time_us;
        let stepped = guarded(|| replay.step(step));
        if let Some((time, event)) = line {
            let node = if stepped.is_ok() { replay.replica().node().to_string() } else { "panicked".into() };
            let effects = stepped.as_ref().ok().and_then(|step| step.as_ref().ok());
            let appended = effects.map(appended).unwrap_or_default();
            if let Err(error) = writeln!(out, "{number:>8} {time} {event:<28} {node}{appended}") {
                break Err(Stopped::Output(error));
            }
        }
        match stepped {
            Ok(Ok(_)) => {}
            Ok(Err(difference)) => break Err(Stopped::Differs(difference)),
            Err(panic) => break Err(Stopped::Panicked(number, panic)),
        }
        outcome.steps = number;
        story.note(&replay);
    };
    drop(out.flush());
    outcome.story = Some(story);
    outcome
}

/// The entries that a step appends to the log, for the end of its line.
fn appended(effects: &Effects) -> String {
    const SHOWN_MAX: usize = 3;
    let all = effects.write.as_ref().map_or(&[][..], |write| &write.entries);
    let shown = all.iter().take(SHOWN_MAX);
    let shown = shown.map(|entry| format!("; appends {} {}", entry.id, entries::describe(&entry.payload)));
    let others = (all.len() > SHOWN_MAX).then(|| format!("; appends {} more", all.len() - SHOWN_MAX));
    shown.chain(others).collect()
}

impl Outcome {
    fn text(&self) -> String {
        let Outcome { start, story, steps, last_us, end } = self;
        let seconds = last_us.saturating_sub(start.started_us) as f64 / 1e6;
        let mut text = format!(
            "member {:x}, recorded by dkv {} for {seconds:.1} s, starting at {}\n",
            start.member,
            start.program,
            clock(start.started_us)
        );
        if let Some(story) = story {
            text.push_str(&format!(
                "terms {} to {}: {} elections started, {} won; committed up to {}\n",
                story.first_term, story.last_term, story.campaigns, story.elections_won, story.commit
            ));
        }
        text.push_str(&match end {
            Ok(end) => format!("{steps} steps replayed; every output matches the recording\n{end}\n"),
            Err(stopped) => {
                format!("{steps} steps match the recording, then the replay failed:\n{stopped}\n")
            }
        });
        text
    }

    fn json(&self) -> OutcomeJson<'_> {
        let Outcome { start, story, steps, last_us, end } = self;
        OutcomeJson {
            member: format!("{:x}", start.member),
            program: &start.program,
            started_us: start.started_us,
            last_us: *last_us,
            steps: *steps,
            equal: end.is_ok(),
            first_term: story.map(|story| story.first_term.0),
            last_term: story.map(|story| story.last_term.0),
            campaigns: story.map(|story| story.campaigns),
            elections_won: story.map(|story| story.elections_won),
            commit: story.map(|story| story.commit.0),
            end: end.as_ref().ok().map(ToString::to_string),
            stopped: end.as_ref().err().map(ToString::to_string),
        }
    }
}
