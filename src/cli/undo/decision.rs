//! Decides what an undo does with one key.

/// What the plan knows about a key.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Facts {
    /// What the key was, unless it did not exist.
    #[prost(message, tag = "1")]
    pub(crate) old: Option<Old>,
    /// Its current `mod_revision`. As in a compare, that is 0 if it does not exist.
    #[prost(int64, tag = "2")]
    pub(super) revision: i64,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    #[prost(bool, tag = "4")]
    pub(super) has_old_value: bool,
    /// Whether it was put or deleted after the mistake.
    #[prost(bool, tag = "5")]
    pub(super) is_written_again: bool,
    /// Whether it existed before the mistake, but not yet in the backup.
    #[prost(bool, tag = "6")]
    pub(super) is_newer_than_backup: bool,
    /// Whether it was deleted after the plan was made. No compare can see that for a key that was missing then.
    #[prost(bool, tag = "7")]
    pub(super) is_overtaken: bool,
}

impl Facts {
    pub(super) fn is_as_it_was(&self) -> bool {
        self.old.map_or(self.revision == 0, |old| self.has_old_value && old.lease == self.lease)
    }
}

/// An old value, as its place in the plan's file, and its lease.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Old {
    #[prost(uint64, tag = "1")]
    pub(super) offset: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) length_bytes: u64,
    /// It is 0 once the lease is known to have ended.
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    #[prost(bool, tag = "4")]
    pub(crate) has_lease_ended: bool,
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Also revert the keys that were written again after the mistake
    #[arg(long, requires = "mistake", conflicts_with = "to")]
    pub(crate) overwrite: bool,
    /// Only create keys; change and delete none
    #[arg(long)]
    only_missing: bool,
    /// Bring back the keys whose lease has ended, as permanent keys
    #[arg(long)]
    pub(super) drop_ended_leases: bool,
}

/// What happens to a key that is not as it was. All but the first three leave it alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Create,
    Change,
    Delete,
    /// Only missing keys are wanted.
    Exists,
    WrittenAgain,
    LeaseEnded,
    NotInBackup,
    /// Another client wrote the key after the plan was made.
    Conflict,
    /// The key and its compare exceed the size of a request.
    TooLarge,
}

impl Action {
    pub(crate) fn writes(self) -> bool {
        matches!(self, Action::Create | Action::Change | Action::Delete)
    }
}

impl Policy {
    /// Returns `None` if there is nothing to do or to say.
    pub(crate) fn action(self, facts: &Facts) -> Option<Action> {
        let exists = facts.revision != 0;
        assert!(exists || !facts.has_old_value, "a missing key has no value");
        // This comes first, because an earlier run of the undo has written such a key again.
        if facts.is_as_it_was() {
            return None;
        }

        Some(match facts.old {
            _ if exists && self.only_missing => Action::Exists,
            _ if facts.is_written_again && !self.overwrite => Action::WrittenAgain,
            // Its absence from the backup does not mean that the mistake created it.
            _ if facts.is_newer_than_backup => Action::NotInBackup,
            // A lock or a registration would otherwise outlive its owner for ever.
            Some(old) if old.has_lease_ended && !self.drop_ended_leases => Action::LeaseEnded,
            Some(_) if exists => Action::Change,
            Some(_) => Action::Create,
            None => Action::Delete,
        })
    }
}
