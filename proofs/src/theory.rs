//! The three theories, each a set of specification files that is proved separately.
//!
//! `README.md` explains how they combine. That argument is not checked by machine.

use std::path::PathBuf;

use crate::folder;
use crate::spec::Spec;

/// A specification with its own hints and mutants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theory {
    /// Elections, disks, replication, commitment, snapshots and reads, with fixed membership.
    Protocol,
    /// Elections, disks, replication, commitment and reads during membership changes.
    Membership,
    /// Deduplication of retried requests by the state machine.
    Sessions,
}

impl Theory {
    /// All theories.
    pub const ALL: [Theory; 3] = [Theory::Protocol, Theory::Membership, Theory::Sessions];

    /// The theory's name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Theory::Protocol => "protocol",
            Theory::Membership => "membership",
            Theory::Sessions => "sessions",
        }
    }

    /// Reads the theory's specification.
    ///
    /// # Errors
    /// If the specification is invalid or lacks a required theorem. Without that check, the proof would still pass
    /// after a file was lost.
    pub fn read(self) -> Result<Spec, String> {
        let folder = self.folder();
        let spec = Spec::read(&folder)?;
        let is_missing = |name: &&&str| spec.theorems.iter().all(|theorem| theorem.name != **name);
        match self.theorems().iter().find(is_missing) {
            Some(name) => Err(format!("{}: the required theorem {name} is missing", folder.display())),
            None => Ok(spec),
        }
    }

    /// The required theorems, with at least one from each file that has any.
    fn theorems(self) -> &'static [&'static str] {
        match self {
            Theory::Protocol => &[
                "election_safety",
                "log_matching",
                "leader_completeness",
                "committed_on_quorum",
                "state_machine_safety",
                "linearizable",
            ],
            Theory::Membership => &[
                "election_safety",
                "leader_completeness",
                "committed_on_quorum",
                "state_machine_safety",
                "linearizable",
            ],
            Theory::Sessions => &["same_everywhere", "exactly_once"],
        }
    }

    /// The directory of the specification files.
    #[must_use]
    pub fn folder(self) -> PathBuf {
        match self {
            Theory::Protocol => folder(),
            _ => folder().join(self.name()),
        }
    }

    /// The path of `hints.txt`.
    #[must_use]
    pub fn hints_file(self) -> PathBuf {
        self.folder().join("hints.txt")
    }

    /// The path of `mutants.list`.
    #[must_use]
    pub fn mutants_file(self) -> PathBuf {
        self.folder().join("mutants.list")
    }

    /// The directory below `src` with the functions and rules that the specification cites.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Theory::Protocol | Theory::Membership => "raft",
            Theory::Sessions => "kv",
        }
    }
}
