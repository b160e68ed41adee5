//! A model of a window of recorded server steps: every order in which the steps can have happened.
//!
//! `dkv serve --record` records the inputs of one replica. The recordings fix each member's own order. Across
//! members they show only that a message arrives after it was sent, so many runs are indistinguishable from
//! the real one. An action of this model is the next step of one member. Each state holds the servers' actual
//! replicas and is checked against the invariants of [`dkv::cluster`] ([`Together`]). The Explorer can show
//! any of these runs.
//!
//! This is not a configuration of the direct model. Commands are real client bytes and arrive by the hundred,
//! and the environment's next step is recorded, not chosen. So there are no witnesses, diagrams or
//! convergence checks.
//!
//! The steps before the window run once, in the order of the members' clocks. Later steps are ignored.

use std::fmt;
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::io::{self, BufReader, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkv::raft::{Invariant, NodeId};
use dkv::recording::format::{MAGIC, Source};
use dkv::recording::order::{Broken, Happening, Plan, Reels};
use dkv::recording::together::Together;
use stateright::{Checker, Model, Property};

use crate::properties::NO_PANIC;
use crate::support::guard::guarded;

/// The default length of the window, in steps.
const STEPS_SHOWN: u64 = 60;

/// The maximum number of states that the search generates.
const STATES_MAX: usize = 200_000;

/// Whether a file is a recording.
#[must_use]
pub fn is_recording(path: &Path) -> bool {
    let mut magic = [0; MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok_and(|()| magic == *MAGIC)
}

fn open(path: &Path) -> Result<impl Source, String> {
    let mut file = BufReader::new(File::open(path).map_err(|error| error.to_string())?);
    Ok(move |count: usize, bytes: &mut Vec<u8>| {
        let taken = (&mut file).take(count as u64).read_to_end(bytes);
        taken.map(|_| ()).map_err(|error| error.to_string())
    })
}

/// A state of the recorded members. Replicas are deterministic, so the number of steps that each has taken identifies
/// the state.
#[derive(Clone)]
pub struct RecordedState {
    taken: Vec<u32>,
    together: Together,
    violated: Option<Arc<(&'static str, String)>>,
}

impl PartialEq for RecordedState {
    fn eq(&self, other: &RecordedState) -> bool {
        self.taken == other.taken && self.violated == other.violated
    }
}

impl Hash for RecordedState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.taken.hash(state);
        self.violated.hash(state);
    }
}

impl fmt::Debug for RecordedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.together)?;
        match &self.violated {
            None if self.together.ledger().is_some() => f.write_str("every invariant holds"),
            None => f.write_str("every single-member invariant holds"),
            Some(violated) => write!(f, "VIOLATED {}: {}", violated.0, violated.1),
        }
    }
}

/// The next step of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next {
    member: usize,
    /// The number of steps that the member has already taken.
    position: u32,
}

/// The model: a range of recorded steps, which may happen in any causally possible order.
pub struct Window {
    plan: Plan,
    members: Vec<NodeId>,
    begin: RecordedState,
    /// Each member's steps within the window.
    steps: Vec<Vec<Happening>>,
    /// The number of the window's first step in the whole run, counted from 1.
    pub first: u64,
}

impl Window {
    /// Loads steps `from` to `to` of the recorded run, by default the last ones. Steps are numbered from 1 in the order
    /// of the members' clocks, as in `dkv replay`.
    ///
    /// # Errors
    /// A file cannot be read, a replay differs from its recording, the range is empty, or a step before the window
    /// violates an invariant.
    pub fn of(files: &[PathBuf], from: Option<u64>, to: Option<u64>) -> Result<Window, String> {
        let broken = |Broken { file, reason }| format!("{}: {reason}", files[file].display());
        let read = |file: usize| open(&files[file]);
        let plan = guarded(|| Plan::of(files.len(), read))?.map_err(broken)?;
        let members: Vec<NodeId> = plan.members().collect();
        let begin = || vec![0_u32; members.len()];
        let mut taken = begin();
        let mut count = 0;
        while let Some(member) = plan.next(&taken) {
            taken[member] += 1;
            count += 1;
        }

        let to = to.unwrap_or(count).min(count);
        let first = from.unwrap_or(to.saturating_sub(STEPS_SHOWN - 1)).max(1);
        if first > to {
            return Err(format!("the range {first} to {to} is empty: the recordings have {count} steps"));
        }

        let mut reels = Reels::new(&plan, read);
        let mut state = RecordedState { taken: begin(), together: Together::default(), violated: None };
        let next = |taken: &[u32]| plan.next(taken).expect("the step is within the counted range");
        for number in 1..first {
            let member = next(&state.taken);
            state.take(member, members[member], reels.next(member).map_err(broken)?);
            if let Some(violated) = &state.violated {
                return Err(format!("step {number} violates {}: {}", violated.0, violated.1));
            }
        }

        let mut taken = state.taken.clone();
        let mut steps = vec![Vec::new(); members.len()];
        for _ in first..=to {
            let member = next(&taken);
            steps[member].push(reels.next(member).map_err(broken)?);
            taken[member] += 1;
        }
        Ok(Window { members, begin: state, steps, first, plan })
    }

    /// Runs the window in the order of the members' clocks. Returns each step with the state after it, and the
    /// Explorer's URL fragment for the last state.
    #[must_use]
    pub fn path(&self) -> (Vec<(String, RecordedState)>, String) {
        let mut steps = Vec::new();
        let mut fragment = "/#/steps/0".to_owned();
        let mut state = self.begin.clone();
        loop {
            let mut possible = Vec::new();
            self.actions(&state, &mut possible);
            let next = self.plan.next(&state.taken);
            let Some(choice) = possible.iter().position(|action| Some(action.member) == next) else { break };
            state = self.next_state(&state, possible[choice]).expect("an enabled step has a successor");
            fragment.push_str(&format!("/{choice}"));
            steps.push((self.format_action(&possible[choice]), state.clone()));
        }
        (steps, fragment)
    }

    /// Checks every order of the steps. Returns the number of distinct states, whether the search was exhaustive, and
    /// the names of the violated properties.
    #[must_use]
    pub fn exhaust(self) -> (usize, bool, Vec<String>) {
        let checker = self.checker().target_state_count(STATES_MAX).spawn_bfs().join();
        let violated = checker.discoveries().into_keys().map(str::to_owned).collect();
        (checker.unique_state_count(), checker.state_count() < STATES_MAX, violated)
    }

    /// Passes the Explorer's URL to `say`, and serves the Explorer until the process ends.
    ///
    /// # Errors
    /// `address` cannot be bound.
    pub fn serve(self, address: &str, say: impl Fn(&str)) -> io::Result<()> {
        self.serve_dyn(address, &say)
    }

    /// The body of [`Window::serve`]. It is not generic, so only this crate compiles it.
    fn serve_dyn(self, address: &str, say: &dyn Fn(&str)) -> io::Result<()> {
        // Bind once beforehand, because the Explorer's server panics if it cannot listen and does not report its port.
        let address = TcpListener::bind(address)?.local_addr()?;
        let (_, fragment) = self.path();
        say(&format!("http://{address}{fragment}"));
        let _ = self.checker().serve(address);
        Ok(())
    }

    fn step(&self, Next { member, position }: Next) -> Option<&Happening> {
        let offset = position.checked_sub(self.begin.taken[member])?;
        self.steps[member].get(offset as usize)
    }
}

impl RecordedState {
    fn take(&mut self, member: usize, id: NodeId, step: Happening) {
        self.taken[member] += 1;
        let verdict = guarded(|| self.together.happen(id, step));
        self.violated = match verdict {
            Ok(Ok(())) => None,
            Ok(Err(violation)) => Some(Arc::new((violation.invariant.name(), violation.detail))),
            Err(panic) => Some(Arc::new((NO_PANIC, panic))),
        };
    }
}

impl Model for Window {
    type State = RecordedState;
    type Action = Next;

    fn init_states(&self) -> Vec<RecordedState> {
        vec![self.begin.clone()]
    }

    fn actions(&self, state: &RecordedState, actions: &mut Vec<Next>) {
        if state.violated.is_some() {
            return;
        }
        let next = |member| Next { member, position: state.taken[member] };
        let possible = (0..self.members.len()).filter(|member| self.plan.may_happen(&state.taken, *member));
        actions.extend(possible.map(next).filter(|next| self.step(*next).is_some()));
    }

    fn next_state(&self, last_state: &RecordedState, action: Next) -> Option<RecordedState> {
        let step = self.step(action)?.clone();
        let mut next = last_state.clone();
        next.take(action.member, self.members[action.member], step);
        Some(next)
    }

    fn format_action(&self, action: &Next) -> String {
        let what = self.step(*action).map(ToString::to_string).unwrap_or_default();
        format!("{}: {what}", self.members[action.member])
    }

    fn format_step(&self, last_state: &RecordedState, action: Next) -> Option<String> {
        self.next_state(last_state, action).map(|next| format!("{next:?}"))
    }

    fn properties(&self) -> Vec<Property<Window>> {
        /// A property's condition is a function pointer and cannot capture the invariant, so it is a const parameter.
        fn holds<const I: usize>(_: &Window, state: &RecordedState) -> bool {
            state.violated.as_ref().is_none_or(|violated| violated.0 != Invariant::ALL[I].name())
        }
        macro_rules! per_number {
            ($($number:literal)*) => { [$(holds::<$number>),*] };
        }
        let conditions: [fn(&Window, &RecordedState) -> bool; Invariant::ALL.len()] =
            per_number!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14);
        let named = Invariant::ALL.iter().zip(conditions);
        // A recording can end at any moment, so its members need not have converged.
        let checked = named.filter(|(invariant, _)| **invariant != Invariant::HealedReplicasConverge);
        let mut properties: Vec<_> =
            checked.map(|(invariant, holds)| Property::always(invariant.name(), holds)).collect();
        properties.push(Property::always(NO_PANIC, |_, state: &RecordedState| {
            state.violated.as_ref().is_none_or(|violated| violated.0 != NO_PANIC)
        }));
        properties
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::RecordedState as Moment;
