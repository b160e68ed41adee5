//! What linked clusters send each other, and the commands and replies of their logs.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::stamp::{CLOCK_AHEAD_MAX, Frontier, Gap, Stamp, Version};
use super::state::{LINKS_MAX, PREFIX_BYTES_MAX, PREFIXES_MAX, Peer};
use crate::core::kv::Key;
use crate::core::machine::Response;
use crate::core::raft::Bytes;

/// How much of another cluster's prefix has been merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Cursor {
    /// The origin that the feed belongs to, or 0 before the first batch.
    pub origin: u64,
    /// The last merged change of the feed.
    pub sequence: u64,
    /// The end of the feed in the view that the last batch came from.
    pub head: u64,
    /// The next key, during a merge of whole states. The feed is read afterwards.
    pub copying: Option<Key>,
}

/// A request for the next batch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Pull {
    /// The id of the cluster that is asked.
    pub source: u64,
    /// The id of the cluster that asks.
    pub target: u64,
    /// The origin of the target's writes.
    pub target_origin: u64,
    /// The replicated prefix.
    pub prefix: Key,
    /// Where the batch starts.
    pub cursor: Cursor,
}

/// A key with its latest version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Key,
    /// Its value or tombstone.
    pub version: Version,
}

/// The answer to a [`Pull`]. All of it comes from one view of the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Batch {
    /// The request.
    pub pull: Pull,
    /// The cursor after this batch.
    pub next: Cursor,
    /// In a merge of whole states: the batch has all keys from this one up to `next.copying`.
    pub copied_from: Option<Key>,
    /// The changed keys.
    pub changes: Vec<Change>,
    /// Whether the batch reaches the end of the feed.
    pub is_complete: bool,
    /// The source's hybrid logical clock.
    pub clock: u64,
    /// The source's frontier.
    pub frontier: Frontier,
    /// The source's latest gaps.
    pub gaps: Vec<Gap>,
    /// How far the source has merged the target's feed.
    pub acknowledged: u64,
}

impl Batch {
    /// The request for the batch after this one.
    #[must_use]
    pub fn next_pull(&self) -> Pull {
        Pull { cursor: self.next.clone(), ..self.pull.clone() }
    }

    /// Whether the batch must be held back, given this member's time in microseconds since 1970.
    #[must_use]
    pub fn is_too_far_ahead(&self, now_micros: u64) -> bool {
        u128::from(self.clock.saturating_sub(now_micros)) > CLOCK_AHEAD_MAX.as_micros()
    }
}

/// The content of a log entry. All commands need feature level 2.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Command {
    /// A command of the state machine with its proposer's time. A write without one is stamped just after the last.
    Write {
        /// Microseconds since 1970.
        clock: u64,
        /// The encoded [command](crate::core::machine::Command).
        command: Bytes,
    },
    /// Derives the cluster's id from this random number, unless it has one. From feature level 4 on, the origins of
    /// later prefixes derive from it too, so it precedes every `Link`.
    Identify(u64),
    /// Starts to pull prefixes from a cluster. It replaces the id and the URLs of the link with the same name.
    Link {
        /// The other cluster.
        peer: Peer,
        /// The prefixes to add.
        prefixes: Vec<Key>,
    },
    /// Ends a link. The prefix keeps its stamps, so that it can be linked again.
    Unlink {
        /// The link's name.
        name: String,
        /// The prefix, or `None` for all.
        prefix: Option<Key>,
    },
    /// Makes a prefix without links ordinary again. Its keys stay.
    Forget(Key),
    /// Merges a batch, if it starts at the stored cursor.
    Merge(Batch),
    /// Does a bounded amount of deferred work, and chooses the origins of a new term. The number is random, as for `Identify`.
    Tidy(u64),
}

/// Two concurrent writes of one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Conflict {
    /// The key.
    pub key: Key,
    /// The write that was kept.
    pub winner: Stamp,
    /// The write that was lost.
    pub loser: Stamp,
    /// Whether this cluster held the loser.
    pub is_overwritten: bool,
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Reply {
    /// The command has no result.
    Done,
    /// A `Tidy` has left work.
    More,
    /// The cluster's id.
    Id(u64),
    /// A `Write` has changed a replicated key. These are its highest stamp and the response to its inner command.
    Written(Stamp, Response),
    /// A batch was merged. These are its first few conflicts.
    Merged(Vec<Conflict>),
    /// The command had no effect.
    Refused(Refusal),
}

/// Why a command or a pull is refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// The cluster is at feature level 1.
    LevelTooLow,
    /// The link leads to this cluster.
    Itself,
    /// The cluster is linked under this other name.
    LinkedAs(String),
    /// The prefix overlaps this replicated prefix, and differs from it.
    Overlaps(Key),
    /// A limit on prefixes or links is exceeded.
    TooLarge,
    /// There is no such link.
    NotLinked,
    /// The prefix is not replicated.
    NotReplicated,
    /// The prefix still has links.
    StillLinked,
    /// The prefix is being stamped or forgotten.
    Busy,
    /// The pull is meant for a cluster with another id.
    OtherCluster,
    /// The view is older than that of the last batch.
    Behind,
    /// The batch does not start at the stored cursor.
    Stale,
    /// The batch has a key outside its prefix, or a stamp beyond its clock.
    Malformed,
    /// The name belongs to a link to another cluster, which also has this prefix.
    NameTaken(Key),
    /// One of the two clusters has lost writes that the other has merged.
    RolledBack,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::LevelTooLow => f.write_str("links need feature level 2"),
            Refusal::Itself => f.write_str("a cluster cannot be linked to itself"),
            Refusal::LinkedAs(name) => write!(f, "that cluster is already linked under the name {name:?}"),
            Refusal::Overlaps(other) => write!(
                f,
                "the prefix overlaps the replicated prefix \"{}\": use the same prefix, or a disjoint one",
                other.escape_ascii()
            ),
            Refusal::TooLarge => write!(
                f,
                "a cluster can link at most {PREFIXES_MAX} prefixes of at most {PREFIX_BYTES_MAX} bytes to at \
                 most {LINKS_MAX} clusters"
            ),
            Refusal::NotLinked => f.write_str("there is no such link"),
            Refusal::NotReplicated => f.write_str("the prefix is not replicated"),
            Refusal::StillLinked => f.write_str("the prefix still has links: unlink them first"),
            Refusal::Busy => f.write_str("the stamps of the prefix are still being added or removed"),
            Refusal::OtherCluster => f.write_str(
                "another cluster answers at the link's URLs: if it was restored, link both clusters again",
            ),
            Refusal::Behind => {
                f.write_str("the member lacks changes that were pulled from its cluster before")
            }
            Refusal::Stale => f.write_str("the batch does not start at the link's cursor"),
            Refusal::NameTaken(prefix) => write!(
                f,
                "this name links \"{}\" to another cluster: choose another name, or list all prefixes of the link \
                 to move it",
                prefix.escape_ascii()
            ),
            Refusal::RolledBack => f.write_str(
                "one of the clusters runs on an old copy of its data, so a merge would delete keys: on that \
                 cluster, unlink, forget and link the prefix",
            ),
            Refusal::Malformed => f.write_str("the batch is malformed"),
        }
    }
}
