//! A request's way through holders that answer in every manner, and what a replica does with every kind of request.

use std::time::Duration;

use dkv::auth::{Caller, ROOT, Summary};
use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{Key, KeyRange, Put, Range, Revision};
use dkv::machine::{Event, Op, Txn};
use dkv::policy::routing::{self, Condition, Handling, NO_LEADER, Route};
use dkv::raft::{NodeId, Refusal};
use dkv::replica::Failure;
use dkv::shard::{Coordinator, GroupId, Map, Next, Procedure, Query, Reply, Request, SLOTS, Slots};

use super::choices::{Counted, for_all};
use super::fixtures::with_accounts;

const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn map() -> Map {
    Map::new(1, &MEMBERS).expect("the map is valid")
}

/// The request that a coordinator makes for one operation.
fn request_for(op: Op) -> Request {
    let txn = Txn { compares: Vec::new(), then: vec![op], otherwise: Vec::new() };
    let Next::Round(mut calls) = <Coordinator>::new(txn, 0).step(&map(), Vec::new()).next else {
        unreachable!("a coordinator begins with a round")
    };
    calls.remove(0).1
}

fn read_of(key: &str) -> Query {
    let Request::Read(query) = request_for(Op::Range(Range::new(KeyRange::One(key.into())), None)) else {
        unreachable!("a range is a read")
    };
    query
}

fn callers() -> [Option<Caller>; 5] {
    let named = |name: &str| Some(Caller::Certificate(name.into()));
    [None, named(ROOT), named("app"), Some(Caller::Anonymous), Some(Caller::InvalidToken)]
}

#[derive(Clone, Debug, PartialEq)]
enum Holder {
    Unreachable,
    Silent,
    /// Its reply is cut after so many bytes.
    Garbled(usize),
    Replies(Box<Reply>),
}

/// A request goes on only while it surely had no effect, and then to every other holder. The next one finds the leader.
pub(super) fn routes() -> Counted {
    let failures = [Failure::Unknown, Failure::Lost, Failure::Refused(Refusal::Busy)].map(Reply::Failed);
    let replies = [NO_LEADER, Reply::Done, Reply::Conflict]
        .into_iter()
        .chain(failures)
        .map(|it| Holder::Replies(it.into()));
    let manners = Vec::from_iter(
        [Holder::Unreachable, Holder::Silent, Holder::Garbled(0), Holder::Garbled(1)]
            .into_iter()
            .chain(replies),
    );
    ensure!(routing::holders(Some(&map()), GroupId(1)) == Ok(MEMBERS.into()), "a holder is missing");
    ensure!(
        routing::holders(Some(&map()), GroupId(2)) == Err(Reply::NotOwner),
        "a new group counts as removed"
    );
    ensure!(routing::holders(None, GroupId(1)) == Err(NO_LEADER), "a member without a map routes");
    for_all(|choices| {
        let holders = &MEMBERS[..choices.pick("holders", &[1, 2, 3])];
        let own = NodeId(choices.pick("own", &[1, 4]));
        let others = Vec::from_iter(holders.iter().copied().filter(|id| *id != own));
        let mut preferred = choices.pick("preferred", &[0, 1, 2, 3]);
        let mut route = Route::new(holders.into(), own, preferred);
        let mut asked = Vec::new();
        while let Some(holder) = route.next_holder() {
            ensure!(
                others.contains(&holder) && !asked.contains(&holder),
                "{holder} is asked after {asked:?}"
            );
            asked.push(holder);
            let manner = choices.pick("holder", &manners);
            let leads = matches!(manner, Holder::Replies(_)) && choices.flip("leads");
            let (bytes, expected) = match manner {
                Holder::Unreachable => continue,
                Holder::Silent => (None, Reply::Failed(Failure::Unknown)),
                Holder::Garbled(length) => (Some(vec![0; length]), Reply::Failed(Failure::Unknown)),
                Holder::Replies(reply) => (Some(routing::encode_reply(leads, &reply)), *reply),
            };
            let reply = route.take_reply(bytes.as_deref(), &mut preferred);
            ensure!(reply == Some(expected).filter(|it| *it != NO_LEADER), "the outcome is {reply:?}");
            let next = Route::new(holders.into(), own, preferred).next_holder();
            ensure!(
                (next == Some(holder)) == (leads || others.len() == 1),
                "the next request goes to {next:?}"
            );
            if reply.is_some() {
                return Ok(());
            }
        }
        ensure!(asked.len() == others.len(), "only {asked:?} are asked");
        Ok(())
    })
}

/// A replica gets a request only if it is fit, and then with its caller and its consistency.
pub(super) fn replicas() -> Counted {
    let requests = [
        request_for(Op::Put(Put::new("a", ""))),
        Request::Entry("entry".into()),
        Request::Read(read_of("a")),
        Request::StaleRead(Query::Describe),
        Request::StaleRead(read_of("a")),
    ];
    for_all(|choices| {
        let request = choices.pick("request", &requests);
        let caller = choices.pick("caller", &callers());
        let [is_voter, knows_leader, is_corrupt] =
            ["votes", "knows a leader", "is corrupt"].map(|it| choices.flip(it));
        let condition = Condition { is_voter, knows_leader, is_corrupt };
        let is_fit = is_voter && !is_corrupt && (knows_leader || request == requests[4]);
        ensure!(
            condition.keeps(GroupId(1), &request) == is_fit,
            "the member's own replica should answer: {is_fit}"
        );
        ensure!(condition.keeps(GroupId::META, &request), "a request to the meta group has nowhere to go");

        let bytes = routing::encode_request(GroupId(1), &request, caller.as_ref());
        for length in 0..=bytes.len() {
            let accepted = routing::accept_request(&bytes[..length], |group| Some((group, condition)));
            let expected =
                (is_fit && length == bytes.len()).then(|| (GroupId(1), request.clone(), caller.clone()));
            ensure!(accepted == expected, "{length} bytes are accepted as {accepted:?}");
        }

        let named = caller.clone().unwrap_or_default();
        let handling = Handling::of(&request, caller.as_ref(), || (0, 0));
        let is_right = match (&request, &handling) {
            (Request::Propose(_), Handling::Submit(_, caller)) => **caller == named,
            (Request::Entry(_), Handling::Propose(_))
            | (Request::Read(_), Handling::Read(_))
            | (Request::StaleRead(_), Handling::ReadStale(_)) => true,
            _ => false,
        };
        ensure!(is_right, "the handling is {handling:?}");
        Ok(())
    })
}

/// A query needs its permission, and waits only where a later view can help and no event is skipped.
pub(super) fn queries() -> Counted {
    let machine = with_accounts();
    let version = Summary::of(machine.engine()).expect("it is in memory").version;
    let delete = [to_bytes(&Key::from("a")), to_bytes(&Revision(3)), vec![0, 0]].concat();
    let event: Event = from_bytes(&delete).expect("it is an event without records");
    for_all(|choices| {
        let key = choices.pick("key", &["a", "c"]);
        let kind = choices.pick("kind", &["run", "changes", "events"]);
        let feeds = [None, Some(version - 1), Some(version), Some(version + 1)];
        let feed = if kind == "events" { choices.pick("feed", &feeds) } else { None };
        let query_from = |from| {
            let keys = KeyRange::One(key.into());
            match kind {
                "run" => read_of(key),
                "changes" => Query::Changes { keys, slot: None, from, prev_kv: true },
                _ => Query::Events { keys, slots: Slots::range(0..SLOTS), from, prev_kv: true, feed },
            }
        };
        let from = choices.pick("from", &[None, Some(Revision(2))]);
        let query = query_from(from);

        let caller = choices.pick("caller", &callers());
        let is_allowed = callers()[..if key == "a" { 3 } else { 2 }].contains(&caller);
        let objection = routing::objection::<dkv::auth::Shipped>(machine.engine(), &query, caller.as_ref());
        let is_right = match is_allowed {
            true => objection == (feed == Some(version - 1)).then_some(Reply::Conflict),
            false => matches!(objection, Some(Reply::Refused(_))),
        };
        ensure!(is_right, "the objection is {objection:?}");

        let wait = |reply| routing::retry(&query, &reply, Revision(5));
        let for_lock = (kind == "run").then(|| (Duration::from_millis(20), query.clone()));
        ensure!(
            wait(Reply::Conflict) == for_lock && wait(Reply::NotOwner).is_none(),
            "the wait for a lock is wrong"
        );
        for next in [5, 6, 9].map(Revision) {
            let follows = from.is_some() && (kind == "changes" || feed.is_some());
            let expected =
                (follows && next > Revision(5)).then(|| (Duration::from_secs(1), query_from(Some(next))));
            let found = wait(Reply::Events { events: Vec::new(), next });
            ensure!(found == expected, "a page up to {next:?} leads to {found:?}");
            ensure!(
                wait(Reply::Events { events: vec![event.clone()], next }).is_none(),
                "an event is dropped"
            );
        }
        Ok(())
    })
}
