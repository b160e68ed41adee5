//! Compares everything that can be read from a state machine with the reference. The root package's tests use this file
//! too.

use dkv::codec::to_bytes;
use dkv::kv::{EngineError, KeyRange, LeaseId, Range, Revision};
use dkv::machine::watch::{Create, Watchers};
use dkv::machine::{Lease, Level, Meta, Rules, Settings, Table, Tables, range_at, read_at, write_snapshot};

use super::reference::{IN_MEMORY, Reference};
use super::subscriber::{Subscriber, Violation, require};

/// Checks the level, the leases, the events, and reads of `ranges` at every readable revision.
pub(crate) fn audit<R: Rules>(
    view: &impl Tables,
    reference: &Reference,
    ranges: &[KeyRange],
) -> Result<(), Violation> {
    let store = &reference.store;
    let found = view.position().revision;
    let expected = reference.revision();
    require!(state_matches, found == expected, "the store is at {found:?}, not {expected:?}");
    let meta = Meta::of(view).expect(IN_MEMORY);
    let found = (meta.level, meta.compacted, meta.first_event, meta.ticks, view.position().applied);
    let expected =
        (reference.level, reference.compacted, reference.first_event, reference.ticks, store.applied());
    require!(state_matches, found == expected, "{found:?} is not {expected:?}");
    let is_same = view.sessions() == store.sessions() && view.members() == store.members();
    require!(state_matches, is_same, "the sessions or the member metadata differ");
    let settings = Settings::of(view).expect(IN_MEMORY);
    require!(state_matches, settings == reference.settings, "{settings:?} is not {:?}", reference.settings);

    if meta.level == Level::FIRST {
        audit_level_1::<R>(view, reference)?;
    }
    audit_leases(view, reference)?;
    ranges.iter().try_for_each(|keys| audit_reads(view, reference, keys))?;
    audit_events::<R>(view, reference, &meta)
}

/// At level 1 a member can be rolled back to release 0.1.0. So it has no tables, and writes that release's snapshots.
fn audit_level_1<R: Rules>(view: &impl Tables, reference: &Reference) -> Result<(), Violation> {
    let table = Table::ALL.into_iter().find(|table| view.rows(*table, "".into()).next().is_some());
    require!(level_1_is_the_old_store, table.is_none(), "there are rows in {table:?}");

    let mut snapshot = Vec::new();
    let written = write_snapshot::<R, EngineError>(view, usize::MAX, |chunk| {
        snapshot.extend_from_slice(chunk);
        Ok(())
    });
    written.expect(IN_MEMORY);
    let is_same = snapshot == to_bytes(&reference.store.snapshot().expect(IN_MEMORY));
    require!(level_1_is_the_old_store, is_same, "the snapshot differs from that of release 0.1.0");
    Ok(())
}

/// Compares the leases, their remaining times and their keys with the reference.
fn audit_leases(view: &impl Tables, reference: &Reference) -> Result<(), Violation> {
    let leases = Lease::all(view).map(|lease| lease.expect(IN_MEMORY));
    let found = leases.map(|lease| (lease.id, (lease.ttl_seconds, lease.renewed, lease.tick))).collect();
    require!(leases_match, reference.leases == found, "the leases are {found:?}, not {:?}", reference.leases);

    // A tick is five seconds. The tick in which a lease was renewed has passed only in part, so it does not count.
    for lease in Lease::all(view).map(|lease| lease.expect(IN_MEMORY)) {
        let whole_ticks = (lease.tick + 1..reference.ticks).count() as u64;
        let found = lease.remaining_at_most(reference.ticks).as_secs();
        require!(
            leases_match,
            found == lease.ttl_seconds.saturating_sub(5 * whole_ticks),
            "{lease:?} has {found} s left"
        );
    }
    let mut attached = 0;
    for id @ LeaseId(number) in reference.leases.keys() {
        let found: Vec<_> = Lease::keys(view, *id).map(|key| key.expect(IN_MEMORY)).collect();
        let expected = reference.keys_of(*id);
        require!(leases_match, found == expected, "lease {number} has the keys {found:?}, not {expected:?}");
        attached += found.len();
    }
    let is_all = view.rows(Table::Leased, "".into()).count() == attached;
    require!(leases_match, is_all, "a key is attached to a lease that does not exist");
    Ok(())
}

/// Reads these keys at every revision that is not compacted: in full, with a limit, and as a count.
fn audit_reads(view: &impl Tables, reference: &Reference, keys: &KeyRange) -> Result<(), Violation> {
    let all = Range::new(keys.clone());
    let ranges =
        [Range { count_only: true, ..all.clone() }, Range { limit: 1, keys_only: true, ..all.clone() }, all];
    for revision in
        (reference.compacted.map_or(0, |compacted| compacted.0)..=reference.revision().0).map(Revision)
    {
        // Hashes, exports and rewinds walk the keys this way.
        let walked = Vec::from_iter(range_at(view, keys, revision).map(|kv| kv.expect(IN_MEMORY)));
        require!(
            reads_match,
            walked == reference.range(keys, revision),
            "a walk at {revision:?} gives {walked:?}"
        );
        for range in &ranges {
            let found = read_at(view, range, revision).expect(IN_MEMORY);
            let expected = reference.read(range, revision);
            require!(
                reads_match,
                found == expected,
                "{keys:?} at {revision:?} is {found:?}, not {expected:?}"
            );
        }
    }
    Ok(())
}

/// Watches all keys from the oldest revision that has events.
fn audit_events<R: Rules>(view: &impl Tables, reference: &Reference, meta: &Meta) -> Result<(), Violation> {
    let mut watchers = Watchers::<R>::default();
    let mut messages = Vec::new();
    let mut create = Create::new(KeyRange::all());
    create.start = Some(meta.first_event);
    create.selector.prev_kv = true;
    let mut subscriber = Subscriber::new(create);
    let latest = reference.revision();
    watchers.open(0, 1 << 30);
    watchers.create(0, subscriber.request(latest), view, latest, &mut messages).expect(IN_MEMORY);
    let ends = (0..1_000_000).any(|_| !watchers.advance(view, &mut messages).expect(IN_MEMORY));
    require!(everything_is_delivered, ends, "the watchers stay busy for ever");
    messages.iter().try_for_each(|message| subscriber.receive(message, reference, meta))?;
    subscriber.check_complete(reference, latest)
}
