//! Answers a request at a replica on this member.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use crate::core::auth::{self, Caller};
use crate::core::host::address::Address;
use crate::core::host::metadata::Listed;
use crate::core::kv::{KeyRange, View};
use crate::core::machine::Op;
use crate::core::raft::Index;
use crate::core::replica::Failure;
use crate::core::requests::quota::Verdict;
use crate::core::requests::routing::{Condition, Handling, objection, retry};
use crate::core::shard::control::Member;
use crate::core::shard::{self, Command, Query, Reply, Request, Shipped, TxnId};
use crate::server::node::SharedEngine;
use crate::server::node::client::Client;

/// How long a queued lock waits here for its turn, before its coordinator renews it.
const TURN_WAIT: Duration = Duration::from_millis(200);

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

pub(super) fn condition(client: &Client) -> Condition {
    let role = client.role();
    let is_corrupt = client.integrity().alarm().is_some();
    Condition { is_voter: role.is_voter, knows_leader: role.knows_leader, is_corrupt }
}

/// A request without a caller is a member's own.
pub(super) async fn answer(client: &Client, request: &Request, caller: Option<&Caller>) -> Reply {
    let quota = || (client.used_bytes(&client.latest()), client.quota_bytes());
    let answered = match Handling::of(request, caller, quota) {
        Handling::Refuse(failure) => Err(failure),
        Handling::Submit(command, caller) => client.submit(command, caller).await,
        Handling::Propose(entry) => {
            client.propose_entry::<Command>(entry.clone(), Verdict::Admit).await.map(|(_, reply)| reply)
        }
        Handling::Read(query) => match client.read().await {
            Ok(view) => read(client, view, query, caller).await,
            Err(failure) => Err(failure),
        },
        Handling::ReadStale(query) => {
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
        if let Some(reply) = objection::<auth::Shipped>(&view, query, caller) {
            return Ok(reply);
        }
        let reply = evaluate(view, query).await?;
        let Some((wait, next_query)) = retry(query, &reply, position.revision) else { return Ok(reply) };
        later = Some(next_query);
        let changed = client.view_where(|view| view.position().applied != position.applied);
        match timeout_at(begun + wait, changed).await {
            Ok(Some(next)) if begun.elapsed() < wait => view = next,
            _ => return Ok(reply),
        }
    }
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
