//! Requests that allow a stale read, while each group has a replica that lags. The model of requests runs them.

use std::mem::take;

use dkv::machine::{self, Machine, Op, Outcome, Txn, TxnOutcome, for_each_op};
use dkv::shard::{Coordinator, Next, Procedure, Query, Reply, Request, TxnError};
use dkv::sim::isolation::Anomaly;

use super::bugs::Injected;
use super::cluster::{Cluster, Steps};
use super::history::{apply, without_revisions};
use crate::machine::ensure;

/// A request that still pauses after so many attempts gives up.
const ATTEMPTS: usize = 2;

/// The groups at one moment, and one store that has had the same writes.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Replicas {
    pub(super) cluster: Cluster,
    pub(super) reference: Machine,
}

impl Replicas {
    fn expected(&self, txn: &Txn) -> Result<TxnOutcome, TxnError> {
        match apply(&mut self.reference.clone(), &machine::Command::Txn(txn.clone())) {
            Outcome::Txn(outcome) => Ok(without_revisions(outcome)),
            outcome => panic!("a transaction has the outcome {outcome:?}"),
        }
    }
}

/// A request that has ended.
struct Run {
    /// Each call that it has waited for, with its reply.
    calls: Vec<(Request, Reply)>,
    result: Result<TxnOutcome, TxnError>,
}

/// Runs a request to its end. Stale reads go to the replicas that lag, and all other calls to the leaders.
fn run(
    mut coordinator: Coordinator<Injected>,
    mut leaders: Cluster,
    lagging: &Cluster,
    steps: &Steps,
) -> Run {
    let mut calls = Vec::new();
    let mut replies = Vec::new();
    let mut pauses = 0;
    let result = loop {
        let step = coordinator.step(leaders.map(), take(&mut replies));
        for call in step.background {
            leaders.call(&call.into(), steps);
        }
        match step.next {
            Next::Round(round) => {
                for (group, request) in round {
                    let is_stale = matches!(request, Request::StaleRead(_));
                    let cluster = if is_stale { &mut lagging.clone() } else { &mut leaders };
                    let reply = Reply::clone(&cluster.call(&(group, request.clone()).into(), steps));
                    replies.push(reply.clone());
                    calls.push((request, reply));
                }
            }
            Next::Done(result) => break result,
            _ if pauses + 1 == ATTEMPTS => break coordinator.give_up(),
            _ => pauses += 1,
        }
    };
    Run { calls, result: result.map(|answer| without_revisions(answer.outcome)) }
}

/// Checks a request that allows a stale read, and returns the witness that it shows. Only the first attempt of a
/// read within one group may be stale. That one must show the state of the replica that answers it, and any other
/// request must show the present.
pub(super) fn check(
    text: &str,
    txn: &Txn,
    present: &Replicas,
    lagging: &Replicas,
    is_switching: bool,
    steps: &Steps,
) -> Result<Option<&'static str>, Anomaly> {
    let mut only_reads = true;
    for_each_op(txn, &mut |op| only_reads &= !matches!(op, Op::Put(_) | Op::Delete(_)));
    let coordinator = Coordinator::new(txn.clone(), 1).may_be_stale(true);
    ensure!(stale_reads_match, coordinator.is_read_only() == only_reads, "`{text}` counts as the wrong kind");

    let Run { calls, result } = run(coordinator, present.cluster.clone(), &lagging.cluster, steps);
    let ((first, first_reply), later) = calls.split_first().expect("a valid request makes a call");
    let is_stale = matches!(first, Request::StaleRead(_));
    let is_single_read =
        matches!(first, Request::Read(Query::Run { .. }) | Request::StaleRead(Query::Run { .. }));
    let is_routed = is_stale == (only_reads && is_single_read)
        && later.iter().all(|(request, _)| !matches!(request, Request::StaleRead(_)));
    ensure!(stale_reads_match, is_routed, "`{text}` makes the calls {calls:?}");

    // While the map names a group that does not serve the slot, the request cannot succeed.
    if result == Err(TxnError::Moving) && is_switching {
        return Ok(None);
    }
    let is_from_the_past = is_stale && matches!(first_reply, Reply::Ran { .. });
    let expected = if is_from_the_past { lagging } else { present }.expected(txn);
    ensure!(stale_reads_match, result == expected, "`{text}` gets {result:?}, not {expected:?}");
    Ok(if is_from_the_past {
        (result != present.expected(txn)).then_some("read_is_stale")
    } else {
        is_stale.then_some("stale_read_is_repeated")
    })
}
