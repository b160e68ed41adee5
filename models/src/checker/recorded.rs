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

/// So many steps are shown unless somebody says which.
const STEPS_SHOWN: u64 = 60;

/// More moments are not looked at one by one.
const MOMENTS_MAX: usize = 200_000;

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

/// One moment of the members that recorded. How far each has come says all of it, since they are deterministic.
#[derive(Clone)]
pub struct Moment {
    happened: Vec<u32>,
    together: Together,
    violated: Option<Arc<(&'static str, String)>>,
}

impl PartialEq for Moment {
    fn eq(&self, other: &Moment) -> bool {
        self.happened == other.happened && self.violated == other.violated
    }
}

impl Hash for Moment {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.happened.hash(state);
        self.violated.hash(state);
    }
}

impl fmt::Debug for Moment {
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
    /// How much has happened to it before.
    position: u32,
}

/// Some steps of several members, in every order that is possible.
pub struct Window {
    plan: Plan,
    members: Vec<NodeId>,
    begin: Moment,
    /// What happens to each member in it.
    happenings: Vec<Vec<Happening>>,
    /// The number of the first step in the whole run, from 1.
    pub first: u64,
}

impl Window {
    /// The steps from one to another of the run that these files recorded, counted from 1 in the order of the members'
    /// clocks, as `dkv replay` counts them; the last ones if nothing is said.
    ///
    /// # Errors
    /// A file cannot be read, or comes out differently than it was recorded, or something is violated before the window.
    pub fn of(files: &[PathBuf], from: Option<u64>, to: Option<u64>) -> Result<Window, String> {
        let broken = |Broken { file, reason }| format!("{}: {reason}", files[file].display());
        let read = |file: usize| open(&files[file]);
        let plan = guarded(|| Plan::of(files.len(), read))?.map_err(broken)?;
        let members: Vec<NodeId> = plan.members().collect();
        let begin = || vec![0_u32; members.len()];
        let mut happened = begin();
        let mut count = 0;
        while let Some(member) = plan.next(&happened) {
            happened[member] += 1;
            count += 1;
        }
        let to = to.unwrap_or(count).min(count);
        let first = from.unwrap_or(to.saturating_sub(STEPS_SHOWN - 1)).max(1);
        if first > to {
            return Err(format!("the range {first} to {to} is empty: the recordings have {count} steps"));
        }
        let mut reels = Reels::new(&plan, read);
        let mut moment = Moment { happened: begin(), together: Together::default(), violated: None };
        let next = |happened: &[u32]| plan.next(happened).expect("they were counted");
        for number in 1..first {
            let member = next(&moment.happened);
            moment.take(member, members[member], reels.next(member).map_err(broken)?);
            if let Some(violated) = &moment.violated {
                return Err(format!("step {number} violates {}: {}", violated.0, violated.1));
            }
        }
        let mut happened = moment.happened.clone();
        let mut happenings = vec![Vec::new(); members.len()];
        for _ in first..=to {
            let member = next(&happened);
            happenings[member].push(reels.next(member).map_err(broken)?);
            happened[member] += 1;
        }
        Ok(Window { members, begin: moment, happenings, first, plan })
    }

    /// The run by the members' clocks: what happened, and how things stood then; and where the Explorer shows the end.
    #[must_use]
    pub fn path(&self) -> (Vec<(String, Moment)>, String) {
        let mut steps = Vec::new();
        let mut fragment = "/#/steps/0".to_owned();
        let mut moment = self.begin.clone();
        loop {
            let mut possible = Vec::new();
            self.actions(&moment, &mut possible);
            let next = self.plan.next(&moment.happened);
            let Some(choice) = possible.iter().position(|action| Some(action.member) == next) else { break };
            moment = self.next_state(&moment, possible[choice]).expect("every step leads somewhere");
            fragment.push_str(&format!("/{choice}"));
            steps.push((self.format_action(&possible[choice]), moment.clone()));
        }
        (steps, fragment)
    }

    /// Looks at every moment of every order. Returns how many there are, whether these were all, and what is violated.
    #[must_use]
    pub fn exhaust(self) -> (usize, bool, Vec<String>) {
        let checker = self.checker().target_state_count(MOMENTS_MAX).spawn_bfs().join();
        let violated = checker.discoveries().into_keys().map(str::to_owned).collect();
        (checker.unique_state_count(), checker.state_count() < MOMENTS_MAX, violated)
    }

    /// Serves the Explorer until the process ends, after saying where.
    ///
    /// # Errors
    /// Nothing can listen there.
    pub fn serve(self, address: &str, say: impl Fn(&str)) -> io::Result<()> {
        self.serve_dyn(address, &say)
    }

    /// The body of [`Window::serve`]. It is not generic, so only this crate compiles it.
    fn serve_dyn(self, address: &str, say: &dyn Fn(&str)) -> io::Result<()> {
        // The server of the Explorer panics if it cannot listen, and keeps to itself which port it was given.
        let address = TcpListener::bind(address)?.local_addr()?;
        let (_, fragment) = self.path();
        say(&format!("http://{address}{fragment}"));
        let _ = self.checker().serve(address);
        Ok(())
    }

    fn happening(&self, Next { member, position }: Next) -> Option<&Happening> {
        let place = position.checked_sub(self.begin.happened[member])?;
        self.happenings[member].get(place as usize)
    }
}

impl Moment {
    fn take(&mut self, member: usize, id: NodeId, happening: Happening) {
        self.happened[member] += 1;
        let verdict = guarded(|| self.together.happen(id, happening));
        self.violated = match verdict {
            Ok(Ok(())) => None,
            Ok(Err(violation)) => Some(Arc::new((violation.invariant.name(), violation.detail))),
            Err(panic) => Some(Arc::new((NO_PANIC, panic))),
        };
    }
}

impl Model for Window {
    type State = Moment;
    type Action = Next;

    fn init_states(&self) -> Vec<Moment> {
        vec![self.begin.clone()]
    }

    fn actions(&self, state: &Moment, actions: &mut Vec<Next>) {
        if state.violated.is_some() {
            return;
        }
        let next = |member| Next { member, position: state.happened[member] };
        let possible =
            (0..self.members.len()).filter(|member| self.plan.may_happen(&state.happened, *member));
        actions.extend(possible.map(next).filter(|next| self.happening(*next).is_some()));
    }

    fn next_state(&self, last_state: &Moment, action: Next) -> Option<Moment> {
        let happening = self.happening(action)?.clone();
        let mut next = last_state.clone();
        next.take(action.member, self.members[action.member], happening);
        Some(next)
    }

    fn format_action(&self, action: &Next) -> String {
        let what = self.happening(*action).map(ToString::to_string).unwrap_or_default();
        format!("{}: {what}", self.members[action.member])
    }

    fn format_step(&self, last_state: &Moment, action: Next) -> Option<String> {
        self.next_state(last_state, action).map(|next| format!("{next:?}"))
    }

    fn properties(&self) -> Vec<Property<Window>> {
        /// Conditions are plain functions, and know nothing but their type.
        fn holds<const I: usize>(_: &Window, moment: &Moment) -> bool {
            moment.violated.as_ref().is_none_or(|violated| violated.0 != Invariant::ALL[I].name())
        }
        macro_rules! per_number {
            ($($number:literal)*) => { [$(holds::<$number>),*] };
        }
        let conditions: [fn(&Window, &Moment) -> bool; Invariant::ALL.len()] =
            per_number!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14);
        let named = Invariant::ALL.iter().zip(conditions);
        // Members that are in the middle of something have not converged.
        let judged = named.filter(|(invariant, _)| **invariant != Invariant::HealedReplicasConverge);
        let mut properties: Vec<_> =
            judged.map(|(invariant, holds)| Property::always(invariant.name(), holds)).collect();
        properties.push(Property::always(NO_PANIC, |_, moment: &Moment| {
            moment.violated.as_ref().is_none_or(|violated| violated.0 != NO_PANIC)
        }));
        properties
    }
}
