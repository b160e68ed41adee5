//! Compares the reachable states of one configuration under two versions of the code.
//!
//! Changed counts show that the code behaves differently, but not how. So one version writes its states to a
//! file, and a breadth-first search of the other finds the nearest state that is not in the file.
//!
//! ```text
//!   old code ──► every state ──► a file ──► new code ──► the shortest path to a new state
//! ```
//!
//! The file holds an eight-byte fingerprint per state. The search needs about 150 bytes per state. If the
//! layout of a state differs between the versions, every state is new. States that are no longer reached are
//! only counted. To find one, swap the versions.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::sync::Arc;

use crate::checker::check::ClusterSpace;
use crate::checker::trace::Trace;
use crate::cluster::member::Subject;
use crate::configurations::Configuration;
use crate::direct::memo::Stepping;
use crate::direct::model::HOLDS;
use crate::inputs::actions::Action;
use crate::search::progress::{Progress, Watch};
use crate::search::visited::Visited;
use crate::search::{depth_first, nearest};

/// An upper bound on the length of a file's header line.
const HEADER_BYTES_MAX: u64 = 1000;

/// The fingerprints of the states that one version of the code reaches.
pub struct States(Visited);

/// How the states of the current code differ from the saved ones.
pub enum Difference {
    /// Every reachable state is among the saved ones.
    NothingNew {
        /// The number of saved states that are no longer reachable.
        missing: usize,
    },
    /// The current code reaches a new state.
    New {
        /// A shortest path to the new state. It need not violate a property.
        trace: Box<Trace>,
        /// The new state, as text.
        state: String,
    },
    /// An interrupt or a violation stopped the search.
    Unknown,
}

impl States {
    /// Collects every reachable state. Returns `None` if an interrupt or a violation stops the search.
    #[must_use]
    pub fn of<P: Subject>(configuration: &Configuration, watch: &Watch) -> Option<States> {
        let progress = Arc::<Progress>::default();
        let expected = configuration.pinned.map(|(states, _)| states);
        let _watched = watch.begin(configuration.name, expected, &progress);
        let mut space =
            ClusterSpace::<P>::new(&without_convergence(configuration), Stepping::Memoised, None, &progress);
        let initial = space.initial_state();
        let mut visited = Visited::with_capacity(expected.unwrap_or(0));
        let (_, end) = depth_first(&mut space, initial, &mut visited);
        end.is_none().then_some(States(visited))
    }

    /// The number of states.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Writes a header line with the configuration and the number of states, then eight bytes per state.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, configuration: &Configuration, file: &File) -> io::Result<()> {
        let mut buffered = BufWriter::new(file);
        writeln!(buffered, "{}: {}", title(configuration), self.count())?;
        self.0.iter().try_for_each(|fingerprint| buffered.write_all(&fingerprint.to_le_bytes()))?;
        buffered.flush()?;
        file.sync_all()
    }

    /// Reads a file that [`States::write`] wrote for this configuration.
    ///
    /// # Errors
    /// The file cannot be read, is not for this configuration and its budgets, or has the wrong length.
    pub fn read(configuration: &Configuration, file: &File) -> io::Result<States> {
        let title = title(configuration);
        let mut header = String::new();
        let bytes = file.metadata()?.len();
        let mut buffered = BufReader::new(file);
        buffered.by_ref().take(HEADER_BYTES_MAX).read_line(&mut header)?;
        let count =
            header.strip_prefix(&title).and_then(|rest| rest.strip_prefix(": ")?.trim_end().parse().ok());
        let Some(count) = count else {
            return Err(io::Error::other(format!("the file does not hold the {title}")));
        };

        if bytes.checked_sub(header.len() as u64) != u64::checked_mul(count, size_of::<u64>() as u64) {
            return Err(io::Error::other(format!(
                "the file's length does not match the {count} states in its header"
            )));
        }

        let mut visited = Visited::with_capacity(usize::try_from(count).map_err(io::Error::other)?);
        let mut word = [0; size_of::<u64>()];
        for _ in 0..count {
            buffered.read_exact(&mut word)?;
            visited.insert(u64::from_le_bytes(word));
        }
        Ok(States(visited))
    }

    /// Searches breadth-first for the nearest reachable state that is not in this set.
    #[must_use]
    pub fn difference<P: Subject>(&self, configuration: &Configuration, watch: &Watch) -> Difference {
        let progress = Arc::<Progress>::default();
        let _watched = watch.begin(configuration.name, Some(self.count()), &progress);
        let mut space =
            ClusterSpace::<P>::new(&without_convergence(configuration), Stepping::Memoised, None, &progress);
        let initial = space.initial_state();
        let (visited, new) = nearest(&mut space, initial, |fingerprint| !self.0.contains(fingerprint));
        match new {
            Some((state, actions)) => {
                Difference::New { trace: trace(configuration, actions), state: format!("{state:?}") }
            }
            None if space.is_stopped() => Difference::Unknown,
            None => Difference::NothingNew { missing: self.count() - visited },
        }
    }
}

/// Turns off the convergence check, whose fair run could stop the search at a violation before it finds a new state.
fn without_convergence(configuration: &Configuration) -> Configuration {
    Configuration { converge_every: 0, ..configuration.clone() }
}

fn trace(configuration: &Configuration, actions: Vec<Action>) -> Box<Trace> {
    Box::new(Trace { configuration: configuration.clone(), bug: None, property: HOLDS.to_owned(), actions })
}

/// The start of a file's header. It includes the budgets, because they determine the states.
fn title(configuration: &Configuration) -> String {
    format!("states of {} with {}", configuration.name, configuration.budgets)
}
