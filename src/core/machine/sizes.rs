//! The size limits of the state machine. They are values, so that a small simulation can reach the branches behind them.

/// The limits of batches, pages and tables. A view states them in [`Tables::sizes`](super::Tables::sizes).
///
/// Some limits decide the result of an entry, so all members of a group must have equal sizes. A server always has
/// [`Sizes::PRODUCTION`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Sizes {
    /// How many rows of one key a read of the history steps over before it seeks. At least 0.
    pub steps_before_seek: usize,
    /// How many changes a pass of the watchers reads before it stops at the end of a revision. At least 1.
    pub changes_per_pass: usize,
    /// A pass also stops once its events have this size. Some clients accept no message above 4 MiB. At least 1.
    pub pass_bytes: usize,
    /// How many streams read from the history in one [`advance`](super::watch::Watchers::advance). At least 1.
    pub streams_per_advance: usize,
    /// The most watchers of one member. At least 0.
    pub watchers_max: usize,
    /// The most bytes in the keys of all watchers of one member. At least 0.
    pub watched_key_bytes_max: usize,
    /// The most watchers of a member that feeds them. Each keeps a fetch waiting on a shared connection. At least 0.
    pub fed_watchers_max: usize,
    /// How many starved watchers of a fed stream fetch at once. At least 1.
    pub turns_max: usize,
    /// How many changes a query of a shard reads. A list of events goes on to the end of its last revision. At least 1.
    pub changes_per_query: usize,
    /// A shard's list of events also ends with the revision that takes it to this many bytes. At least 1.
    pub event_bytes: usize,
    /// How many transactions may hold a lock in one group. At least 1.
    pub locks_max: usize,
    /// How many keys or changes one step of a move visits. At least 1.
    pub visits_per_page: usize,
    /// A page of a move ends once it has this many bytes. A step of a purge visits eight times as many. At least 1.
    pub page_bytes: usize,
    /// How many keys a batch of a link or a step of tidying visits. At least 1.
    pub keys_per_step: usize,
    /// A batch of a link ends before the key that would take it beyond this size, unless that is its first. At least 0.
    pub batch_bytes: usize,
    /// A merge ends once it has replaced this many bytes of values. A member on disk holds them in memory. At least 1.
    pub replaced_bytes_per_merge: usize,
    /// How many terms a linked cluster remembers. From level 4 on, an older cursor gets a merge of whole states. Below,
    /// the cluster no longer finds out that it has lost writes of an older term. At least 1.
    pub gaps_max: usize,
    /// How many conflicts the reply to a merge lists. The link counts all. At least 0.
    pub listed_conflicts_max: usize,
    /// How many prefixes a cluster can replicate. At least 0.
    pub prefixes_max: usize,
    /// How many clusters a cluster can be linked to. At least 0.
    pub links_max: usize,
    /// The encoded size of all users and roles. At least 0.
    pub accounts_bytes_max: usize,
    /// From level 3 on, how many keys one entry may delete and one lease may hold. At least 1.
    pub removed_keys_max: u64,
    /// From level 3 on, how many bytes of stored keys and values one entry may return or copy. At least 0.
    pub loaded_bytes_max: u64,
    /// From level 3 on, an engine on disk stores a value of this size apart from its row. At least 1.
    pub apart_bytes_min: usize,
    /// How many bytes of values that are not yet stored apart an entry may replace. More are converted first, in steps
    /// of this size. At least 0.
    pub unconverted_bytes_max: u64,
    /// How many bytes of previous values a pass of a server's watchers reads from disk. Streams read the rest. At least 0.
    pub previous_bytes_max: usize,
    /// How many quotas a cluster can have, and how many rate limits. At least 0.
    pub rules_max: usize,
    /// How many quotas share a row for their usage. This is part of the stored format. At least 1.
    pub quotas_per_page: usize,
    /// How many existing keys one entry counts for a new quota. At least 1.
    pub counted_keys_per_step: usize,
    /// Such a step also ends once it has counted this many bytes. At least 1.
    pub counted_bytes_per_step: u64,
}

impl Sizes {
    /// The sizes of a server.
    pub const PRODUCTION: Sizes = Sizes {
        steps_before_seek: 8,
        changes_per_pass: 4096,
        pass_bytes: 256 << 10,
        streams_per_advance: 4,
        watchers_max: 500_000,
        watched_key_bytes_max: 64 << 20,
        fed_watchers_max: 4096,
        turns_max: 4,
        changes_per_query: 4096,
        event_bytes: 1 << 20,
        locks_max: 256,
        visits_per_page: 2048,
        page_bytes: 512 << 10,
        keys_per_step: 1024,
        batch_bytes: 512 << 10,
        replaced_bytes_per_merge: 16 << 20,
        gaps_max: 8,
        listed_conflicts_max: 8,
        prefixes_max: 16,
        links_max: 8,
        accounts_bytes_max: 1 << 20,
        removed_keys_max: 3_000_000,
        loaded_bytes_max: 128 << 20,
        apart_bytes_min: 512,
        unconverted_bytes_max: 4 << 20,
        previous_bytes_max: 16 << 20,
        rules_max: 1024,
        quotas_per_page: 32,
        counted_keys_per_step: 4096,
        counted_bytes_per_step: 16 << 20,
    };
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes::PRODUCTION
    }
}
