//! Compares the dkv cluster with etcd.

use dkv::auth::{self, Accounts, Caller, Need};
use dkv::kv::{LeaseId, Revision};
use dkv::machine::{Lease, Snapshot, Table, Tables};
use dkv::takeover::{Alarm, Phase};

use super::Checked;
use super::bugs::Injected;
use super::etcd::Etcd;
use super::store::Store;
use super::watcher::Watcher;
use crate::machine::{IN_MEMORY, ensure};

/// The first fence of another cluster that takes over from the same etcd.
pub(super) const FOREIGN_FENCE: Alarm = Alarm { member: 99 << 32 | 1, is_corrupt: true };

/// The checks of every state. `reference` is etcd with the writes that dkv has applied since the switch.
pub(super) fn check(store: &Store, etcd: &Etcd, reference: &Etcd) -> Checked {
    let phase = store.takeover().phase;
    check_fences(store, etcd)?;
    if phase == Phase::Finished {
        let found = (store.revision(), store.leases());
        let expected = (reference.revision(), reference.leases.clone());
        ensure!(no_write_lost, found == expected, "the revision and leases are {found:?}, not {expected:?}");
    }
    if phase.serves_clients() {
        check_content(store, reference)?;
        let compacted = store.compacted();
        ensure!(history_is_kept, compacted <= reference.compacted, "only dkv is compacted at {compacted}");
        let watcher = Watcher::new(store, Revision(compacted.max(1))).advance(store, reference)?;
        ensure!(history_is_kept, watcher.is_some(), "no watch can start at {compacted}");
    }
    check_attachments(store)?;
    check_accounts(store, etcd)?;
    check_snapshot(store)
}

fn check_fences(store: &Store, etcd: &Etcd) -> Checked {
    let state = store.takeover();
    // The other cluster may lift its fence at any time, so that one does not count.
    let own = Vec::from_iter(etcd.alarms.iter().filter(|alarm| **alarm != FOREIGN_FENCE));
    let is_fenced = own.iter().any(|alarm| alarm.is_corrupt);
    ensure!(
        one_store_takes_writes,
        state.phase != Phase::Finished || is_fenced,
        "etcd has no fence after the switch"
    );
    ensure!(
        one_store_takes_writes,
        !state.may_lift::<Injected>(FOREIGN_FENCE),
        "a foreign fence may be lifted"
    );

    let kept = own.iter().filter(|alarm| !state.may_lift::<Injected>(***alarm)).count();
    let needed = usize::from(matches!(state.phase, Phase::Switching | Phase::Finished));
    ensure!(failed_fences_can_be_lifted, kept <= needed, "{kept} of {own:?} must stay");
    Ok(())
}

/// Reads all keys at every revision that the store allows.
pub(super) fn check_content(store: &Store, reference: &Etcd) -> Checked {
    let latest = store.revision();
    ensure!(revisions_have_one_meaning, latest <= reference.revision(), "only dkv has {latest:?}");
    for revision in (store.compacted()..=latest.0).map(Revision) {
        let found = store.keys_at(revision);
        let expected = reference.keys_at(revision);
        ensure!(
            revisions_have_one_meaning,
            found == expected,
            "{revision:?} has {found:?}, not {expected:?}"
        );
    }
    Ok(())
}

/// Each key is attached to the lease of its record and to no other, and that lease exists.
fn check_attachments(store: &Store) -> Checked {
    let mut leased = store.keys_at(store.revision());
    leased.retain(|_, record| record.lease != LeaseId::NONE);
    for (key, record) in &leased {
        let is_attached = Lease::keys(store.view(), record.lease).flatten().any(|found| found == *key);
        let exists = store.leases().contains_key(&record.lease);
        ensure!(leases_hold_their_keys, is_attached && exists, "{key:?} lacks {:?}", record.lease);
    }
    let attached = store.view().rows(Table::Leased, "".into()).count();
    ensure!(leases_hold_their_keys, attached == leased.len(), "{attached} keys are attached, not {leased:?}");
    Ok(())
}

/// Current accounts may decide requests, and outdated ones only if they give the same decisions.
fn check_accounts(store: &Store, etcd: &Etcd) -> Checked {
    let enforced = |accounts: &Accounts| {
        let passwords = accounts.users.iter().map(|(name, user)| (name.clone(), user.password.clone()));
        accounts.summary.is_enabled.then(|| Vec::from_iter(passwords))
    };
    let own = store.accounts_mark();
    let source = etcd.accounts_mark();
    if own.may_decide(source) {
        let is_same = enforced(&store.accounts()) == enforced(&etcd.accounts);
        ensure!(accounts_match, is_same, "{own:?} decides, and differs from {source:?}");
    } else {
        let matters = own.is_enabled || source.is_enabled;
        ensure!(accounts_match, own != source && matters, "{own:?} does not decide for {source:?}");
    }
    Ok(())
}

/// A token from before an entry stays valid exactly if its user keeps the password.
pub(super) fn check_tokens(before: &Store, after: &Store) -> Checked {
    if !before.accounts_mark().is_enabled {
        return Ok(());
    }
    let old = before.accounts();
    let new = after.accounts();
    let issued = old.summary.version;
    if !new.summary.is_enabled {
        ensure!(accounts_match, new.summary.tokens_since > issued, "tokens outlast authentication");
        return Ok(());
    }
    for (name, user) in old.users {
        let is_kept = new.users.get(&name).is_some_and(|it| it.password == user.password);
        let token = Caller::Token { user: name, issued };
        let is_valid = auth::permits::<auth::Shipped>(after.view(), &token, Need::User).is_ok();
        ensure!(accounts_match, is_valid == is_kept, "{token:?} is valid: {is_valid}");
    }
    Ok(())
}

/// A member can start from a snapshot of any state, and its host learns whether it is a mirror.
pub(super) fn check_snapshot(store: &Store) -> Checked {
    let bytes = store.machine.snapshot().expect(IN_MEMORY);
    let snapshot = Snapshot::from_bytes(&bytes);
    ensure!(snapshots_load, snapshot.is_ok(), "{snapshot:?}");
    let mut loaded = store.clone();
    loaded.machine.restore(snapshot.expect("it was checked")).expect(IN_MEMORY);
    let is_same =
        loaded.machine.snapshot().expect(IN_MEMORY) == bytes && loaded.takeover() == store.takeover();
    ensure!(snapshots_load, is_same, "the loaded store differs");

    let is_mirror = !matches!(store.takeover().phase, Phase::None | Phase::Finished);
    let report = loaded.machine.take_report().expect(IN_MEMORY);
    ensure!(snapshots_load, report.as_ref().is_some_and(|it| it.is_mirror == is_mirror), "{report:?}");
    Ok(())
}
