//! Traces: paths through a configuration as text. `cargo model bugs` saves them and `cargo model replay`
//! plays them.
//!
//! ```text
//! # A vote is persisted only if the term changes too.
//! configuration crash
//! bug vote-not-written
//! property vote_stability
//! fire Election of n0
//! deliver PreVote n0→n1
//! ```
//!
//! Each line is one action, named as in the Explorer. A line such as `budget crashes=2` changes a budget,
//! counted from the start of the run. A line that starts with `#` is a comment. A trace names actions and not
//! states, so it survives changes to the state's layout. A replay stops at the first action that is no longer
//! enabled.
//!
//! The simulation saves its paths as scenarios instead ([`dkv::cluster::scenario`]).

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

use stateright::Model;

use crate::bugs::Bug;
use crate::cluster::member::Subject;
use crate::cluster::state::State;
use crate::cluster::symmetry::SYMMETRY;
use crate::configurations::{self, Configuration};
use crate::direct::converge;
use crate::direct::memo::{Memo, Stepping};
use crate::direct::model::{HOLDS, Replication};
use crate::inputs::actions::Action;
use crate::inputs::budgets::Budget;
use crate::properties::{CONVERGENCE, PropertyFailure, SETUP_IS_ENABLED, STEPWISE};

/// The maximum number of actions in a trace file.
const ACTIONS_MAX: usize = 100_000;

/// A path through a configuration, and the property that its end violates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The configuration.
    pub configuration: Configuration,
    /// The injected bug that causes the violation, if any.
    pub bug: Option<Bug>,
    /// The name of the violated property.
    pub property: String,
    /// The actions, in order.
    pub actions: Vec<Action>,
}

/// The result of replaying a trace.
pub struct Playback<P: Subject> {
    /// The state before each action and after the last.
    pub states: Vec<State<P>>,
    /// The index of each action among the enabled ones.
    pub choices: Vec<usize>,
    /// How the replay ended.
    pub end: End,
}

/// How a replay ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// Every property holds in every state, and the last one converges.
    Holds,
    /// The last state or its convergence check violates a property.
    Broken(PropertyFailure),
    /// The next action is not enabled.
    Impossible,
}

impl Trace {
    /// Replays the trace under the rules of `P`, up to the first violation or the first action that is not enabled.
    #[must_use]
    #[inline(never)]
    pub fn play<P: Subject>(&self) -> Playback<P> {
        let model = Replication::<P>::new(self.configuration.clone(), Stepping::Memoised);
        let mut states = model.init_states();
        let mut choices = Vec::new();
        for action in &self.actions {
            let state = states.last().expect("a model has an initial state");
            if state.violated.is_some() {
                break;
            }
            let mut enabled = Vec::new();
            model.actions(state, &mut enabled);
            let Some(choice) = enabled.iter().position(|other| other == action) else {
                return Playback { states, choices, end: End::Impossible };
            };
            let next = model.next_state(state, *action).expect("an enabled action has a successor");
            choices.push(choice);
            states.push(next);
        }

        let last = states.last().expect("a model has an initial state");
        let broken = match &last.violated {
            Some(broken) => Some(PropertyFailure::clone(broken)),
            None => converge::healed(&mut Memo::new(Stepping::Plain), last).err(),
        };
        Playback { end: broken.map_or(End::Holds, End::Broken), states, choices }
    }

    /// Saves the trace in `folder` as `NAME.trace`.
    ///
    /// # Errors
    /// The folder cannot be created, or the file cannot be written.
    pub fn save(&self, folder: &Path, name: &str) -> io::Result<PathBuf> {
        fs::create_dir_all(folder)?;
        let path = folder.join(format!("{name}.trace"));
        fs::write(&path, self.to_string())?;
        Ok(path)
    }
}

impl<P: Subject> Playback<P> {
    /// The Explorer's URL fragment for the last state.
    #[must_use]
    pub fn fragment(&self) -> String {
        self.fragment_from(0)
    }

    /// Like [`Playback::fragment`], for a model in which the path starts at the initial state with index `first`.
    pub(crate) fn fragment_from(&self, first: usize) -> String {
        let choices = [first].into_iter().chain(self.choices.iter().copied());
        choices.fold("/#/steps".to_owned(), |fragment, choice| format!("{fragment}/{choice}"))
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bug) = self.bug {
            writeln!(f, "# {}", bug.summary())?;
        }
        writeln!(f, "configuration {}", self.configuration.name)?;
        for (budget, number) in self.configuration.changed() {
            writeln!(f, "budget {}={number}", budget.name())?;
        }
        if let Some(bug) = self.bug {
            writeln!(f, "bug {bug}")?;
        }
        writeln!(f, "property {}", self.property)?;
        self.actions.iter().try_for_each(|action| writeln!(f, "{action}"))
    }
}

fn is_property(name: &str) -> bool {
    STEPWISE.contains(&name) || [SETUP_IS_ENABLED, CONVERGENCE, SYMMETRY, HOLDS].contains(&name)
}

/// Parses a budget and its new value, such as `crashes=2`.
///
/// # Errors
/// The budget is unknown, or the value is not a number from 0 to 255.
pub fn budget(text: &str) -> Result<(Budget, u8), String> {
    let (name, number) = text.split_once('=').ok_or("expected NAME=COUNT, as in `crashes=2`")?;
    let number = number.parse().map_err(|_| format!("`{number}` is not a number from 0 to {}", u8::MAX))?;
    Ok((name.parse()?, number))
}

/// Parses the text form of a [`Trace`]. Errors name the line.
impl FromStr for Trace {
    type Err = String;

    fn from_str(text: &str) -> Result<Trace, String> {
        let mut configuration = None;
        let mut bug = None;
        let mut property = None;
        let mut actions = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let at = |problem: String| format!("line {number}: {problem}");
            match line.split_once(' ') {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some(("configuration", name)) => {
                    let known = configurations::named(name);
                    configuration = Some(known.ok_or_else(|| at(format!("unknown configuration `{name}`")))?);
                }
                Some(("budget", text)) => {
                    let changed = configuration
                        .take()
                        .ok_or_else(|| "a `budget` line must follow the `configuration` line".to_owned());
                    let changed = changed.and_then(|configuration: Configuration| {
                        let (budget, number) = budget(text)?;
                        configuration.with(budget, number)
                    });
                    configuration = Some(changed.map_err(at)?);
                }
                Some(("bug", name)) => {
                    bug = Some(Bug::from_name(name).ok_or_else(|| at(format!("unknown bug `{name}`")))?);
                }
                Some(("property", name)) if is_property(name) => property = Some(name.to_owned()),
                Some(("property", name)) => return Err(at(format!("unknown property `{name}`"))),
                _ if actions.len() == ACTIONS_MAX => {
                    return Err(at(format!("more than {ACTIONS_MAX} actions")));
                }
                _ => actions.push(line.parse().map_err(at)?),
            }
        }

        let missing = |what: &str| format!("the trace has no `{what} NAME` line");
        Ok(Trace {
            configuration: configuration.ok_or_else(|| missing("configuration"))?,
            bug,
            property: property.ok_or_else(|| missing("property"))?,
            actions,
        })
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::Playback as Played;
