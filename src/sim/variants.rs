//! Names the variants of the command types, so that a checker can prove that it issues each of them.
//!
//! The types are `non_exhaustive`, so only this crate can match them without a wildcard. A new variant does not compile
//! until it is listed here. [`assert_all`] then fails in each checker that does not issue it.

use alloc::vec::Vec;

use crate::core::{auth, geo, kv, machine, shard};

/// An enum whose variants have names.
pub trait Variants {
    /// The names of all variants.
    const NAMES: &'static [&'static str];

    /// The name of this value's variant.
    fn variant(&self) -> &'static str;
}

/// Panics unless the values include every variant of their type.
pub fn assert_all<'a, T: Variants + 'a>(values: impl IntoIterator<Item = &'a T>) {
    let issued = Vec::from_iter(values.into_iter().map(T::variant));
    let missing = Vec::from_iter(T::NAMES.iter().filter(|name| !issued.contains(name)));
    assert!(missing.is_empty(), "no checker issues {missing:?} of {}", core::any::type_name::<T>());
}

macro_rules! variants {
    ($($type:ty: $($name:ident)*;)*) => {$(
        impl Variants for $type {
            const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            fn variant(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => stringify!($name)),*
                }
            }
        }
    )*};
}

variants! {
    auth::Change: Enable Disable AddUser DeleteUser SetPassword GrantRole RevokeRole AddRole DeleteRole GrantPermission
        RevokePermission;
    auth::Command: As Change TokenKey Copy;
    auth::Need<'_>: Root User ToBe ToHave Read Lease AllLeases Txn TxnOfLevel1 Ops Put Delete;
    auth::Caller: Anonymous InvalidToken Token Certificate;
    geo::Command: Write Identify Link Unlink Forget Merge Tidy;
    kv::Op: NoOp Put Del Txn OpenSession CloseSession Note;
    machine::Command: Store Raise Put Txn Compact Grant Revoke Renew Expire Tick Configure ReadLease ReleaseReadLease
        Limit CountQuota;
    machine::LimitChange: SetQuota RemoveQuota SetRate RemoveRate;
    machine::Op: Range Put Delete Txn;
    machine::Setting: AutoReplace DeadAfterMillis OpenJoin LeaderRegion ReadLeaseMillis EntryLimits;
    shard::Change: Found AddGroup RemoveGroup MoveSlots MoveReplica Rebalance Switch EndMove Settle Retire Start Lose
        Cancel Revert Lead;
    shard::Command: Map Found Run Prepare Decide Finish Abort Forget Receive Import Freeze Release Purge Compact
        Enqueue Renew Suspend Resume Cancel Discard;
    shard::Query: Run Probe Confirm Export Changes Describe Turn Measure Events;
}
