//! The checks of the history model that run on copies of a member, and so add no states.

use std::collections::BTreeMap;

use dkv::kv::{EngineError, KeyRange, Revision};
use dkv::machine::watch::{Body, Create, Watchers};
use dkv::machine::{LeaseChange, Level, Meta, Snapshot, Table, Tables, write_snapshot};

use super::bugs::Injected;
use super::reference::{IN_MEMORY, Reference};
use super::script::{self, Member};
use super::subscriber::{Subscriber, Violation, require};

/// A host that takes a report before and after an entry must know what the reference knows.
pub(super) fn check_reports(before: &Member, text: &str, reference: &Reference) -> Result<(), Violation> {
    let mut member = before.clone();
    let mut leases = BTreeMap::new();
    let first = member.take_report().expect(IN_MEMORY);
    script::apply(&mut member, text);
    let second = member.take_report().expect(IN_MEMORY);
    require!(reports_match, second.is_some() == (reference.level > Level::FIRST), "the report is {second:?}");

    // Level 1 has no reports.
    let Some(last) = second.clone() else { return Ok(()) };

    // The first report lists all leases, and a later one only their changes.
    for (at, report) in first.into_iter().chain(second).enumerate() {
        require!(reports_match, report.lists_all_leases == (at == 0), "report {at} is {report:?}");
        for change in report.leases {
            match change {
                LeaseChange::Renewed(it) => leases.insert(it.id, (it.ttl_seconds, it.renewed, it.tick)),
                LeaseChange::Ended(id) => leases.remove(&id),
                _ => panic!("the reference lacks {change:?}"),
            };
        }
    }
    let view = member.engine();
    let found = (leases, last.settings, last.revision, last.meta, last.usage);
    let meta = Meta::of(view).expect(IN_MEMORY);
    let expected =
        (reference.leases.clone(), reference.settings.clone(), reference.revision(), meta, view.usage());
    require!(reports_match, found == expected, "the host knows {found:?}, not {expected:?}");
    Ok(())
}

/// `target` loads a snapshot of `source` in the smallest chunks. It must then equal `fresh`, a new member that has
/// loaded the same snapshot.
pub(super) fn check_restore(source: &Member, target: &Member, fresh: &Member) -> Result<(), Violation> {
    let mut pieces = Vec::new();
    let mut target = target.clone();
    let written = write_snapshot::<Injected, EngineError>(source.engine(), 1, |piece| {
        pieces.push(piece.to_vec());
        Ok(())
    });
    written.expect(IN_MEMORY);
    let mut pieces = pieces.into_iter();
    let snapshot = Snapshot::read::<dkv::codec::DecodeError>(|buffer| {
        let Some(piece) = pieces.next() else { return Ok(false) };
        buffer.extend(piece);
        Ok(true)
    });
    require!(snapshots_match, snapshot.is_ok(), "a snapshot in pieces is {snapshot:?}");
    target.take_report().expect(IN_MEMORY);
    if let Ok(snapshot) = snapshot {
        target.restore(snapshot).expect(IN_MEMORY);
    }
    require!(snapshots_match, target == *fresh, "a restore keeps a part of the old state");
    Ok(())
}

/// A sweep for an older compaction keeps the events from that revision on. A later sweep removes the others.
pub(super) fn check_older_sweep(
    unswept: &Member,
    fresh: &Member,
    reference: &Reference,
) -> Result<(), Violation> {
    let Some(compacted @ Revision(1..)) = reference.compacted else { return Ok(()) };
    let mut member = unswept.clone();
    let older = Revision(compacted.0 - 1);
    let events = |member: &Member| member.engine().rows(Table::Events, "".into()).count();
    let expected =
        reference.events.iter().filter(|event| event.revision >= older).count().min(events(unswept));
    for budget in [1, 100] {
        member.sweep(older, budget).expect(IN_MEMORY);
    }
    require!(
        no_gap,
        events(&member) == expected,
        "a sweep up to {older:?} leaves {} events",
        events(&member)
    );

    // A newer compaction may arrive while the sweep for the older one is under way.
    let mut interrupted = unswept.clone();
    interrupted.sweep(older, 1).expect(IN_MEMORY);
    interrupted.sweep(compacted, 100).expect(IN_MEMORY);
    let is_swept = interrupted.engine().usage() == fresh.engine().usage();
    require!(sweep_frees_history, is_swept, "a sweep that follows an unfinished one leaves rows");
    Ok(())
}

/// Watches all ranges at once from the oldest event on, with each filter.
pub(super) fn check_selectors(
    member: &Member,
    reference: &Reference,
    ranges: &[KeyRange],
) -> Result<(), Violation> {
    let view = member.engine();
    let latest = reference.revision();
    let meta = Meta::of(view).expect(IN_MEMORY);
    let mut watchers = Watchers::<Injected>::default();
    let mut subscribers = Vec::new();
    let mut messages = Vec::new();
    watchers.open(0, 1 << 30);

    // Filter 0 takes all events, filter 1 only deletes, and filter 2 only puts.
    for (keys, filter) in ranges.iter().flat_map(|keys| [0, 1, 2].map(|filter| (keys, filter))) {
        let mut create = Create::new(keys.clone());
        create.start = Some(meta.first_event);
        create.fragment = filter == 1;
        let selector = &mut create.selector;
        selector.no_put = filter == 1;
        selector.no_delete = filter == 2;
        selector.prev_kv = filter != 2;
        let mut subscriber = Subscriber::new(create);
        watchers.create(0, subscriber.request(latest), view, latest, &mut messages).expect(IN_MEMORY);
        subscribers.push(subscriber);
    }

    // These logs are short, so watchers that are still busy after this many calls will never finish.
    let ends = (0..64).any(|_| !watchers.advance(view, &mut messages).expect(IN_MEMORY));
    require!(everything_is_delivered, ends, "the watchers stay busy for ever");
    for message in &messages {
        subscribers[message.watch.expect("no watch is rejected") as usize]
            .receive(message, reference, &meta)?;
        let Body::Events { events, .. } = &message.body else { continue };
        let kept = events.iter().find(|it| it.previous.is_some() && Some(it.revision) <= meta.compacted);
        require!(events_are_correct, kept.is_none(), "{kept:?} has a compacted record");
    }
    subscribers.iter().try_for_each(|subscriber| subscriber.check_complete(reference, latest))
}
