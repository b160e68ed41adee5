//! Carries out a plan in guarded transactions. One that fails is split, until the key that is to blame stands alone.

use std::cell::RefCell;
use std::io;

use tonic::Code;

use super::decision::Facts;
use super::{Action, Plan, Policy, UndoError};
use crate::cli::keyspace::Keyspace;
use crate::server::client::ClientError;
use crate::server::proto::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
    Request, RequestOp, TargetUnion, TxnRequest, TxnResponse, method,
};

/// A transaction ends at etcd's default limit on operations, or with the key that takes it past this size.
const TXN_KEYS_MAX: usize = 128;
const TXN_BYTES: u64 = 512 << 10;

/// The write of one key.
struct Step {
    key: Vec<u8>,
    facts: Facts,
    action: Action,
}

struct Writer<'a> {
    plan: &'a Plan<'a>,
    policy: Policy,
    /// The last key that a transaction has taken.
    cursor: RefCell<Vec<u8>>,
    report: &'a dyn Fn(&[u8], Action),
}

/// Tells `report` what has become of each key that the plan would write.
pub(crate) async fn write(
    plan: &Plan<'_>,
    keys: &Keyspace<'_>,
    policy: Policy,
    report: &dyn Fn(&[u8], Action),
) -> Result<(), UndoError> {
    let writer = Writer { plan, policy, cursor: RefCell::default(), report };
    // A few transactions in flight keep the log busy, and leave room for other clients.
    let lane = || writer.run(keys.fork());
    tokio::try_join!(lane(), lane(), lane(), lane()).map(drop)
}

/// The first half comes last, because the batches wait on a stack.
fn halves(mut batch: Vec<Step>) -> Vec<Vec<Step>> {
    let second = batch.split_off(batch.len() / 2);
    vec![second, batch]
}

fn is_over_a_limit(error: &ClientError) -> bool {
    matches!(error.code(), Some(Code::InvalidArgument | Code::ResourceExhausted))
        && !error.says("too many requests")
}

impl Writer<'_> {
    async fn run(&self, mut keys: Keyspace<'_>) -> Result<(), UndoError> {
        while let Some(batch) = self.next_batch()? {
            let mut pending = vec![batch];
            while let Some(batch) = pending.pop() {
                pending.extend(self.commit(&mut keys, batch).await?);
            }
        }
        Ok(())
    }

    fn next_batch(&self) -> io::Result<Option<Vec<Step>>> {
        let mut key = self.cursor.borrow_mut();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < TXN_KEYS_MAX
            && bytes < TXN_BYTES
            && let Some(facts) = self.plan.next(&mut key)?
        {
            let Some(action) = self.policy.action(&facts).filter(|action| action.writes()) else { continue };
            if facts.is_overtaken && action == Action::Create {
                (self.report)(&key, Action::Conflict);
                continue;
            }
            bytes += 2 * key.len() as u64 + facts.old.map_or(0, |old| old.length_bytes);
            batch.push(Step { key: key.clone(), facts, action });
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Sends one transaction. Returns the batches to try in its place.
    async fn commit(
        &self,
        keys: &mut Keyspace<'_>,
        mut batch: Vec<Step>,
    ) -> Result<Vec<Vec<Step>>, UndoError> {
        // The compares make it safe to repeat the call after an unknown outcome.
        let obstacle = match keys.call::<_, TxnResponse>(method::kv::TXN, &self.request(&batch)?).await {
            Ok(response) if response.succeeded => {
                batch.iter().for_each(|step| (self.report)(&step.key, step.action));
                return Ok(Vec::new());
            }
            Ok(_) => Action::Conflict,
            Err(error) if error.says("lease not found") => Action::LeaseEnded,
            Err(error) if error.says("request is too large") => Action::TooLarge,
            // Members have many limits that a smaller transaction may meet.
            Err(error) if batch.len() > 1 && is_over_a_limit(&error) => return Ok(halves(batch)),
            Err(source) if source.code() == Some(Code::PermissionDenied) => match &batch[..] {
                [only] => return Err(UndoError::Denied { key: only.key.clone(), source }),
                _ => return Ok(halves(batch)),
            },
            Err(error) => return Err(error.into()),
        };
        let [step] = &mut batch[..] else { return Ok(halves(batch)) };

        if obstacle == Action::LeaseEnded
            && self.policy.drop_ended_leases
            && let Some(old) = step.facts.old.as_mut().filter(|old| old.lease != 0)
        {
            old.lease = 0;
            return Ok(vec![batch]);
        }
        // The other writer may have been an attempt of this transaction whose answer was lost.
        let is_done = obstacle == Action::Conflict && self.is_as_it_was(keys, step).await?;
        (self.report)(&step.key, if is_done { step.action } else { obstacle });
        Ok(Vec::new())
    }

    fn request(&self, batch: &[Step]) -> io::Result<TxnRequest> {
        let mut txn = TxnRequest::default();
        for Step { key, facts, .. } in batch {
            txn.compare.push(Compare {
                key: key.clone(),
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(facts.revision)),
                ..Compare::default()
            });
            let key = key.clone();
            let request = match &facts.old {
                Some(old) => {
                    let value = self.plan.value(old)?;
                    Request::Put(PutRequest { key, value, lease: old.lease, ..PutRequest::default() })
                }
                None => Request::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            };
            txn.success.push(RequestOp { request: Some(request) });
        }
        Ok(txn)
    }

    async fn is_as_it_was(&self, keys: &mut Keyspace<'_>, step: &Step) -> Result<bool, UndoError> {
        let request = RangeRequest { key: step.key.clone(), ..RangeRequest::default() };
        let found: RangeResponse = keys.call(method::kv::RANGE, &request).await?;
        Ok(self.plan.observe(step.facts, found.kvs.first())?.is_as_it_was())
    }
}
