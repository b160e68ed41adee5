//! Many watchers with overlapping ranges, filters and streams, and the limits of watchers.

use std::collections::{BTreeMap, VecDeque};

use dkv::kv::{self, EngineError, Key, KeyRange, KeyValue, Put, Revision, View};
use dkv::machine::watch::{
    Body, Create, Message, Rejection, StreamId, WATCHED_KEY_BYTES_MAX, WatchId, Watchers,
};
use dkv::machine::{Command, Machine, Meta, Row, Sizes, Table, Tables, Usage};
use dkv::node::{SharedEngine, StoredEngine};
use dkv::raft::{Bytes, EntryId};
use proptest::collection::vec;
use proptest::prelude::*;

use super::inputs::{aim, request};
use super::reference::{IN_MEMORY, Reference};
use super::subscriber::{Phase, Subscriber};
use super::{on_every_engine, put, server, snapshot_of};
use crate::kit::engines::{Stored, TERM, apply, raise};
use crate::kit::random_commands::command;

/// More streams than one `advance` serves.
const STREAMS: usize = 6;

/// A view in which a pass reads only a few changes.
struct ShortPasses<'a>(&'a StoredEngine);

impl View for ShortPasses<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.0.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.0.range(keys)
    }

    fn sessions(&self) -> &kv::Sessions {
        self.0.sessions()
    }

    fn members(&self) -> &kv::Members {
        self.0.members()
    }

    fn position(&self) -> kv::Position {
        self.0.position()
    }
}

impl Tables for ShortPasses<'_> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.0.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.0.rows(table, from)
    }

    fn rows_before(
        &self,
        table: Table,
        from: Key,
        until: Option<Key>,
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.0.rows_before(table, from, until)
    }

    fn usage(&self) -> Usage {
        self.0.usage()
    }

    fn sizes(&self) -> Sizes {
        let mut sizes = Sizes::PRODUCTION;
        sizes.changes_per_pass = 5;
        sizes
    }
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Command),
    Sweep,
    Restore,
    Reopen,
    Advance,
    ProgressTimeout,
    /// A client starts a watch. Its start revision counts back from the latest revision plus 3.
    Create(usize, Create),
    Cancel(usize, WatchId),
    RequestProgress(usize),
    /// A client receives at most this many messages.
    Receive(usize, usize),
    Reconnect(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => command().prop_map(Step::Apply),
        2 => Just(Step::Sweep),
        1 => Just(Step::Restore),
        1 => Just(Step::Reopen),
        12 => Just(Step::Advance),
        1 => Just(Step::ProgressTimeout),
        10 => (0..STREAMS, request()).prop_map(|(client, create)| Step::Create(client, create)),
        2 => (0..STREAMS, 0..5i64).prop_map(|(client, id)| Step::Cancel(client, id)),
        2 => (0..STREAMS).prop_map(Step::RequestProgress),
        10 => (0..STREAMS, 1..12usize).prop_map(|(client, count)| Step::Receive(client, count)),
        1 => (0..STREAMS).prop_map(Step::Reconnect),
    ]
}

#[derive(Default)]
struct Client {
    stream: StreamId,
    /// Each message with the state of the member that sent it.
    in_flight: VecDeque<(Message, Meta)>,
    watches: BTreeMap<WatchId, Subscriber>,
}

struct Run {
    reference: Reference,
    server: Stored,
    watchers: Watchers,
    clients: [Client; STREAMS],
}

impl Run {
    /// Returns whether the watchers have more to do.
    fn perform(&mut self, step: Step) -> bool {
        let Run { reference, server, watchers, clients } = self;
        let machine = &mut server.machine;
        let now = reference.revision();
        let mut out = Vec::new();
        let mut is_busy = true;
        match step {
            Step::Apply(command) => {
                let command = aim(command, reference);
                reference.apply(EntryId::new(TERM, machine.applied().index.next()), &command);
                server.apply(&command);
            }
            Step::Sweep => _ = machine.sweep(reference.compacted.unwrap_or(Revision(0)), 3).expect(IN_MEMORY),
            Step::Restore => server.restore(snapshot_of(&server.machine)),
            Step::Reopen => server.reopen(),
            Step::Advance => {
                is_busy = watchers.advance(&ShortPasses(machine.engine()), &mut out).expect(IN_MEMORY)
            }
            Step::ProgressTimeout => watchers.notify_progress(&mut out),
            Step::Create(client, mut create) => {
                let Client { stream, watches, .. } = &mut clients[client];
                let id = watches.len() as WatchId;
                create.id = Some(id);
                create.start = create.start.map(|age| Revision((now.0 + 3).saturating_sub(age.0)));
                let request = watches.entry(id).or_insert(Subscriber::new(create)).request(now);
                watchers.create(*stream, request, machine.engine(), now, &mut out).expect(IN_MEMORY);
            }
            Step::Cancel(client, id) => {
                clients[client].watches.get_mut(&id).into_iter().for_each(Subscriber::cancel);
                watchers.cancel(clients[client].stream, id, machine.engine(), &mut out);
            }
            Step::RequestProgress(client) => {
                watchers.request_progress(clients[client].stream, machine.engine())
            }
            Step::Receive(client, count) => {
                let Client { in_flight, watches, .. } = &mut clients[client];
                for (message, meta) in in_flight.drain(..count.min(in_flight.len())) {
                    watchers.add_credit(message.stream, message.cost);
                    for (_, watch) in
                        watches.iter_mut().filter(|(id, _)| message.watch.is_none_or(|to| to == **id))
                    {
                        assert_eq!(watch.receive(&message, reference, &meta), Ok(()));
                    }
                }
            }
            Step::Reconnect(client) => {
                let Client { stream, in_flight, watches } = &mut clients[client];
                watchers.close(*stream);
                *stream += STREAMS as StreamId;
                *in_flight = VecDeque::new();
                watchers.open(*stream, credit(client));
                watches.values_mut().for_each(Subscriber::disconnect);
                for watch in watches.values_mut().filter(|watch| watch.phase == Phase::Unsent) {
                    watchers
                        .create(*stream, watch.request(now), machine.engine(), now, &mut out)
                        .expect(IN_MEMORY);
                }
            }
        }
        let meta = Meta::of(server.machine.engine()).expect(IN_MEMORY);
        for message in out {
            let client = clients.iter_mut().find(|client| client.stream == message.stream);
            client.expect("a closed stream gets no message").in_flight.push_back((message, meta));
        }
        is_busy
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            if !self.perform(Step::Advance) && self.clients.iter().all(|client| client.in_flight.is_empty()) {
                return;
            }
            (0..STREAMS).for_each(|client| _ = self.perform(Step::Receive(client, usize::MAX)));
        }
        panic!("the watchers stay busy");
    }
}

/// The credit of a client, which ranges from one message to all messages.
fn credit(client: usize) -> usize {
    1 << (4 * client)
}

#[test]
fn every_watcher_gets_the_events_of_the_reference() {
    on_every_engine(&vec(step(), 0..300), |server, steps| {
        let reference = Reference::new();
        let watchers = Watchers::default();
        let clients = Default::default();
        let mut run = Run { reference, server, watchers, clients };
        for (number, client) in run.clients.iter_mut().enumerate() {
            client.stream = number as StreamId;
            run.watchers.open(client.stream, credit(number));
        }
        steps.into_iter().for_each(|step| _ = run.perform(step));
        run.settle();
        let watches = || run.clients.iter().flat_map(|client| client.watches.values());
        for watch in watches() {
            assert_eq!(watch.check_complete(&run.reference, run.reference.revision()), Ok(()));
        }
        let active = watches().filter(|watch| watch.phase == Phase::Active).count();
        assert_eq!((run.watchers.count(), run.watchers.count_behind()), (active, 0));
        run.clients.iter().for_each(|client| run.watchers.close(client.stream));
        assert_eq!(run.watchers.count(), 0);
    });
}

/// A server at level 2, and its watchers with one stream that never lacks credit.
fn one_stream() -> (Machine<SharedEngine>, Watchers) {
    let mut machine = server();
    let mut watchers = Watchers::default();
    apply(&mut machine, &raise());
    watchers.open(0, 1 << 30);
    (machine, watchers)
}

fn create(
    watchers: &mut Watchers,
    machine: &Machine<SharedEngine>,
    request: Create,
) -> (Option<WatchId>, Body) {
    let mut out = Vec::new();
    watchers.create(0, request, machine.engine(), Revision(0), &mut out).expect(IN_MEMORY);
    let [message] = <[Message; 1]>::try_from(out).expect("a request has one answer");
    (message.watch, message.body)
}

#[test]
fn automatic_ids_skip_chosen_ones_and_bad_requests_are_rejected() {
    let (machine, mut watchers) = one_stream();
    let mut create = |id, keys| {
        let mut request = Create::new(keys);
        request.id = id;
        create(&mut watchers, &machine, request)
    };
    for (id, assigned) in [(Some(1), 1), (None, 0), (None, 2)] {
        assert_eq!(create(id, KeyRange::all()), (Some(assigned), Body::Created));
    }
    assert_eq!(create(Some(2), KeyRange::all()), (None, Body::Rejected(Rejection::DuplicateId)));
    assert_eq!(
        create(None, KeyRange::Between("a".into(), "a".into())),
        (None, Body::Rejected(Rejection::EmptyRange))
    );
}

#[test]
fn the_limit_on_key_bytes_counts_only_current_watchers() {
    let (machine, mut watchers) = one_stream();
    let half = Create::new(KeyRange::From(Bytes::from(vec![0; WATCHED_KEY_BYTES_MAX / 2])));
    for expected in [Body::Created, Body::Created, Body::Rejected(Rejection::TooMany)] {
        assert_eq!(create(&mut watchers, &machine, half.clone()).1, expected);
    }
    watchers.cancel(0, 0, machine.engine(), &mut Vec::new());
    assert_eq!(create(&mut watchers, &machine, half).1, Body::Created);
}

#[test]
fn a_progress_request_waits_for_a_future_watcher_only_while_it_exists() {
    let (machine, mut watchers) = one_stream();
    let view = machine.engine();
    let mut future = Create::new(KeyRange::all());
    let mut out = Vec::new();
    future.start = Some(Revision(100));
    create(&mut watchers, &machine, future);
    watchers.request_progress(0, view);
    assert_eq!((watchers.advance(view, &mut out), out.len()), (Ok(false), 0));
    watchers.cancel(0, 0, view, &mut out);
    watchers.advance(view, &mut out).expect(IN_MEMORY);
    assert_eq!(
        out.into_iter().map(|message| message.body).collect::<Vec<_>>(),
        [Body::Cancelled, Body::Progress]
    );
}

#[test]
fn large_values_arrive_in_several_messages_that_equal_watchers_share() {
    let (mut machine, mut watchers) = one_stream();
    (0..2).for_each(|_| _ = create(&mut watchers, &machine, Create::new(KeyRange::all())));
    for key in 0..6 {
        apply(&mut machine, &kv::Command::new(kv::Op::Put(Put::new(vec![key], vec![0; 100 << 10]))).into());
    }
    apply(&mut machine, &put("small"));
    let mut out = Vec::new();
    while watchers.advance(machine.engine(), &mut out).expect(IN_MEMORY) {}
    let lists: Vec<_> = out
        .iter()
        .map(|message| match &message.body {
            Body::Events { events, .. } => (events.as_ptr(), events.len()),
            body => panic!("{body:?}"),
        })
        .collect();
    assert_eq!(lists.iter().map(|(_, length)| *length).collect::<Vec<_>>(), [3, 3, 3, 3, 1, 1]);
    assert!(lists.chunks(2).all(|pair| pair[0] == pair[1]));
}

/// A request for the events of one key with their previous records.
fn with_previous(key: &str, start: Option<Revision>) -> Create {
    let mut create = Create::new(KeyRange::One(key.into()));
    create.start = start;
    create.selector.prev_kv = true;
    create
}

/// Whether each event of a message has its previous record, or else the revision at which the watcher is compacted.
fn previous_records(message: &Message) -> Result<Vec<bool>, Revision> {
    match &message.body {
        Body::Events { events, .. } => Ok(events.iter().map(|event| event.previous.is_some()).collect()),
        Body::Compacted(revision) => Err(*revision),
        body => panic!("{body:?}"),
    }
}

#[test]
fn a_compaction_that_takes_a_previous_record_ends_a_running_watcher() {
    let updated = Revision(3);
    for (is_starved, is_swept, expected) in
        [(false, false, Ok(vec![true])), (false, true, Err(updated)), (true, false, Err(updated))]
    {
        let (mut machine, mut watchers) = one_stream();
        apply(&mut machine, &put("a"));
        watchers.open(0, if is_starved { 1 } else { 1 << 20 });
        create(&mut watchers, &machine, with_previous("a", Some(updated)));
        // No event of this watcher is affected.
        create(&mut watchers, &machine, with_previous("other", None));
        apply(&mut machine, &put("a"));
        apply(&mut machine, &Command::Compact(updated));
        if is_swept {
            machine.sweep(updated, usize::MAX).expect(IN_MEMORY);
        }

        let mut out = Vec::new();
        for _ in 0..2 {
            while watchers.advance(machine.engine(), &mut out).expect(IN_MEMORY) {}
            watchers.add_credit(0, 1 << 20);
        }
        assert_eq!(Vec::from_iter(out.drain(..).map(|message| previous_records(&message))), [expected]);

        // The client knows of the compaction now, and can go on from there.
        create(&mut watchers, &machine, with_previous("a", Some(updated)));
        while watchers.advance(machine.engine(), &mut out).expect(IN_MEMORY) {}
        assert_eq!(Vec::from_iter(out.iter().map(previous_records)), [Ok(vec![false])]);
    }
}
