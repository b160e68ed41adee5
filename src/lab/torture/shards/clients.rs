//! The clients of a sharded cluster. Each sends one request at a time to any member, and never sends it again.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::lines::{Timing, TransactionLine};
use super::{Load, RECOVERY_TIMEOUT, lock};
use crate::core::kv::{Compare, KeyRange, KeyValue, LeaseId, Record, Revision, Target};
use crate::core::machine::{Op, Txn};
use crate::lab::torture::checker::Finding;
use crate::lab::torture::requests::{endpoint, revision};
use crate::server::client::call;
use crate::server::proto::{
    self, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, Request,
    RequestOp, Response, ResponseOp, TargetUnion, TxnRequest, TxnResponse, method,
};
use crate::sim::cluster::random::Random;
use crate::sim::isolation::workload::{Observation, Operation, Outcome};

/// Request timeouts. Most requests use the short one, so that a paused member does not hold up all clients.
const TIMEOUT: Duration = Duration::from_secs(10);
const SHORT_TIMEOUT: Duration = Duration::from_millis(1000);

/// The longest pause between two requests, and after one that has failed.
const PAUSE_MS_MAX: u64 = 10;
const FAILURE_PAUSE_MS_MAX: u64 = 100;

pub(super) struct Client {
    load: Arc<Load>,
    number: usize,
    random: Random,
    channels: Vec<Option<Channel>>,
}

impl Client {
    pub(super) fn new(load: Arc<Load>, number: usize, seed: u64) -> Client {
        Client { channels: vec![None; load.addresses.len()], load, number, random: Random::new(seed) }
    }

    /// Sends requests until `stop` is set, and finishes the current one.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        let mut seen = None;
        while !*stop.borrow() {
            // A write follows its read at once, or its compares would seldom hold.
            if seen.is_none() {
                sleep(Duration::from_millis(self.random.below(PAUSE_MS_MAX))).await;
            }
            let Some((member, channel)) = self.connect().await else { continue };
            let operation = lock(&self.load.workload).invoke(seen.take());
            let limit = if self.random.chance(100) { TIMEOUT } else { SHORT_TIMEOUT };
            seen = self.send(member, channel, operation, limit).await;
        }
    }

    /// Reads all keys, so that a lost write shows in the history.
    pub(super) async fn read_all_keys(mut self) -> Option<Finding> {
        let mut part = 0;
        let mut deadline = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < deadline {
            let Some((member, channel)) = self.connect().await else { continue };
            let operation = lock(&self.load.workload).invoke_final_read(part)?;
            if self.send(member, channel, operation, TIMEOUT).await.is_some() {
                part += 1;
                deadline = Instant::now() + RECOVERY_TIMEOUT;
            }
        }
        let detail = format!("they failed for {RECOVERY_TIMEOUT:?}; the end of the history has the errors");
        Some(Finding::new("the final reads are not answered", detail))
    }

    /// Connects to a random member. Pauses and returns `None` if that member is down.
    async fn connect(&mut self) -> Option<(usize, Channel)> {
        let member = self.random.below(self.channels.len() as u64) as usize;
        if self.channels[member].is_none() {
            let endpoint = endpoint(&self.load.addresses[member]).tcp_nodelay(true);
            self.channels[member] =
                timeout(SHORT_TIMEOUT, endpoint.connect()).await.ok().and_then(Result::ok);
        }
        if self.channels[member].is_none() {
            sleep(Duration::from_millis(PAUSE_MS_MAX)).await;
        }
        Some((member, self.channels[member].clone()?))
    }

    /// Sends a request, and records its outcome.
    async fn send(
        &mut self,
        member: usize,
        channel: Channel,
        operation: Operation,
        limit: Duration,
    ) -> Option<Observation> {
        let recorder = &self.load.recorder;
        let at = self.load.recorder.now();
        let result = timeout(limit, execute(channel, &operation.txn)).await;
        let (outcome, error) = match result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Ok(answer) => (answer, None),
            Err(status) if is_refusal(&status) => (Outcome::Refused, Some(status)),
            Err(status) => (Outcome::Unknown, Some(status)),
        };
        let (seen, took) = {
            let mut workload = lock(&self.load.workload);
            let timing = Timing { at, took: recorder.now() - at, returned: workload.clock() + 1 };
            let line =
                TransactionLine::new(self.number, member, timing, &operation, &outcome, error.as_ref());
            recorder.write(&line);
            (workload.complete(operation, outcome.clone()), timing.took)
        };
        recorder.count(|second| match outcome {
            Outcome::Answered { .. } => second.add_latency(took),
            Outcome::Refused => second.refused += 1,
            Outcome::Unknown => second.unknown += 1,
        });
        if let Some(status) = error {
            self.channels[member].take_if(|_| status.source().is_some());
            sleep(Duration::from_millis(self.random.below(FAILURE_PAUSE_MS_MAX))).await;
        }
        seen
    }
}

/// Whether a member has promised that the request has no effect. A status with a source comes from the connection.
fn is_refusal(status: &Status) -> bool {
    status.source().is_none()
        && match status.code() {
            Code::Aborted | Code::ResourceExhausted => true,
            Code::Unavailable => !status.message().contains("request timed out"),
            _ => false,
        }
}

/// The `key` and the `range_end` of etcd's API.
fn key_pair(keys: &KeyRange) -> (Vec<u8>, Vec<u8>) {
    match keys {
        KeyRange::One(key) => (key.to_vec(), Vec::new()),
        KeyRange::Between(from, until) => (from.to_vec(), until.to_vec()),
        KeyRange::From(from) => (from.to_vec(), vec![0]),
    }
}

/// The workload compares only for equality.
fn compare(Compare { keys, target, .. }: &Compare) -> proto::Compare {
    let (target, union) = match target {
        Target::Value(value) => (CompareTarget::Value, TargetUnion::Value(value.to_vec())),
        Target::Version(version) => (CompareTarget::Version, TargetUnion::Version(*version)),
        Target::CreateRevision(revision) => (CompareTarget::Create, TargetUnion::CreateRevision(*revision)),
        Target::ModRevision(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(*revision)),
        Target::Lease(_) => unreachable!("the workload has no leases"),
    };
    let (key, range_end) = key_pair(keys);
    proto::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key,
        target_union: Some(union),
        range_end,
    }
}

fn range(keys: &KeyRange) -> RangeRequest {
    let (key, range_end) = key_pair(keys);
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn request(op: &Op) -> RequestOp {
    let request = match op {
        Op::Range(read, _) => Request::Range(range(&read.keys)),
        Op::Put(put) => Request::Put(PutRequest {
            key: put.key.to_vec(),
            value: put.value.to_vec(),
            ..PutRequest::default()
        }),
        Op::Delete(delete) => {
            let (key, range_end) = key_pair(&delete.keys);
            Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
        }
        Op::Txn(_) => unreachable!("the workload has no nested transactions"),
    };
    RequestOp { request: Some(request) }
}

fn row(kv: proto::KeyValue) -> KeyValue {
    let record = Record {
        value: kv.value.into(),
        create_revision: Revision(kv.create_revision.cast_unsigned()),
        mod_revision: Revision(kv.mod_revision.cast_unsigned()),
        version: kv.version.cast_unsigned(),
        lease: LeaseId::NONE,
    };
    KeyValue { key: kv.key.as_slice().into(), record }
}

/// Sends a single read as `Range`, and everything else as `Txn`.
async fn execute(channel: Channel, txn: &Txn) -> Result<Outcome, Status> {
    let (header, succeeded, kvs) = if let ([], [Op::Range(read, _)]) = (&txn.compares[..], &txn.then[..]) {
        let answer: RangeResponse = call(channel, method::kv::RANGE, range(&read.keys)).await?;
        (answer.header, true, answer.kvs)
    } else {
        let [success, failure] = [&txn.then, &txn.otherwise].map(|ops| ops.iter().map(request).collect());
        let request = TxnRequest { compare: txn.compares.iter().map(compare).collect(), success, failure };
        let answer: TxnResponse = call(channel, method::kv::TXN, request).await?;
        let kvs = answer.responses.into_iter().flat_map(|ResponseOp { response }| match response {
            Some(Response::Range(range)) => range.kvs,
            _ => Vec::new(),
        });
        (answer.header, answer.succeeded, kvs.collect())
    };
    Ok(Outcome::Answered {
        succeeded,
        rows: kvs.into_iter().map(row).collect(),
        spans_groups: revision(header) == Some(0),
    })
}
