//! Fed watchers: one stream follows two groups, whose pages are short, late and out of order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dkv::auth::AuthError;
use dkv::kv::{KeyRange, Revision};
use dkv::machine::watch::{Body, Create, Fetch, Message, Page, WatchId, Watchers};
use dkv::machine::{Command, Event, Machine, Meta};
use dkv::node::SharedEngine;
use dkv::raft::EntryId;
use proptest::collection::vec;
use proptest::prelude::*;

use super::inputs::{aim, request};
use super::reference::{IN_MEMORY, Reference};
use super::subscriber::{Phase, Subscriber};
use super::{put, server};
use crate::kit::cases::{config, size};
use crate::kit::engines::{TERM, apply, raise};
use crate::kit::random_commands::command;

/// More watchers than a stream has turns. A watcher follows the group with the parity of its id.
const IDS: WatchId = 12;

struct Group {
    reference: Reference,
    machine: Machine<SharedEngine>,
}

impl Group {
    fn new() -> Group {
        let mut group = Group { reference: Reference::new(), machine: server() };
        group.apply(&raise());
        group
    }

    fn apply(&mut self, command: &Command) {
        self.reference.apply(EntryId::new(TERM, self.machine.applied().index.next()), command);
        apply(&mut self.machine, command);
    }

    fn meta(&self) -> Meta {
        Meta::of(self.machine.engine()).expect(IN_MEMORY)
    }

    /// Reads up to `revisions` revisions with an ordinary watcher.
    fn page(&self, Fetch { selector, from, .. }: &Fetch, revisions: u64) -> Page {
        let mut reader = <Watchers>::default();
        let mut create = Create::new(selector.keys.clone());
        let mut out = Vec::new();
        create.start = Some(*from);
        reader.open(0, 1 << 30);
        reader.create(0, create, self.machine.engine(), Revision(0), &mut out).expect(IN_MEMORY);
        while reader.advance(self.machine.engine(), &mut out).expect(IN_MEMORY) {}
        let mut events = Vec::new();
        for message in out {
            match message.body {
                Body::Compacted(first) => return Page::Compacted(first),
                Body::Events { events: read, .. } => {
                    events.extend(read.iter().map(|event| Event::clone(event)))
                }
                _ => {}
            }
        }
        let next = Revision(from.0 + revisions).min(self.reference.revision().next()).max(*from);
        events.retain(|event| event.revision < next);
        Page::Events { events, next }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Apply(usize, Command),
    /// Cancels the watcher with this id, if any, and creates another. Its start revision counts back from the latest
    /// revision plus 3.
    Replace(WatchId, Create),
    /// Answers one of the fetches with at most this many revisions.
    Answer(usize, u64),
    /// Returns the credit of at most this many messages.
    Send(usize),
    ProgressTimeout,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (0..2usize, command()).prop_map(|(group, command)| Step::Apply(group, command)),
        4 => (0..IDS, request()).prop_map(|(id, create)| Step::Replace(id, create)),
        20 => (any::<usize>(), 0..6u64).prop_map(|(fetch, revisions)| Step::Answer(fetch, revisions)),
        2 => (1..20usize).prop_map(Step::Send),
        1 => Just(Step::ProgressTimeout),
    ]
}

struct Run {
    groups: [Group; 2],
    watchers: Watchers,
    watches: BTreeMap<WatchId, Subscriber>,
    fetches: Vec<Fetch>,
    /// The costs of the unsent messages.
    unsent: VecDeque<usize>,
    credit: usize,
    /// The messages with events since the stream last had credit.
    overdrawn: usize,
    now: Duration,
}

impl Run {
    fn perform(&mut self, step: Step) {
        let mut out = Vec::new();
        self.now += Duration::from_millis(100);
        match step {
            Step::Apply(group, command) => {
                let group = &mut self.groups[group];
                group.apply(&aim(command, &group.reference));
            }
            Step::Replace(id, mut create) => {
                self.watches.entry(id).and_modify(Subscriber::cancel);
                self.watchers.cancel(0, id, server().engine(), &mut out);
                out.drain(..).for_each(|message| self.check(&message));
                let latest = self.groups[id as usize % 2].reference.revision();
                create.id = Some(id);
                create.start = create.start.map(|age| Revision((latest.0 + 3).saturating_sub(age.0).max(1)));
                let mut watch = Subscriber::new(create);
                self.watchers.create_fed(0, watch.request(latest), Ok(latest), &mut out);
                self.watches.insert(id, watch);
            }
            Step::Answer(..) if self.fetches.is_empty() => {}
            Step::Answer(at, revisions) => {
                let fetch = self.fetches.remove(at % self.fetches.len());
                let page = self.groups[fetch.watch as usize % 2].page(&fetch, revisions);
                self.watchers.feed(fetch, page, self.now, &mut out);
            }
            Step::Send(count) => {
                self.watchers.add_credit(0, self.unsent.drain(..count.min(self.unsent.len())).sum())
            }
            Step::ProgressTimeout => self.watchers.notify_progress(&mut out),
        }
        out.iter().for_each(|message| self.check(message));
        self.fetches.extend(std::iter::from_fn(|| self.watchers.next_fetch()));
    }

    fn check(&mut self, message: &Message) {
        let id = message.watch.expect("a message of a fed watcher has its id");
        let group = &self.groups[id as usize % 2];
        let watch = self.watches.get_mut(&id).expect("the watcher exists");
        assert_eq!(watch.receive(message, &group.reference, &group.meta()), Ok(()));
        if self.unsent.iter().sum::<usize>() < self.credit {
            self.overdrawn = 0;
        } else if matches!(message.body, Body::Events { .. }) {
            self.overdrawn += 1;
            assert!(self.overdrawn <= 4, "only a turn sends without credit");
        }
        self.unsent.push_back(message.cost);
    }
}

proptest! {
    #![proptest_config(config(size(100, 400)))]

    #[test]
    #[ignore = "gate"]
    fn every_fed_watcher_gets_the_events_of_its_group(credit in 1..1000usize, steps in vec(step(), 0..400)) {
        let mut run = Run {
            groups: [Group::new(), Group::new()],
            watchers: Watchers::default(),
            watches: BTreeMap::new(),
            fetches: Vec::new(),
            unsent: VecDeque::new(),
            credit,
            overdrawn: 0,
            now: Duration::ZERO,
        };
        run.watchers.open_fed(0, credit);
        steps.into_iter().for_each(|step| run.perform(step));
        for _ in 0..run.fetches.len() + 4 * IDS as usize {
            run.perform(Step::Send(usize::MAX));
            run.perform(Step::Answer(0, 1000));
        }
        for (id, watch) in &run.watches {
            let reference = &run.groups[*id as usize % 2].reference;
            assert_eq!(watch.check_complete(reference, reference.revision()), Ok(()));
        }
        let active = run.watches.values().filter(|watch| watch.phase == Phase::Active).count();
        assert_eq!((run.watchers.count(), run.fetches.len()), (active, active));
        run.watchers.close(0);
        assert!(run.watchers.count() == 0 && run.watchers.next_fetch().is_none());
    }
}

/// A stream with one watcher at each of these revisions.
fn watchers_at(revisions: &[u64], progress_notify: bool) -> Watchers {
    let mut watchers = Watchers::default();
    let mut create = Create::new(KeyRange::all());
    create.progress_notify = progress_notify;
    watchers.open_fed(0, 1 << 20);
    for revision in revisions {
        watchers.create_fed(0, create.clone(), Ok(Revision(*revision)), &mut Vec::new());
    }
    watchers
}

/// Answers the next fetch, and returns the revisions of the messages.
fn answer(watchers: &mut Watchers, page: Page, millis: u64) -> Vec<u64> {
    let fetch = watchers.next_fetch().expect("a fetch is due");
    let mut out = Vec::new();
    watchers.feed(fetch, page, Duration::from_millis(millis), &mut out);
    out.iter().map(|message| message.revision.0).collect()
}

fn empty_up_to(revision: u64) -> Page {
    Page::Events { events: Vec::new(), next: Revision(revision + 1) }
}

#[test]
fn a_progress_request_is_answered_once_from_a_later_fetch() {
    let mut watchers = watchers_at(&[5], false);
    let mut out = Vec::new();
    let earlier = watchers.next_fetch().expect("a fetch is due");
    watchers.request_progress(0, server().engine());
    watchers.feed(earlier, empty_up_to(6), Duration::ZERO, &mut out);
    assert_eq!(out, []);
    assert_eq!(answer(&mut watchers, empty_up_to(7), 0), [7]);
    assert!(answer(&mut watchers, empty_up_to(8), 5000).is_empty());
}

#[test]
fn a_new_revision_is_reported_once_a_second_and_an_old_one_periodically() {
    let mut watchers = watchers_at(&[5], true);
    for (revision, millis, is_reported) in
        [(6, 1000, true), (7, 1999, false), (7, 2000, true), (7, 9000, false)]
    {
        assert_eq!(answer(&mut watchers, empty_up_to(revision), millis) == [revision], is_reported);
    }
    watchers.notify_progress(&mut Vec::new());
    assert_eq!(answer(&mut watchers, empty_up_to(7), 9000), [7]);
}

#[test]
fn an_early_fed_watcher_reports_no_progress_until_its_group_has_reached_it() {
    let mut watchers = <Watchers>::default();
    let mut create = Create::new(KeyRange::all());
    create.start = Some(Revision(9));
    watchers.open_fed(0, 1 << 20);
    watchers.create_fed(0, create, Ok(Revision(5)), &mut Vec::new());
    watchers.request_progress(0, server().engine());
    assert!(answer(&mut watchers, empty_up_to(8), 0).is_empty());
    assert_eq!(answer(&mut watchers, empty_up_to(9), 0), [9]);
}

#[test]
fn a_revocation_ends_one_watcher_and_an_outdated_token_ends_all() {
    let mut watchers = watchers_at(&[5, 60, 700], false);
    assert_eq!(answer(&mut watchers, Page::Denied(AuthError::PermissionDenied), 0), [5]);
    assert_eq!(answer(&mut watchers, Page::Denied(AuthError::InvalidToken), 0), [60, 700]);
    assert!(watchers.count() == 0 && watchers.next_fetch().is_none());
}

#[test]
fn a_page_that_lacks_a_previous_record_ends_a_watcher_unless_it_starts_there() {
    let updated = Revision(3);
    let mut group = Group::new();
    for command in [put("a"), put("a"), Command::Compact(updated)] {
        group.apply(&command);
    }
    for start in [None, Some(updated)] {
        let mut watchers = <Watchers>::default();
        let mut create = Create::new(KeyRange::all());
        create.start = start;
        create.selector.prev_kv = true;
        watchers.open_fed(0, 1 << 20);
        watchers.create_fed(0, create, Ok(Revision(2)), &mut Vec::new());

        let fetch = watchers.next_fetch().expect("a new watcher fetches");
        let page = group.page(&fetch, 1);
        let mut out = Vec::new();
        watchers.feed(fetch, page, Duration::ZERO, &mut out);
        assert_eq!(out[0].body == Body::Compacted(updated), start.is_none(), "{out:?}");
    }
}
