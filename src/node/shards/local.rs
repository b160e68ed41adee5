//! Answers a request at a replica on this member.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use crate::auth::{self, Caller, permits};
use crate::host::address::Address;
use crate::host::metadata::Listed;
use crate::kv::{KeyRange, Revision, View};
use crate::machine::{Halt, Op};
use crate::node::SharedEngine;
use crate::node::client::Client;
use crate::raft::{Index, Refusal};
use crate::replica::Failure;
use crate::shard::control::Member;
use crate::shard::{self, Command, Query, Reply, Request, Shipped, TxnId};
use crate::state_machine::need_of_query;

/// The request was not passed to the group.
pub(super) const NO_LEADER: Reply = Reply::Failed(Failure::Refused(Refusal::NotLeader { hint: None }));

/// How long a read waits here for a lock to go, before its coordinator counts a conflict.
const LOCK_WAIT: Duration = Duration::from_millis(20);

/// How long a queued lock waits here for its turn, before its coordinator renews it.
const TURN_WAIT: Duration = Duration::from_millis(200);

/// How long a watcher waits here for an event.
const EVENT_WAIT: Duration = Duration::from_secs(1);

pub(super) fn leads(client: &Client) -> bool {
    client.role().is_leader
}

pub(super) fn member(Listed { id, note, is_learner }: Listed) -> Member {
    let addresses = note.peer_urls.iter().map(|url| Address::of(url).to_string()).collect();
    Member { id, name: note.name, addresses, is_voter: !is_learner }
}

/// The members of a group, as far as this replica has applied them.
pub(super) fn members(client: &Client) -> Vec<Member> {
    client.members().into_iter().map(member).collect()
}

/// Whether a replica should get a request. One that is cut off or still catching up would only delay it.
pub(super) fn can_answer(client: &Client, request: &Request) -> bool {
    let role = client.role();
    role.is_voter
        && client.integrity().alarm().is_none()
        && (role.knows_leader || matches!(request, Request::StaleRead(Query::Run { .. })))
}

/// A request without a caller is a member's own.
pub(super) async fn answer(client: &Client, request: &Request, caller: Option<&Caller>) -> Reply {
    let answered = match request {
        Request::Propose(page @ Command::Import { .. })
            if page.overfills(client.used_bytes(&client.latest()), client.quota_bytes()) =>
        {
            Err(Failure::Refused(Refusal::NoRoom))
        }
        Request::Propose(command) => client.submit(command, caller.unwrap_or(&Caller::Anonymous)).await,
        Request::Entry(entry) => {
            client.propose_entry::<Command>(entry.clone(), None).await.map(|(_, reply)| reply)
        }
        Request::Read(query) => match client.read().await {
            Ok(view) => read(client, view, query, caller).await,
            Err(failure) => Err(failure),
        },
        Request::StaleRead(query) => {
            if let Query::Turn { txn, index, .. } = query {
                drop(timeout(TURN_WAIT, await_turn(client, *txn, *index)).await);
            }
            read(client, client.view(), query, caller).await
        }
    };
    answered.unwrap_or_else(Reply::Failed)
}

/// Waits until a lock is granted or gone. It watches one lock ahead at a time, so that a long queue costs little.
async fn await_turn(client: &Client, txn: TxnId, index: Index) -> Option<()> {
    let blockers =
        shard::blockers(&client.view_where(|view| view.position().applied.index >= index).await?, txn);
    for blocker in blockers.ok()? {
        client
            .view_where(|view| [blocker, txn].into_iter().any(|it| shard::has_lock(view, it) != Ok(true)))
            .await?;
    }
    Some(())
}

/// Answers a query from `view`, or from a later one if it has to wait for a lock or an event.
async fn read(
    client: &Client,
    mut view: SharedEngine,
    query: &Query,
    caller: Option<&Caller>,
) -> Result<Reply, Failure> {
    let begun = Instant::now();
    let mut later = None;
    loop {
        let position = view.position();
        let query = later.as_ref().unwrap_or(query);
        match caller.map_or(Ok(()), |caller| permits::<auth::Shipped>(&view, caller, need_of_query(query))) {
            Ok(()) => {}
            Err(Halt::Refused(refusal)) => return Ok(Reply::Refused(refusal)),
            Err(Halt::Engine(_)) => return Err(Failure::Lost),
        }
        // The member of a feed checks its watchers by its own accounts, which must not be older than these events.
        if let Query::Events { feed: Some(version), .. } = query
            && auth::Summary::of(&view).map_err(|_| Failure::Lost)?.version > *version
        {
            return Ok(Reply::Conflict);
        }
        let reply = evaluate(view, query).await?;
        let wait = match (query, &reply) {
            (Query::Run { .. }, Reply::Conflict) => LOCK_WAIT,
            (_, Reply::Events { events, next }) if events.is_empty() && *next > position.revision => {
                later = continued(query, *next);
                if later.is_none() {
                    return Ok(reply);
                }
                EVENT_WAIT
            }
            _ => return Ok(reply),
        };
        let changed = client.view_where(|view| view.position().applied != position.applied);
        match timeout_at(begun + wait, changed).await {
            Ok(Some(next)) if begun.elapsed() < wait => view = next,
            _ => return Ok(reply),
        }
    }
}

/// The same query from `next` on, if it is one that waits for events.
fn continued(query: &Query, next: Revision) -> Option<Query> {
    let mut later = query.clone();
    match &mut later {
        Query::Changes { from: Some(from), .. } | Query::Events { from: Some(from), feed: Some(_), .. } => {
            *from = next
        }
        _ => return None,
    }
    Some(later)
}

/// A store that cannot be read stops its server, which logs the reason.
async fn evaluate(view: SharedEngine, query: &Query) -> Result<Reply, Failure> {
    let answered = if is_short(query) && !view.is_on_disk() {
        shard::answer::<Shipped>(&view, query).ok()
    } else {
        let query = query.clone();
        spawn_blocking(move || shard::answer::<Shipped>(&view, &query).ok()).await.ok().flatten()
    };
    answered.ok_or(Failure::Lost)
}

/// Whether a query visits few keys, so that the thread which serves the peers can answer it.
fn is_short(query: &Query) -> bool {
    let is_single = |keys: &KeyRange| matches!(keys, KeyRange::One(_));
    let reads_one = |op: &Op| matches!(op, Op::Range(range, _) if is_single(&range.keys));
    let (compares, ops) = match query {
        Query::Run { txn, .. } => (&txn.compares, [&txn.then[..], &txn.otherwise]),
        Query::Probe(part) if part.compares.is_empty() => return true,
        Query::Probe(part) | Query::Confirm { part, .. } | Query::Turn { part, .. } => {
            (&part.compares, [&part.ops[..], &[]])
        }
        Query::Changes { slot, .. } => return slot.is_some(),
        Query::Events { from, .. } => return from.is_none(),
        Query::Describe => return true,
        Query::Export { .. } | Query::Measure { .. } => return false,
    };
    compares.iter().all(|compare| is_single(&compare.keys)) && ops.into_iter().flatten().all(reads_one)
}
