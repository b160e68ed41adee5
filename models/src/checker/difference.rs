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

use crate::checker::check::Clusters;
use crate::checker::trace::Trace;
use crate::cluster::member::Subject;
use crate::configurations::Configuration;
use crate::direct::memo::Stepping;
use crate::direct::model::HOLDS;
use crate::inputs::actions::Action;
use crate::search::progress::{Progress, Watch};
use crate::search::visited::Visited;
use crate::search::{depth_first, nearest};

/// More than the first line of a file has.
const HEAD_BYTES_MAX: u64 = 1000;

/// The states that some version reaches.
pub struct States(Visited);

/// What another version makes of them.
pub enum Difference {
    /// All that it reaches was reached before, and so many more were.
    NothingNew {
        /// How many are not reached any more.
        missing: usize,
    },
    /// It reaches another state.
    New {
        /// The way there. No property need be broken at its end.
        trace: Box<Trace>,
        /// The state, as a person reads it.
        state: String,
    },
    /// Somebody ended the search, or a property is broken.
    Unknown,
}

impl States {
    /// Every state that can be reached, or nothing if the search was ended: by somebody, or by a property that is broken.
    #[must_use]
    pub fn of<P: Subject>(configuration: &Configuration, watch: &Watch) -> Option<States> {
        let pace = Arc::<Progress>::default();
        let expected = configuration.pinned.map(|(states, _)| states);
        let _watched = watch.begin(configuration.name, expected, &pace);
        let mut clusters = Clusters::<P>::new(&one_by_one(configuration), Stepping::Memoised, None, &pace);
        let founded = clusters.found();
        let mut visited = Visited::with_room_for(expected.unwrap_or(0));
        let (_, end) = depth_first(&mut clusters, founded, &mut visited);
        end.is_none().then_some(States(visited))
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Writes them down: a line that says what they are and how many, and eight bytes for each.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, configuration: &Configuration, file: &File) -> io::Result<()> {
        let mut buffered = BufWriter::new(file);
        writeln!(buffered, "{}: {}", title(configuration), self.count())?;
        self.0.iter().try_for_each(|fingerprint| buffered.write_all(&fingerprint.to_le_bytes()))?;
        buffered.flush()?;
        file.sync_all()
    }

    /// Reads what [`States::write`] wrote for this configuration.
    ///
    /// # Errors
    /// It cannot be read, or is something else, or a part of that.
    pub fn read(configuration: &Configuration, file: &File) -> io::Result<States> {
        let title = title(configuration);
        let mut head = String::new();
        let bytes = file.metadata()?.len();
        let mut buffered = BufReader::new(file);
        buffered.by_ref().take(HEAD_BYTES_MAX).read_line(&mut head)?;
        let count =
            head.strip_prefix(&title).and_then(|rest| rest.strip_prefix(": ")?.trim_end().parse().ok());
        let Some(count) = count else {
            return Err(io::Error::other(format!("the file does not hold the {title}")));
        };
        if bytes.checked_sub(head.len() as u64) != u64::checked_mul(count, size_of::<u64>() as u64) {
            return Err(io::Error::other(format!(
                "the file's length does not match the {count} states in its header"
            )));
        }
        let mut visited = Visited::with_room_for(usize::try_from(count).map_err(io::Error::other)?);
        let mut word = [0; size_of::<u64>()];
        for _ in 0..count {
            buffered.read_exact(&mut word)?;
            visited.insert(u64::from_le_bytes(word));
        }
        Ok(States(visited))
    }

    /// The nearest state that is not among them.
    #[must_use]
    pub fn difference<P: Subject>(&self, configuration: &Configuration, watch: &Watch) -> Difference {
        let pace = Arc::<Progress>::default();
        let _watched = watch.begin(configuration.name, Some(self.count()), &pace);
        let mut clusters = Clusters::<P>::new(&one_by_one(configuration), Stepping::Memoised, None, &pace);
        let founded = clusters.found();
        let (visited, new) = nearest(&mut clusters, founded, |fingerprint| !self.0.contains(fingerprint));
        match new {
            Some((state, actions)) => {
                Difference::New { trace: trace(configuration, actions), state: format!("{state:?}") }
            }
            None if clusters.is_ended() => Difference::Unknown,
            None => Difference::NothingNew { missing: self.count() - visited },
        }
    }
}

/// The same without runs ahead, which would end at what is broken before anything new is met.
fn one_by_one(configuration: &Configuration) -> Configuration {
    Configuration { converge_every: 0, ..configuration.clone() }
}

fn trace(configuration: &Configuration, actions: Vec<Action>) -> Box<Trace> {
    Box::new(Trace { configuration: configuration.clone(), bug: None, property: HOLDS.to_owned(), actions })
}

/// What a file begins with. Other bounds have other states.
fn title(configuration: &Configuration) -> String {
    format!("states of {} with {}", configuration.name, configuration.budgets)
}
