//! etcd's `--bump-revision` and `--mark-compacted`, for `dkv snapshot restore` and `dkv recover`.
//!
//! Clients may have seen revisions that a backup or a surviving member lacks. Skipping those revisions keeps the new
//! cluster from assigning them to other values.

use crate::core::kv::View;
use crate::server::node::SharedEngine;

/// The highest log index that a bump may reach. The API's revisions are signed 64-bit numbers, so half of them remain.
const INDEX_MAX: u64 = 1 << 62;

#[derive(clap::Args, Clone, Debug)]
pub(super) struct RevisionBump {
    /// Add this to the revision, so that no revision that clients have seen is used again. When restoring, pass
    /// the same amount for every member
    #[arg(long, value_name = "AMOUNT", default_value_t = 0)]
    bump_revision: u64,
    /// Accepted for compatibility with etcd; dkv always treats revisions before the bumped one as compacted
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    mark_compacted: Option<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum BumpError {
    #[error("--bump-revision is too large: it can be at most {0} for this store")]
    TooLarge(u64),
    #[error("--mark-compacted needs a --bump-revision above 0")]
    NothingToMark,
}

impl RevisionBump {
    /// Returns the store that the new cluster starts with.
    pub(super) fn apply(&self, state: &SharedEngine) -> Result<SharedEngine, BumpError> {
        self.apply_at_least(state, 0)
    }

    /// The same for a cluster that must skip at least `amount_min` revisions.
    pub(super) fn apply_at_least(
        &self,
        state: &SharedEngine,
        amount_min: u64,
    ) -> Result<SharedEngine, BumpError> {
        if self.bump_revision == 0 && self.mark_compacted == Some(true) {
            return Err(BumpError::NothingToMark);
        }
        let amount_max = INDEX_MAX.saturating_sub(state.position().applied.index.0);
        match self.bump_revision.max(amount_min) {
            0 => Ok(state.clone()),
            amount if amount > amount_max => Err(BumpError::TooLarge(amount_max)),
            amount => Ok(state.skipping_revisions(amount)),
        }
    }
}
