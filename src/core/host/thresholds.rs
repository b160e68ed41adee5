//! The sizes at which a host or its apply loop changes course. A simulation lowers them, so that small runs reach them.

/// Each value is at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Thresholds {
    /// The most leases in one `Expire` entry.
    pub(crate) expired_per_entry: usize,
    /// The host learns of the store's size whenever that crosses a multiple of this.
    pub(crate) size_step_bytes: u64,
    /// A store has shrunk if it has lost half of its size, and at least this much.
    pub(crate) shrunk_bytes: u64,
    /// The entries kept for followers are large if they exceed both the store and this.
    pub(crate) kept_bytes: u64,
    /// How many no-ops are proposed at once. A follower forwards each in a packet of its own.
    pub(crate) no_ops_per_batch: u64,
    /// After a commit that no append has followed, at most this many are announced at once.
    pub(crate) announcement_pause_max: u32,
    /// While the report of a snapshot is withheld, the log may grow by this much, or by twice the snapshot. A follower
    /// that needs more is slower than the writes, and the log is in memory.
    pub(crate) withheld_log_bytes: u64,
    /// The same for a member on disk, which is expected to have less memory.
    pub(crate) withheld_log_bytes_on_disk: u64,
    /// A larger write waits apart from the small ones.
    pub(crate) small_write_bytes: u64,
    /// How many bytes of small writes, and of large ones, a member may always have in flight.
    pub(crate) window_bytes_min: u64,
    /// How many small writes, and how many large ones, a member holds until their outcomes. More are refused.
    pub(crate) held_writes: usize,
    /// The same in bytes.
    pub(crate) held_bytes: u64,
    /// The limit on the entries that wait to be applied.
    pub(crate) backlog_bytes: u64,
    /// The limit on the applied entries since the last snapshot, however large the store is.
    pub(crate) log_bytes: u64,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            expired_per_entry: 1000,
            size_step_bytes: 1 << 20,
            shrunk_bytes: 16 << 20,
            kept_bytes: 4 << 20,
            no_ops_per_batch: 256,
            announcement_pause_max: 256,
            withheld_log_bytes: 256 << 20,
            withheld_log_bytes_on_disk: 64 << 20,
            small_write_bytes: 16 << 10,
            window_bytes_min: 512 << 10,
            held_writes: 1 << 16,
            held_bytes: 512 << 20,
            backlog_bytes: 64 << 20,
            log_bytes: u64::MAX,
        }
    }
}
