//! Checks what watchers and lease clients observed.
//!
//! | guarantee | check |
//! |---|---|
//! | each revision has the events of exactly one write, and each acknowledged write has its events | [`check_writes`] |
//! | versions and previous values follow from the earlier events | [`check_records`] |
//! | a watch is ordered, has no gap or duplicate and splits no revision; progress is never ahead | [`check_watch`] |
//! | a watch is cancelled only if a compaction took its next revision | [`check_watch`] |
//! | a lease lasts for its TTL after the last acknowledged renewal was sent | [`check_lifetimes`] |
//! | the keys of a lease are deleted, and in one revision | [`check_leased_keys`] |
//!
//! The first two compare the [`Log`] with the history. Every watch is then compared with the log, and so with all others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::observed::{EMPTY, Event, Log, Message, Observed, REFERENCE, Watch, by_revision, lease_of};
use crate::core::raft::Bytes;
use crate::lab::torture::checker::Finding;
use crate::lab::torture::history::Entry;
use crate::sim::history::{Doing, Found, Operation};

pub(super) const GAP: &str = "a watcher missed an event";
pub(super) const ORDER: &str = "a watcher got an event twice or out of order";
pub(super) const SPLIT: &str = "a watcher got a part of a revision";
pub(super) const WRONG: &str = "a watcher got a wrong event";
pub(super) const PROGRESS: &str = "a watcher was told a wrong revision as its progress";
pub(super) const COMPACTED: &str = "a watch was wrongly cancelled as compacted";
pub(super) const EARLY: &str = "a lease ended early";
pub(super) const APART: &str = "the keys of a lease were not deleted in one revision";
pub(super) const OUTLIVED: &str = "an abandoned lease or its key remains";

/// How much was checked.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Checked {
    pub(super) watches: usize,
    pub(super) events: usize,
    pub(super) compactions: usize,
    pub(super) leases: usize,
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Checked { watches, events, compactions, leases } = self;
        write!(f, "{events} events in {watches} watches, {compactions} compactions, {leases} leases")
    }
}

/// Returns the first violation of each kind of guarantee.
pub(in crate::lab::torture) fn check(entries: &[Entry], observed: &Observed) -> (Vec<Finding>, Checked) {
    let log = observed.log();
    let mut checked = Checked {
        watches: observed.watches.len(),
        events: 0,
        compactions: observed.compactions.len(),
        leases: observed.leases.len(),
    };
    let mut check_watches = |is_reference: bool| {
        let mut watches =
            observed.watches.iter().filter(|watch| (watch.watcher == REFERENCE) == is_reference);
        watches
            .try_for_each(|watch| check_watch(watch, &log, observed).map(|events| checked.events += events))
    };
    // A wrong log would make correct watches look wrong, so it is checked first.
    let watches = check_watches(true)
        .and_then(|()| check_writes(entries, &log))
        .and_then(|()| check_records(&log))
        .and_then(|()| check_watches(false));
    let results = [watches, check_lifetimes(observed), check_leased_keys(&log, observed.is_complete)];
    (results.into_iter().filter_map(Result::err).collect(), checked)
}

/// The events on a line each.
fn lines<'a>(events: impl IntoIterator<Item = &'a Event>) -> String {
    events.into_iter().map(|event| format!("\n  {event}")).collect()
}

/// The keys that a revision changes, in order, each with its new value.
type Changes<'a> = Vec<(&'a Bytes, Option<&'a Bytes>)>;

/// The changes of one branch of an operation. Clients read each key that they delete, so an answer shows if it existed.
fn changes(operation: &Operation, succeeded: bool) -> Changes<'_> {
    let was_absent = |key: &Bytes| {
        operation.returned.as_ref().is_some_and(|(_, answer)| answer.found.contains(&(key.clone(), None)))
    };
    let changes = operation.call.steps(succeeded).filter_map(|step| match step {
        Doing::Put(key, value) => Some((key, Some(value))),
        Doing::Delete(key) if !was_absent(key) => Some((key, None)),
        Doing::Delete(_) | Doing::Get(_) => None,
    });
    changes.collect()
}

fn check_writes(entries: &[Entry], log: &Log<'_>) -> Result<(), Finding> {
    let mut acknowledged = BTreeMap::new();
    let mut unknown = BTreeMap::<Changes<'_>, usize>::new();
    for (at, Entry { operation, .. }) in entries.iter().enumerate() {
        if let Some((_, answer)) = &operation.returned {
            let changes = changes(operation, answer.succeeded);
            acknowledged.extend(answer.revision.filter(|_| !changes.is_empty()).zip(Some((at, changes))));
        } else {
            for succeeded in [true, false] {
                *unknown.entry(changes(operation, succeeded)).or_default() += 1;
            }
        }
    }
    for revision in log.first.max(EMPTY + 1)..=log.last {
        let Some(events) = log.revisions.get(&revision).copied() else {
            return Err(Finding::new(
                GAP,
                format!("watcher {REFERENCE} got no event of revision {revision}"),
            ));
        };
        let seen: Changes<'_> = events
            .iter()
            .map(|event| (&event.key, event.current.as_ref().map(|found| &found.value)))
            .collect();
        match (acknowledged.get(&revision), unknown.get_mut(&seen)) {
            (Some((_, written)), _) if *written == seen => {}
            (Some((at, written)), _) => {
                let is_part =
                    seen.len() < written.len() && seen.iter().all(|change| written.contains(change));
                let detail =
                    format!("the write {} has these events:{}", entries[*at].operation, lines(events));
                return Err(Finding {
                    entries: vec![*at],
                    ..Finding::new(if is_part { SPLIT } else { WRONG }, detail)
                });
            }
            (None, Some(left @ 1..)) => *left -= 1,
            (None, _) => {
                return Err(Finding::new(WRONG, format!("no write explains these events:{}", lines(events))));
            }
        }
    }
    Ok(())
}

fn check_records(log: &Log<'_>) -> Result<(), Finding> {
    let mut latest: BTreeMap<&Bytes, &Event> = BTreeMap::new();
    for event in log.revisions.values().copied().flatten() {
        let earlier = latest.insert(&event.key, event);
        let previous = match earlier {
            Some(earlier) => earlier.current.as_ref(),
            None if log.first == EMPTY => None,
            // The key may be older than the history.
            None => event.previous.as_ref(),
        };
        let follows = |found: &Found| {
            let (created, version) =
                previous.map_or((event.revision, 0), |previous| (previous.create_revision, previous.version));
            (found.create_revision, found.version) == (created, version + 1)
        };
        if event.previous.as_ref() != previous || !event.current.as_ref().map_or(previous.is_some(), follows)
        {
            let events = lines(earlier.into_iter().chain([event]));
            return Err(Finding::new(
                WRONG,
                format!("an event does not follow from its key's past:{events}"),
            ));
        }
    }
    Ok(())
}

/// Whether a watch gets a previous value at a revision. It may, if the log ends earlier.
fn needs_previous(watch: &Watch, log: &Log<'_>, revision: u64) -> bool {
    let replaces = |event: &Event| event.previous.is_some() && event.key.starts_with(watch.prefix.as_bytes());
    let has_previous = log.revisions.get(&revision).is_some_and(|events| events.iter().any(replaces));
    watch.prev_kv && (has_previous || revision > log.last)
}

/// Compares a watch with the log, and returns the number of its events.
fn check_watch(watch: &Watch, log: &Log<'_>, observed: &Observed) -> Result<usize, Finding> {
    let mut next = watch.start;
    let mut count = 0;
    for message in &watch.messages {
        let fail = |what, detail: String| {
            Err(Finding::new(what, format!("{watch} needed revision {next} next, and {detail}")))
        };
        let (revision, events) = match message {
            Message::Events { revision, events } => (*revision, events),
            // Without the log it is unknown where history begins.
            Message::Compacted(_) if log.last == 0 => break,
            Message::Compacted(at)
                if next < *at && (*at == log.first || observed.compactions.contains(at)) =>
            {
                break;
            }
            // A compaction also takes the previous values of its own revision.
            Message::Compacted(at)
                if next == *at && observed.compactions.contains(at) && needs_previous(watch, log, *at) =>
            {
                break;
            }
            Message::Compacted(at) => return fail(COMPACTED, format!("was told of a compaction at {at}")),
        };
        let got = || format!("got revision {revision} with {} events{}", events.len(), lines(events));
        if !events.is_sorted_by_key(|event| event.revision)
            || events.first().is_some_and(|event| event.revision < next)
        {
            return fail(ORDER, got());
        }
        // A client resumes after the message's revision, so a lower one would repeat events.
        if revision + 1 < next || events.last().is_some_and(|event| event.revision > revision) {
            return fail(PROGRESS, got());
        }
        if revision > log.last && observed.is_complete {
            return fail(PROGRESS, format!("{}\nbut the store reached only revision {}", got(), log.last));
        } else if revision > log.last {
            break;
        }
        let mut received = by_revision(events);
        for (at, all) in log.revisions.range(next..revision + 1) {
            let selected = || all.iter().filter(|event| event.key.starts_with(watch.prefix.as_bytes()));
            if selected().next().is_none() {
                continue;
            }
            let is_same = |got: &Event, logged: &Event| {
                // A compaction keeps the events of its own revision, but not their previous values.
                let is_bare = got.previous.is_none() && (!watch.prev_kv || observed.compactions.contains(at));
                *got == Event {
                    previous: logged.previous.clone().filter(|_| watch.prev_kv && !is_bare),
                    ..logged.clone()
                }
            };
            let what = match received.next() {
                None if events.is_empty() => PROGRESS,
                None => GAP,
                Some(part) if part[0].revision > *at => GAP,
                Some(part) if !part.iter().all(|got| selected().any(|logged| is_same(got, logged))) => WRONG,
                Some(part) if part.len() < selected().count() => SPLIT,
                Some(part) if !part.iter().map(|got| &got.key).eq(selected().map(|logged| &logged.key)) => {
                    ORDER
                }
                Some(_) => continue,
            };
            return fail(what, format!("{}\nbut watcher {REFERENCE} got{}", got(), lines(selected())));
        }
        if received.next().is_some() {
            return fail(WRONG, format!("{}\nbut watcher {REFERENCE} got fewer", got()));
        }
        next = revision + 1;
        count += events.len();
    }
    Ok(count)
}

/// A client learns of an end after it has happened, so a slow client can hide a violation but cannot cause a finding.
fn check_lifetimes(observed: &Observed) -> Result<(), Finding> {
    for (id, lease) in &observed.leases {
        if let Some(ended) = lease.ended
            && ended < lease.renewed + lease.ttl
            && lease.revoked.is_none_or(|revoked| ended < revoked)
        {
            let detail = format!(
                "lease {id} has a TTL of {:?}. Its last acknowledged renewal was sent at {:.3?}, and it had ended at {ended:.3?}",
                lease.ttl, lease.renewed
            );
            return Err(Finding::new(EARLY, detail));
        }
    }
    Ok(())
}

fn check_leased_keys(log: &Log<'_>, is_complete: bool) -> Result<(), Finding> {
    let mut leases: BTreeMap<i64, Vec<&Event>> = BTreeMap::new();
    for event in log.revisions.values().copied().flatten() {
        if let Some(id) = lease_of(&event.key) {
            leases.entry(id).or_default().push(event);
        }
    }
    for (id, events) in leases {
        let (puts, deletes): (Vec<&Event>, Vec<&Event>) =
            events.iter().partition(|event| event.current.is_some());
        let keys = |events: &[&Event]| events.iter().map(|event| event.key.clone()).collect::<BTreeSet<_>>();
        let what = match deletes.first() {
            _ if puts.iter().any(|put| put.lease != id) => WRONG,
            None if is_complete => OUTLIVED,
            Some(first) if deletes.iter().any(|delete| delete.revision != first.revision) => APART,
            Some(_) if keys(&puts) != keys(&deletes) => APART,
            None | Some(_) => continue,
        };
        return Err(Finding::new(
            what,
            format!("the keys of lease {id} have these events:{}", lines(events)),
        ));
    }
    Ok(())
}
