//! The three theories, each a set of specification files that is proved separately.
//!
//! `README.md` explains how they combine. That argument is not checked by machine.

use std::path::PathBuf;

use crate::folder;
use crate::spec::Spec;

/// A set of specs with its hints and its mutants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theory {
    /// Elections, disks, replication, commitment, snapshots and reads, with one set of quorums.
    Protocol,
    /// Elections, disks, replication, commitment and reads while configurations change.
    Membership,
    /// What state machines make of requests that are in the log twice.
    Sessions,
}

impl Theory {
    /// All of them.
    pub const ALL: [Theory; 3] = [Theory::Protocol, Theory::Membership, Theory::Sessions];

    /// Its name, as the command line has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Theory::Protocol => "protocol",
            Theory::Membership => "membership",
            Theory::Sessions => "sessions",
        }
    }

    /// Reads its spec.
    ///
    /// # Errors
    /// Says where the text is not a spec, or what is not there: a proof of the rest would not miss it.
    pub fn read(self) -> Result<Spec, String> {
        let folder = self.folder();
        let spec = Spec::read(&folder)?;
        let is_missing = |name: &&&str| spec.theorems.iter().all(|theorem| theorem.name != **name);
        match self.theorems().iter().find(is_missing) {
            Some(name) => Err(format!("{}: the required theorem {name} is missing", folder.display())),
            None => Ok(spec),
        }
    }

    /// What it is there to prove, at least one of each file that has theorems.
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

    /// Where its spec is.
    #[must_use]
    pub fn folder(self) -> PathBuf {
        match self {
            Theory::Protocol => folder(),
            _ => folder().join(self.name()),
        }
    }

    /// The hints' file.
    #[must_use]
    pub fn hints_file(self) -> PathBuf {
        self.folder().join("hints.txt")
    }

    /// The list of mutants and witnesses.
    #[must_use]
    pub fn teeth_file(self) -> PathBuf {
        self.folder().join("mutants.list")
    }

    /// The folder of the code, below `src`, whose functions and rules its spec names.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Theory::Protocol | Theory::Membership => "raft",
            Theory::Sessions => "kv",
        }
    }
}
