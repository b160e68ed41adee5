//! Runs the checks on a correct run, and on copies of it that are wrong in one way each.

use std::time::Duration;

use super::check::{APART, COMPACTED, EARLY, GAP, ORDER, OUTLIVED, PROGRESS, SPLIT, WRONG, check};
use super::observed::{Event, Lease, Message, Observed, Watch, lease_of};
use crate::core::raft::Bytes;
use crate::lab::torture::history::Entry;
use crate::sim::history::{Call, Found, Operation, Return, Step};

/// The changes of the revisions from 2 on. A change without a value is a delete.
const WRITES: [&[(&str, Option<&str>)]; 7] = [
    &[("k0", Some("a"))],
    &[("k0", Some("b")), ("k1", Some("c"))],
    &[("l1.0", Some("d"))],
    &[("l1.1", Some("e"))],
    &[("k0", None)],
    &[("l1.0", None), ("l1.1", None)],
    &[("k1", Some("f"))],
];

/// The positions of the two watches. Each has one message for each revision that concerns it.
const ALL: usize = 0;
const PREFIX: usize = 1;

struct Run {
    entries: Vec<Entry>,
    observed: Observed,
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

impl Run {
    fn of(writes: &[&[(&str, Option<&str>)]]) -> Run {
        let mut entries = Vec::new();
        let mut log = Vec::<Vec<Event>>::new();
        for (revision, changes) in (2..).zip(writes) {
            let mut then = Vec::new();
            let mut events = Vec::new();
            for (key, value) in *changes {
                let key = Bytes::from(*key);
                let value = value.map(Bytes::from);
                let last = log.iter().flatten().rfind(|event| event.key == key);
                let previous = last.and_then(|event| event.current.clone());
                then.push(
                    value.clone().map_or(Step::Delete(key.clone()), |value| Step::Put(key.clone(), value)),
                );
                let current = value.map(|value| Found {
                    value,
                    create_revision: previous.as_ref().map_or(revision, |found| found.create_revision),
                    mod_revision: revision,
                    version: previous.as_ref().map_or(1, |found| found.version + 1),
                });
                let lease = lease_of(&key).filter(|_| current.is_some()).unwrap_or(0);
                events.push(Event { revision, key, current, previous, lease });
            }
            log.push(events);
            let call = Call::Write { compares: Vec::new(), then, otherwise: Vec::new() };
            let answer = Return { succeeded: true, revision: Some(revision), found: Vec::new() };
            let operation =
                Operation { call, invoked: 2 * revision, returned: Some((2 * revision + 1, answer)) };
            entries.push(Entry {
                operation,
                invoked: Duration::ZERO,
                took: Duration::ZERO,
                client: 0,
                member: 0,
                serializable: None,
            });
        }
        let watch = |watcher, prefix: &'static str| {
            let selected = log.iter().filter(|events| events[0].key.starts_with(prefix.as_bytes()));
            let messages = selected
                .map(|events| Message::Events { revision: events[0].revision, events: events.clone() });
            Watch { watcher, member: 0, prefix, prev_kv: true, start: 1, messages: messages.collect() }
        };
        let lease =
            Lease { ttl: seconds(2), renewed: seconds(5), ended: Some(seconds(7)), ..Lease::default() };
        let observed = Observed {
            watches: vec![watch(ALL, ""), watch(PREFIX, "k")],
            leases: [(1, lease)].into(),
            is_complete: true,
            ..Observed::default()
        };
        Run { entries, observed }
    }

    fn messages(&mut self, watch: usize) -> &mut Vec<Message> {
        &mut self.observed.watches[watch].messages
    }

    fn events(&mut self, watch: usize, message: usize) -> &mut Vec<Event> {
        let Message::Events { events, .. } = &mut self.messages(watch)[message] else { panic!("no events") };
        events
    }

    fn lease(&mut self) -> &mut Lease {
        self.observed.leases.get_mut(&1).expect("the run has this lease")
    }

    fn findings(&self) -> Vec<String> {
        check(&self.entries, &self.observed).0.into_iter().map(|finding| finding.what).collect()
    }
}

/// Asserts the findings for the correct run after a change.
#[track_caller]
fn assert_finds<T>(expected: &[&str], change: impl FnOnce(&mut Run) -> T) {
    let mut run = Run::of(&WRITES);
    change(&mut run);
    assert_eq!(run.findings(), expected);
}

fn progress(revision: u64) -> Message {
    Message::Events { revision, events: Vec::new() }
}

#[test]
fn a_correct_run_passes_and_is_counted() {
    let run = Run::of(&WRITES);
    let (findings, checked) = check(&run.entries, &run.observed);
    assert!(findings.is_empty(), "{findings:?}");
    assert_eq!((checked.watches, checked.events, checked.leases), (2, 14, 1));
}

#[test]
fn gaps_duplicates_disorder_and_split_revisions_are_found_in_any_watch() {
    for watch in [ALL, PREFIX] {
        assert_finds(&[GAP], |run| run.messages(watch).remove(1));
        assert_finds(&[SPLIT], |run| run.events(watch, 1).pop());
        assert_finds(&[ORDER], |run| {
            let copy = run.messages(watch)[0].clone();
            run.messages(watch).insert(1, copy);
        });
        assert_finds(&[ORDER], |run| {
            let earlier = run.events(watch, 0).remove(0);
            run.events(watch, 1).push(earlier);
            run.messages(watch).remove(0);
        });
        assert_finds(&[ORDER], |run| run.observed.watches[watch].start = 3);
    }
    assert_finds(&[ORDER], |run| run.events(PREFIX, 1).reverse());
    assert_finds(&[WRONG], |run| run.events(ALL, 1).reverse());
}

#[test]
fn wrong_values_versions_and_previous_values_are_found_in_any_watch() {
    let changes: [fn(&mut Event) -> Option<()>; 5] = [
        |event| event.current.as_mut().map(|found| found.value = "x".into()),
        |event| event.current.as_mut().map(|found| found.version = 1),
        |event| event.current.as_mut().map(|found| found.create_revision = 3),
        |event| event.previous.as_mut().map(|found| found.value = "x".into()),
        |event| event.previous.take().map(drop),
    ];
    for (watch, change) in [ALL, PREFIX].into_iter().flat_map(|watch| changes.map(|change| (watch, change))) {
        assert_finds(&[WRONG], |run| change(&mut run.events(watch, 1)[0]));
    }
    assert_finds(&[WRONG], |run| run.observed.watches[PREFIX].prev_kv = false);
    assert_finds(&[WRONG], |run| run.observed.watches[PREFIX].prefix = "k0");
    assert_finds(&[WRONG], |run| run.events(ALL, 2)[0].lease = 0);
}

#[test]
fn each_revision_needs_a_write_of_its_own() {
    assert_finds(&[WRONG], |run| run.entries.remove(0));
    assert_finds(&[], |run| run.entries[0].operation.returned = None);
    let mut twice = Run::of(&[WRITES[0], WRITES[0]]);
    twice.entries.pop();
    twice.entries[0].operation.returned = None;
    assert_eq!(twice.findings(), [WRONG]);
}

#[test]
fn progress_is_neither_ahead_nor_behind() {
    assert_finds(&[], |run| run.messages(PREFIX).insert(2, progress(5)));
    assert_finds(&[PROGRESS], |run| run.messages(PREFIX).insert(2, progress(6)));
    assert_finds(&[PROGRESS], |run| run.messages(PREFIX).insert(2, progress(2)));
    assert_finds(&[PROGRESS], |run| run.messages(PREFIX).push(progress(9)));
    assert_finds(&[], |run| {
        run.observed.is_complete = false;
        run.messages(PREFIX).push(progress(9));
    });
}

#[test]
fn only_a_compaction_cancels_a_watch_or_takes_a_previous_value() {
    let cancel = |compacted: u64, told: u64| {
        move |run: &mut Run| {
            run.observed.compactions.insert(compacted);
            run.messages(PREFIX).splice(2.., [Message::Compacted(told)]);
        }
    };
    assert_finds(&[], cancel(5, 5));
    assert_finds(&[COMPACTED], cancel(5, 6));
    assert_finds(&[COMPACTED], cancel(4, 4));
    assert_finds(&[], |run| {
        run.observed.compactions.insert(3);
        run.messages(PREFIX).splice(1.., [Message::Compacted(3)]);
    });
    for (compacted, expected) in [(3, &[][..]), (2, &[WRONG])] {
        assert_finds(expected, |run| {
            run.observed.compactions.insert(compacted);
            run.events(PREFIX, 1)[0].previous = None;
        });
    }
}

#[test]
fn history_may_begin_at_the_raise() {
    assert_finds(&[], |run| {
        let messages = vec![Message::Compacted(3)];
        let cancelled = Watch { messages, ..run.observed.watches[ALL].clone() };
        for watch in &mut run.observed.watches {
            watch.start = 3;
            watch.messages.remove(0);
        }
        run.observed.watches.insert(0, cancelled);
    });
}

#[test]
fn a_lease_lasts_unless_it_is_revoked() {
    assert_finds(&[EARLY], |run| run.lease().ended = Some(Duration::from_millis(6999)));
    assert_finds(&[EARLY], |run| run.lease().renewed = seconds(8));
    for (revoked, expected) in [(5, &[][..]), (7, &[EARLY])] {
        assert_finds(expected, |run| {
            run.lease().ended = Some(seconds(6));
            run.lease().revoked = Some(seconds(revoked));
        });
    }
}

#[test]
fn a_pause_in_etcd_excuses_only_the_renewals_that_overlap_it() {
    for (stale_until, ended, expected) in [(7, 7, &[][..]), (7, 6, &[EARLY]), (6, 7, &[EARLY])] {
        assert_finds(expected, |run| {
            run.observed.source_stale_until = seconds(stale_until);
            run.observed.renew_lease(1, seconds(6));
            run.lease().ended = Some(seconds(ended));
        });
    }
}

#[test]
fn the_keys_of_a_lease_are_deleted_together() {
    let after_puts =
        |ends: &[&[(&'static str, Option<&'static str>)]]| Run::of(&[&WRITES[2..4], ends].concat());
    assert_eq!(after_puts(&[&[("l1.0", None)], &[("l1.1", None)]]).findings(), [APART]);
    assert_eq!(after_puts(&[&[("l1.0", None)]]).findings(), [APART]);
    assert_eq!(after_puts(&[]).findings(), [OUTLIVED]);
}
