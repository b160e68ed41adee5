//! `cargo model replay`: plays a saved trace, a scenario, or the recordings of real members.
//!
//! A trace (`NAME.trace`) is a path through a configuration and names its bug. A scenario (`NAME.scn`) is a
//! simulation run whose file name is its bug. The Explorer cannot show scenarios.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use dkv::cluster::Shipped;
use dkv::cluster::scenario::Scenario;
use dkv_models::bug_search;
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::recorded;
use dkv_models::checker::report::program;
use dkv_models::checker::trace::{End, Playback, Trace};
use dkv_models::cluster::member::Subject;
use dkv_models::explorer::{TRACES, walkthrough};
use dkv_models::properties::NO_PANIC;
use dkv_models::support::guard::guarded;

use super::check::budget_options;
use super::process::say;

/// The maximum size of a trace or scenario file.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// The options that apply only to recordings.
#[derive(Args)]
pub(crate) struct Window {
    /// First step of the recordings to replay. By default only the last steps are replayed.
    #[arg(long, value_name = "STEP")]
    from: Option<u64>,
    /// Last step of the recordings to replay.
    #[arg(long, value_name = "STEP")]
    to: Option<u64>,
    /// Serve the selected steps of the recordings in stateright's Explorer. Port 0 picks a free port.
    #[arg(long, value_name = "HOST:PORT")]
    explore: Option<String>,
}

impl Window {
    /// The name of the first of these options that was given, if any.
    pub(crate) fn option(&self) -> Option<&'static str> {
        let given = [
            self.from.map(|_| "--from"),
            self.to.map(|_| "--to"),
            self.explore.as_ref().map(|_| "--explore"),
        ];
        given.into_iter().flatten().next()
    }
}

/// Replays a trace, a scenario or a set of recordings, and returns the exit status.
pub(crate) fn replay(files: &[PathBuf], window: &Window, shipped: bool, states: bool) -> u8 {
    match files {
        [file] if !recorded::is_recording(file) => {
            if let Some(option) = window.option() {
                tell!(
                    "error: {option} applies only to recordings, and {} is not a recording",
                    file.display()
                );
                return 2;
            }
            play(file, shipped, states)
        }
        files => match files.iter().find(|file| !file.exists()) {
            Some(file) if files.len() > 1 => {
                tell!("error: {}: no such file; multiple arguments must all be recordings", file.display());
                2
            }
            _ => recordings(files, window, states).unwrap_or_else(|error| {
                tell!("error: {error}");
                2
            }),
        },
    }
}

/// Prints a window of the recorded steps. Then checks every order in which they can have happened, or serves the
/// Explorer.
fn recordings(files: &[PathBuf], wanted: &Window, states: bool) -> Result<u8, String> {
    let window = recorded::Window::of(files, wanted.from, wanted.to)?;
    let (steps, _) = window.path();
    for (number, (action, state)) in (window.first..).zip(&steps) {
        say(&format!("{number:>8} {action}"));
        if states {
            say(&format!("{state:?}"));
        }
    }
    if let Some((_, last)) = steps.last().filter(|_| !states) {
        say(&format!("{last:?}"));
    }

    if let Some(address) = &wanted.explore {
        return window.serve(address, say).map(|()| 0).map_err(|error| format!("{address}: {error}"));
    }

    let (state_count, is_exhaustive, violated) = window.exhaust();
    let orders = if is_exhaustive { "every possible order" } else { "some possible orders" };
    say(&format!("checked {state_count} states in {orders} of these {} steps", steps.len()));
    let (verdict, status) = match &violated[..] {
        [] if is_exhaustive => ("every property holds".to_owned(), 0),
        [] => (
            "TRUNCATED: every property holds in these states; the remaining states were not checked"
                .to_owned(),
            3,
        ),
        names => (format!("VIOLATED {}", names.join(", ")), 1),
    };
    say(&verdict);
    Ok(status)
}

/// Replays a trace or a scenario, and returns the exit status. `file` may be the name of a bug with a saved
/// counterexample.
fn play(file: &Path, shipped: bool, states: bool) -> u8 {
    let saved = |extension| Path::new(TRACES).join(file).with_extension(extension);
    let named = [saved("trace"), saved("scn")].into_iter().find(|named| !file.exists() && named.exists());
    if named.is_none() && !file.exists() {
        let bug = file.to_str().and_then(Bug::from_name);
        let error = match bug {
            None => "no such file or bug; `cargo model list --bugs` shows all bugs".to_owned(),
            Some(bug) if bug.detected_by().is_empty() => {
                "this bug violates no property, so it has no counterexample".to_owned()
            }
            Some(bug) => format!(
                "this bug has no saved trace; run `{} bugs {bug} --save models/traces` to search for one",
                program()
            ),
        };
        tell!("error: {}: {error}", file.display());
        return 2;
    }

    let file: PathBuf = named.unwrap_or_else(|| file.to_owned());
    let text = read(&file).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => "the file is not a trace, a scenario or a complete recording".to_owned(),
        _ => error.to_string(),
    });
    let played = text.and_then(|text| {
        if file.extension().is_some_and(|extension| extension == "scn") {
            play_scenario(&file, &text, shipped, states)
        } else {
            play_trace(&text, shipped, states)
        }
    });
    played.unwrap_or_else(|error| {
        tell!("error: {}: {error}", file.display());
        2
    })
}

/// Reads a text file of at most [`TEXT_BYTES_MAX`] bytes.
fn read(file: &Path) -> io::Result<String> {
    let mut text = String::new();
    match File::open(file)?.take(TEXT_BYTES_MAX + 1).read_to_string(&mut text)? as u64 {
        0..=TEXT_BYTES_MAX => Ok(text),
        _ => Err(io::Error::other(format!("the file is larger than {} MiB", TEXT_BYTES_MAX >> 20))),
    }
}

fn play_trace(text: &str, shipped: bool, states: bool) -> Result<u8, String> {
    let trace: Trace = text.parse()?;
    let bug = trace.bug.filter(|_| !shipped);
    Ok(match bug {
        None => print_replay(&trace, &trace.play::<Shipped>(), bug, states),
        Some(_) => with_bug(bug, || print_replay(&trace, &trace.play::<Injected>(), bug, states)),
    })
}

fn play_scenario(file: &Path, text: &str, shipped: bool, states: bool) -> Result<u8, String> {
    let scenario = Scenario::parse(text).map_err(|error| error.to_string())?;
    let name = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
    let bug = Bug::from_name(name).filter(|_| !shipped);
    say(&bug.map_or(format!("{name}, with no injected bug"), |bug| format!("{name}: {}", bug.summary())));
    let run = || with_bug(bug, || bug_search::play(&scenario, states));
    let broken = match guarded(run) {
        Err(panic) => Some(format!("{NO_PANIC}: {panic}")),
        Ok(report) => {
            say(report.output.trim_end());
            report.failure.map(|failure| failure.to_string())
        }
    };
    say(&broken.as_ref().map_or("every property holds".to_owned(), |broken| format!("VIOLATED {broken}")));
    Ok(u8::from(broken.is_some() != bug.is_some()))
}

/// Prints the steps of a replayed trace, and returns the exit status: 0 if the outcome is the expected one.
fn print_replay<P: Subject>(trace: &Trace, playback: &Playback<P>, bug: Option<Bug>, states: bool) -> u8 {
    let name = trace.configuration.name;
    say(&bug.map_or(format!("{name}, with no injected bug"), |bug| {
        format!("{name} with {bug}: {}", bug.summary())
    }));
    say(&walkthrough::describe(trace, playback, states));
    if playback.end == End::Impossible && bug != trace.bug {
        say("without the bug the run takes a different path; the steps up to that point violate nothing");
    }

    let mut options = budget_options(&trace.configuration);
    options.extend(bug.map(|bug| format!(" --bug {bug}")));
    say(&format!(
        "`{} explore {name}{options}` shows it at http://127.0.0.1:3000{}",
        program(),
        playback.fragment()
    ));

    match &playback.end {
        End::Broken(broken) => u8::from(bug.is_none() || broken.property != trace.property),
        End::Holds => u8::from(bug.is_some()),
        End::Impossible => 3,
    }
}
