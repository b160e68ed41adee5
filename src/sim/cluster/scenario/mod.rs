//! Scenarios: scripted cluster tests, with one command or assertion per line.
//!
//! ```text
//! # Three of five members commit while two are partitioned.
//! cluster nodes=5
//! partition 3 4
//! propose put a=v as=write
//! expect outcome write applied at=1@1
//! expect commit 0 1
//! expect commit 3 0
//! heal
//! expect converged
//! ```
//!
//! A scenario starts with a comment that describes it, followed by `cluster` and the other commands. Commands
//! are named after the methods of [`Cluster`](super::Cluster). A run is deterministic: it always produces the
//! same transcript, step count and trace hash. The transcript shows each command with its output and the
//! requests that it completed, and is suitable as a golden file.
//!
//! A run fails if an invariant is violated or an assertion does not hold. It also fails if a command has
//! nothing to act on, such as a drop from an empty link, because the author then misjudged the state. With
//! `strict=off` such commands are skipped. Generated scenarios use that option, so that they still run after
//! their bug is fixed.
//!
//! # The language
//!
//! Each line has one command, made of words separated by spaces. A word that starts with `#` begins a
//! comment. Options have the form `name=value` and come last.
//!
//! Members are numbers, entries are written `index@term`, and durations `500ms` or `2s`. Names of requests
//! and sessions consist of lower-case letters, digits, `-` and `_`. The name `it` refers to the latest
//! request. Keys and values are single words, and a key cannot contain `=` or `!`.
//!
//! | command | effect |
//! |---|---|
//! | `cluster nodes=N` | Creates the cluster. Member 0 leads term 1. Options: `seed` `snapshot_every` `keep` `snapshot_by_size` `log_bytes` `chunk_bytes` `append_entries` `append_bytes` `inflight` `inflight_bytes` `unapplied` `waiting_reads` `remembered_forwards` `eager_commit` `late_work` `keeps_commit` `codec` `election_timeout` `heartbeat` `strict` |
//! | `propose OP` | Proposes an operation. Extra options: `session=NAME seq=N`, `times=N` |
//! | `read KEY`, `read-all` | Reads linearizably. |
//! | `open-session NAME`, `close-session NAME` | Opens or closes a client session. |
//! | `add-learner ID`, `promote ID`, `remove ID` | Changes the membership. |
//! | `change-members learner=ID promote=ID remove=ID …` | Makes several membership changes at once. |
//! | `transfer ID` | Transfers leadership. |
//! | `submit …` | Makes one of the requests above without delivering messages. `submit OP` is a proposal. |
//! | `cancel NAME` | Cancels a request. |
//! | `partition ID…`, `cut FROM TO`, `restore FROM TO`, `heal` | Cuts or restores links. |
//! | `crash ID`, `restart ID` | Crashes or restarts a member. With `keep=N`, N unsynced writes survive the crash. |
//! | `back-up ID` | Copies a member's synced state. |
//! | `roll-back-disk ID`, `lose-disk ID` | Crashes a member and replaces its data directory by the copy or by an empty one. Its restart is refused, which `expect fault ID` detects. |
//! | `join ID` | Starts a member with an empty disk, outside the configuration. |
//! | `retire ID` | Deletes a member that is down. Its id cannot be reused. |
//! | `hold-disk ID`, `sync ID [N]`, `release-disk ID` | Stops automatic syncs, syncs N writes, or resumes automatic syncs. |
//! | `work ID machine`, `work ID files` | Runs one background job. It needs `late_work=on`. |
//! | `compact ID` | Takes a snapshot and purges the log. |
//! | `deliver`, `stabilize` | Runs until the cluster is idle. `stabilize` also fires heartbeats. |
//! | `deliver FROM TO [N]`, `drop FROM TO [N]`, `duplicate FROM TO`, `delay FROM TO` | Acts on the oldest messages of one link. Except with `delay`, `skip=K` skips the K oldest. |
//! | `timeout ID TIMER` | Fires `election`, `leader-fresh`, `check-quorum`, `heartbeat` or `transfer`, without delivering messages. |
//! | `campaign ID` | Fires every `leader-fresh` timer and this member's election timer, then delivers. A reachable leader still refuses its vote. |
//! | `elapse DURATION` | Advances time. |
//! | `await-leader` | Advances time until a leader has committed in its term, for at most `timeouts=N` election timeouts (default 10). The initial leader commits nothing before the first proposal or read. |
//! | `status [ID…]`, `log ID`, `store ID`, `links` | Prints part of the state. |
//! | `trace on`, `trace off` | Starts or stops printing every step. |
//! | `expect …` | Asserts a condition. See [`Expectation`] and [`Fact`]. |
//!
//! The requests from `propose` to `transfer` go to the leader and then deliver messages. `at=ID` selects
//! another member, and `as=NAME` names the request.
//!
//! `OP` is `noop`, `put KEY=VALUE`, `del KEY` or `txn [if COMPARE…] then STEP… [else STEP…]`. A `COMPARE` is
//! `KEY=VALUE`, `KEY!=VALUE`, `version:KEY=N`, `create:KEY=N` or `mod:KEY=N`. A `STEP` is `put KEY=VALUE`,
//! `del KEY` or `get KEY`.
//!
//! # Limits
//!
//! The constants of this module limit a scenario's size, members, proposals, virtual time and output. Any
//! input therefore runs in bounded time and memory. Syntax errors and references to unknown members, requests
//! or sessions are reported with line and column before anything runs.
//!
//! The language has no loops, variables, arithmetic or key ranges. Outside comments it accepts only printable
//! ASCII.

mod command;
mod expect;
mod fold;
mod operation;
mod parse;
mod print;
mod run;
mod words;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

pub use self::command::{Asking, Command, Messages, Request, Session, Setup};
pub use self::expect::{Expectation, Fact, Fate, OutcomeFacts, RoleName};
pub use self::print::cluster_line;
use super::{Policies, Shipped};
use crate::core::kv::{self, BTreeEngine, Store};

/// The store of a member, under the rules `K`.
type StoreOf<K> = Store<BTreeEngine, K>;

/// The maximum size of a scenario's text.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of lines.
pub const LINES_MAX: usize = 30_000;
/// The maximum length of a line.
pub const LINE_BYTES_MAX: usize = 500;
/// The maximum number of initial members.
pub const NODES_MAX: u64 = 9;
/// The maximum number of members in a whole run. All ids are below this number.
pub const MEMBERS_MAX: u64 = 16;
/// The maximum number of proposals in a scenario.
pub const PROPOSALS_MAX: u64 = 2000;
/// The maximum virtual time of a scenario. Each `await-leader` counts with its full timeout.
pub const ELAPSED_MS_MAX: u64 = 600_000;
/// The maximum size of a transcript.
pub const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// A parsed and validated scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    intent: String,
    setup: Setup,
    lines: Vec<Line>,
}

/// A command with its position in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The line number, from 1.
    pub number: usize,
    /// The command's words, separated by single spaces.
    pub text: String,
    /// The parsed command.
    pub command: Command,
}

/// An error in a scenario's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The line number, from 1.
    pub line: usize,
    /// The column of the invalid word, from 1. If a word is missing, this is the end of the line.
    pub column: usize,
    /// The error message.
    pub reason: String,
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.reason)
    }
}

impl core::error::Error for ParseError {}

/// The result of running a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The transcript.
    pub output: String,
    /// The number of steps in the trace.
    pub steps: u64,
    /// The hash of the trace.
    pub trace_hash: u64,
    /// The virtual time at the end.
    pub time_ms: u64,
    /// The failure that ended the run, or `None` if it passed.
    pub failure: Option<Failure>,
}

/// A failed command, failed assertion or invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The line number, from 1.
    pub line: usize,
    /// The text of the command on that line.
    pub command: String,
    /// The expected state, or the name of the violated invariant.
    pub expected: String,
    /// The actual state.
    pub found: String,
    /// The state of each member, one line each.
    pub status: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "line {}: {}\n  expected {}\n  found    {}",
            self.line, self.command, self.expected, self.found
        )?;
        self.status.iter().try_for_each(|line| write!(f, "\n    {line}"))
    }
}

impl core::error::Error for Failure {}

impl Scenario {
    /// Parses a scenario.
    ///
    /// # Errors
    /// The first error in the text, with its position.
    pub fn parse(text: &str) -> Result<Scenario, ParseError> {
        parse::parse(text)
    }

    /// Returns the scenario's description: the comment on its first line.
    #[must_use]
    pub fn intent(&self) -> &str {
        &self.intent
    }

    /// Returns the `cluster` command.
    #[must_use]
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Returns the commands after `cluster`.
    #[must_use]
    pub fn lines(&self) -> &[Line] {
        &self.lines
    }

    /// Runs the scenario with the production rules. With `trace`, the transcript includes every step.
    #[must_use]
    pub fn run(&self, trace: bool) -> Report {
        self.run_under::<Shipped>(trace)
    }

    /// Runs the scenario with the policies `P`, which may inject a bug.
    #[must_use]
    pub fn run_under<P: Policies>(&self, trace: bool) -> Report {
        self.run_with::<P, kv::Shipped>(trace)
    }

    /// Runs the scenario with the policies `P` and the store rules `K`.
    #[must_use]
    pub fn run_with<P: Policies, K: kv::Rules>(&self, trace: bool) -> Report {
        run::Run::<P, K>::new(self, trace).finish()
    }
}
