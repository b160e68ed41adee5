//! Checks histories with Porcupine, an independent checker of linearizability.
//!
//! Porcupine requires every operation to return. A pending operation therefore returns last, with a response that the
//! model always accepts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkv::raft::Bytes;
use dkv::sim::history::{Call, Doing, Operation, Return};
use porcupine_rs::{CheckResult, Model, check_operations_timeout};

use super::sequential_store::{Store, values_fit};

/// The model of the values of single keys.
#[derive(Clone)]
pub(crate) struct Values;

/// The model of the whole store, with its revisions.
#[derive(Clone)]
pub(crate) struct Stores;

/// A call, and its response if it returned.
pub(crate) type CallAndResponse = (Call, Option<Return>);

fn fits(
    store: &Store,
    operation: &CallAndResponse,
    fits: impl Fn(&Return, &Return) -> bool,
) -> (bool, Store) {
    let (call, response) = operation;
    let mut next = store.clone();
    let expected = next.apply(call, response.as_ref().is_some_and(|response| response.revision.is_none()));
    (response.as_ref().is_none_or(|response| fits(response, &expected)), next)
}

impl Model for Values {
    type State = Store;
    type Op = CallAndResponse;
    type Metadata = ();

    fn partition_operations(
        history: &[porcupine_rs::Operation<Values>],
    ) -> Vec<Vec<porcupine_rs::Operation<Values>>> {
        let mut by_key = std::collections::BTreeMap::<Bytes, Vec<_>>::new();
        for operation in history {
            let key = operation.op.0.keys().next().expect("a call has a key").clone();
            by_key.entry(key).or_default().push(operation.clone());
        }
        by_key.into_values().collect()
    }

    fn init() -> Store {
        Store::default()
    }

    fn step(store: &Store, operation: &CallAndResponse) -> (bool, Store) {
        let (fits, mut next) = fits(store, operation, values_fit);
        // Only values count, so states that differ only in revisions are equal.
        next.revision = 1;
        next.keys.values_mut().for_each(|record| *record = (record.0.clone(), 1, 1, 1));
        (fits, next)
    }
}

impl Model for Stores {
    type State = Store;
    type Op = CallAndResponse;
    type Metadata = ();

    fn init() -> Store {
        Store::default()
    }

    fn step(store: &Store, operation: &CallAndResponse) -> (bool, Store) {
        fits(store, operation, |response, expected| response == expected)
    }
}

/// Converts a history. Pending operations return after all others.
pub(crate) fn for_porcupine<M: Model<Op = CallAndResponse>>(
    history: &[Operation],
) -> Vec<porcupine_rs::Operation<M>> {
    let last =
        history.iter().filter_map(|operation| operation.returned.as_ref()).map(|(time, _)| *time).max();
    let last = last.unwrap_or(0).max(history.last().map_or(0, |operation| operation.invoked));
    let operations = history.iter().enumerate().map(|(at, operation)| {
        let (time, response) = match &operation.returned {
            Some((time, response)) => (*time, Some(response.clone())),
            None => (last + 1 + at as u64, None),
        };
        porcupine_rs::Operation {
            client_id: None,
            call_time: operation.invoked as i64,
            return_time: time as i64,
            op: (operation.call.clone(), response),
            metadata: None,
        }
    });
    operations.collect()
}

/// The model for a history in which every response has a revision.
///
/// Only the revisions that no response claims are left for pending operations. Without that limit, Porcupine would try
/// every set of pending operations at every step.
#[derive(Clone)]
struct Numbered;

impl Model for Numbered {
    type State = Store;
    /// An operation, the revisions that no response claims, and the last revision of the history.
    type Op = (CallAndResponse, Arc<(BTreeSet<u64>, u64)>);
    type Metadata = ();

    fn init() -> Store {
        Store::default()
    }

    fn step(store: &Store, op: &Self::Op) -> (bool, Store) {
        let (operation, unclaimed) = op;
        let (revisions, last) = &**unclaimed;
        if operation.1.is_none() && !revisions.contains(&(store.revision + 1)) {
            // The pending operation has no effect, so it is ordered at the end.
            return (store.revision == *last, store.clone());
        }
        let (fits, next) = fits(store, operation, |response, expected| response == expected);
        (fits && (operation.1.is_some() || next.revision > store.revision), next)
    }
}

/// The time limit of a search. Each pending operation can double the number of orders to try.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether Porcupine finds that no order of these operations explains their responses, including the revisions.
///
/// Every response must have a revision, and every delete must follow a read of its key in the same operation.
pub(crate) fn porcupine_refuses(history: &[Operation]) -> bool {
    let responses =
        || history.iter().filter_map(|operation| Some((&operation.call, &operation.returned.as_ref()?.1)));
    let changes = |(call, response): &(&Call, &Return)| {
        call.steps(response.succeeded).any(|step| match step {
            Doing::Put(..) => true,
            Doing::Delete(key) => response.found.iter().any(|(of, found)| of == key && found.is_some()),
            Doing::Get(_) => false,
        })
    };
    let claimed: BTreeSet<_> =
        responses().filter(changes).filter_map(|(_, response)| response.revision).collect();
    let last = responses().filter_map(|(_, response)| response.revision).max().unwrap_or(1);
    let unclaimed = Arc::new(((2..=last).filter(|revision| !claimed.contains(revision)).collect(), last));
    let operations = for_porcupine::<Stores>(history).into_iter().map(|operation| porcupine_rs::Operation {
        client_id: None,
        call_time: operation.call_time,
        return_time: operation.return_time,
        op: (operation.op, Arc::clone(&unclaimed)),
        metadata: None,
    });
    let found = check_operations_timeout::<Numbered>(&operations.collect::<Vec<_>>(), SEARCH_TIMEOUT);
    if found == CheckResult::Unknown {
        eprintln!("Porcupine reached no verdict within {SEARCH_TIMEOUT:?}");
    }
    found == CheckResult::Illegal
}
