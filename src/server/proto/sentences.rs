//! Sentences that both the server and its clients know.
//!
//! The `errors` of etcd's status response list a member's [`Problems`] as sentences. The doctor of release 0.1.0 parses
//! them, so their wording must not change.

use super::dkv::Problems;

/// The text between a member and the reason for its refusal, in a status error.
const REFUSED: &str = " may not take part: ";

/// The end of the status error for a full disk or store, as in etcd.
pub(crate) const NO_SPACE: &str = "alarm:NOSPACE";

/// Part of the error for the removal of a member that has begun to give up its replicas. A later request succeeds.
pub(crate) const STILL_LEAVING: &str = "is still leaving";

/// The error for the removal of a member that has got its replicas back meanwhile.
pub(crate) fn removal_cancelled(member: &str) -> String {
    format!("member {member} was not removed: the move of its replicas was cancelled")
}

impl Problems {
    /// The sentences for the status response of member `own_id`.
    pub(crate) fn status_errors(&self, own_id: u64) -> impl Iterator<Item = String> {
        let alarm =
            (self.is_disk_full || self.is_store_full).then(|| format!("memberID:{own_id} {NO_SPACE}"));
        let refusals = self.refused_peers.iter();
        let refusals = refusals.map(|peer| format!("member {:x}{REFUSED}{}", peer.member_id, peer.message));
        alarm
            .into_iter()
            .chain(refusals)
            .chain(self.stalls.iter().cloned())
            .chain(self.snapshot_faults.iter().cloned())
    }
}

/// Parses a status error that reports a refused member. Returns the member's id and the reason.
#[must_use]
pub fn read_refusal(error: &str) -> Option<(u64, &str)> {
    let (member, reason) = error.strip_prefix("member ")?.split_once(REFUSED)?;
    Some((u64::from_str_radix(member, 16).ok()?, reason))
}

/// The message for a setting that is not among `known`.
pub(crate) fn unknown_setting<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    format!("there is no setting {name:?}: the settings are {}", known.collect::<Vec<_>>().join(", "))
}
