//! Why an entry is refused because of a [takeover](crate::core::takeover). It is here because a response carries it.

use alloc::vec::Vec;

use crate::core::codec::kv::wire_variants;
use crate::core::codec::{DecodeError, Reader, Wire, Writer};

/// A refusal of a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum TakeoverError {
    /// The store is a copy of etcd's, so only etcd's changes may change it.
    IsMirror,
    /// The store has had a key, or has a lease.
    HasData,
    /// The cluster replicates a prefix.
    HasLinks,
    /// The store is a copy of another etcd.
    OtherSource,
    /// No takeover was started.
    NotStarted,
    /// The cluster has taken over.
    AlreadyFinished,
    /// The command is for another phase, session or attempt, or a batch before it is missing.
    Outdated,
    /// etcd's changes do not continue the store's history.
    Diverged,
    /// One revision of etcd has more changes than a member holds in memory.
    RevisionTooLarge,
}

impl TakeoverError {
    /// The limit on the encoded changes of one revision, without its last batch.
    pub(crate) const REVISION_BYTES_MAX: usize = 64 << 20;
}

wire_variants! {
    TakeoverError, 1, {
        0 => IsMirror {};
        1 => HasData {};
        2 => HasLinks {};
        3 => OtherSource {};
        4 => NotStarted {};
        5 => AlreadyFinished {};
        6 => Outdated {};
        7 => Diverged {};
        8 => RevisionTooLarge {};
    }
}
