//! Runs steps against one server, and returns its answers in a form that can be compared.

use std::collections::BTreeSet;
use std::time::Duration;

use dkv::api::messages::{
    DeleteRangeRequest, DeleteRangeResponse, HashKvRequest, HashKvResponse, KeyValue, PutRequest,
    PutResponse, RangeRequest, RangeResponse, Request,
};
use dkv::api::proto::event::EventType;
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::*;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::answers::{Answer, ShallowTxn, anonymize, text};
use super::requests::{Revisions, resolve};
use super::servers::Server;
use super::steps::{Candidate, Claim, Step};
use super::watches::{Watches, kv};
use crate::kit::grpc::{next, responses, unary};

/// A step that takes longer fails the test.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// A lease with a shorter TTL could expire during a case, so it is revoked at once.
const SAFE_TTL: i64 = 600;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum System {
    Etcd,
    Dkv,
    /// dkv while it follows an etcd of its own.
    Follower,
}

/// Makes a unary call, and anonymizes the header of the response.
macro_rules! call {
    ($client:expr, $path:expr, $request:expr => $response:ty) => {
        unary::<_, $response>(&$client.server.channel, $path, $request).await.map(|mut response| {
            let revision = anonymize(&mut response.header);
            $client.revisions.current = $client.revisions.current.max(revision);
            response
        })
    };
}

pub(super) struct Client {
    system: System,
    server: Server,
    pub(super) revisions: Revisions,
    /// Every revision that the store was compacted at.
    compactions: BTreeSet<i64>,
    watches: Watches,
    /// The number of events that watchers have received.
    pub(super) events: usize,
}

impl Client {
    /// Starts a server with a new store.
    pub(super) async fn start(system: System) -> Client {
        let server = match system {
            System::Etcd => Server::etcd(&[]),
            System::Dkv => Server::dkv(&[]),
            System::Follower => Server::follower(),
        };
        let watches = Watches::open(&server.channel).await.expect("the server accepts watchers");
        let revisions = Revisions { compacted: -1, current: 1 };
        Client { system, server, revisions, compactions: BTreeSet::new(), watches, events: 0 }
    }

    /// Removes all leases and keys.
    pub(super) async fn clear(&mut self) -> Result<(), Status> {
        for lease in self.leases().await?.leases {
            self.revoke(lease.id).await?;
        }
        let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: false };
        self.kv(Request::DeleteRange(all)).await.map(drop)
    }

    /// Leaves a cleared store with one key, no watchers and no history before `revision`, which must be in the future.
    pub(super) async fn begin_at(&mut self, revision: i64) -> Result<(), Status> {
        self.watches = Watches::open(&self.server.channel).await?;
        while self.revisions.current < revision {
            self.kv(Request::Put(PutRequest { key: b"a".to_vec(), ..PutRequest::default() })).await?;
        }
        self.compact(revision, false).await.map(drop)
    }

    /// Returns `None` if the step is skipped.
    pub(super) async fn run(&mut self, step: &Step) -> Option<Answer> {
        let run =
            async { if self.skips(step).await? { Ok(None) } else { self.answer(step).await.map(Some) } };
        let result = timeout(STEP_TIMEOUT, run).await;
        let result = result.unwrap_or_else(|_| {
            panic!("{:?} did not answer {step:?} at {:?}\n\n{:?}", self.system, self.revisions, self.watches)
        });
        result.map_err(|status: Status| (status.code(), status.message().to_owned())).transpose()
    }

    /// Whether a step would wait for another client, or meet a known difference or a known bug of etcd.
    async fn skips(&mut self, step: &Step) -> Result<bool, Status> {
        let revisions = self.revisions;
        Ok(match step {
            // Another candidate would wait. The holder itself would write its key again, which it does not in etcd.
            Step::Lock(candidate) | Step::Campaign(candidate, _) => {
                !self.holders(candidate.name).await?.is_empty()
            }
            Step::Observe { name } => self.holders(name).await?.is_empty(),
            // etcd answers from the hashes that recent compactions have left, as soon as they have ended.
            Step::HashKv { revision } => self.compactions.contains(&revisions.resolve(*revision)),
            Step::Watch(request) if revisions.resolve(request.start_revision) == revisions.compacted => {
                let events = self.watches.events_at(revisions.compacted, revisions).await?;
                // etcd's compaction keeps only the last change of each key in its own revision.
                let keys: BTreeSet<_> = events.iter().map(|event| &kv(event).key).collect();
                keys.len() < events.len()
            }
            // etcd 3.5.30 loses a key that the compacted revision deletes and then puts, and exits when it is read.
            Step::Compact { revision, .. } => {
                let events = self.watches.events_at(revisions.resolve(*revision), revisions).await?;
                let mut deleted = BTreeSet::new();
                events.iter().any(|event| match event.r#type() {
                    EventType::Delete => !deleted.insert(&kv(event).key),
                    EventType::Put => deleted.contains(&kv(event).key),
                })
            }
            // etcd drops a request that it cannot answer at once.
            Step::Progress => !self.watches.can_report_progress(revisions),
            _ => false,
        })
    }

    async fn answer(&mut self, step: &Step) -> Result<String, Status> {
        let revisions = self.revisions;
        match step.clone() {
            Step::Kv(mut request) => {
                resolve(revisions, &mut request);
                self.kv(request).await
            }
            Step::Compact { revision, physical } => {
                // A compaction ends the watchers that are behind, and removes previous values.
                self.watches.settle(revisions).await?;
                self.compact(revisions.resolve(revision), physical).await.map(text)
            }
            Step::HashKv { revision } => {
                let request = HashKvRequest { revision: revisions.resolve(revision) };
                let response = call!(self, "/etcdserverpb.Maintenance/HashKV", request => HashKvResponse)?;
                // `hash_revision` is new in etcd 3.6.
                Ok(text(HashKvResponse { hash: 0, hash_revision: 0, ..response }))
            }
            Step::Grant { id, ttl } => self.grant(id, ttl).await.map(text),
            Step::Revoke { id } => self.revoke(id).await.map(text),
            Step::KeepAlive { id } => {
                let path = "/etcdserverpb.Lease/LeaseKeepAlive";
                let request = LeaseKeepAliveRequest { id };
                let mut stream = responses(&self.server.channel, path, request).await?;
                let mut response: LeaseKeepAliveResponse = next(&mut stream).await?;
                anonymize(&mut response.header);
                Ok(text(response))
            }
            Step::TimeToLive { id, keys } => {
                let path = "/etcdserverpb.Lease/LeaseTimeToLive";
                let request = LeaseTimeToLiveRequest { id, keys };
                let mut response = call!(self, path, request => LeaseTimeToLiveResponse)?;
                // etcd lists the keys in the order of a hash map.
                response.keys.sort();
                if response.ttl > 0 && (0..SAFE_TTL / 2).contains(&(response.granted_ttl - response.ttl)) {
                    response.ttl = response.granted_ttl;
                }
                Ok(text(response))
            }
            Step::Leases => self.leases().await.map(text),
            Step::Watch(request) => {
                let start_revision = revisions.resolve(request.start_revision);
                self.watches
                    .create(WatchCreateRequest { start_revision, ..request }, revisions)
                    .await
                    .map(text)
            }
            Step::Cancel { watch_id } => {
                self.watch_request(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))).await
            }
            Step::EmptyWatchRequest => self.watch_request(None).await,
            Step::Progress => {
                // etcd drops the request while a watcher is behind. dkv must send the same events before its reply.
                if self.system == System::Etcd {
                    self.watches.settle(revisions).await?;
                }
                self.watches.progress().await?;
                Ok(self.received())
            }
            Step::Lock(Candidate { name, lease }) => {
                call!(self, "/v3lockpb.Lock/Lock", LockRequest { name: name.into(), lease } => LockResponse)
                    .map(text)
            }
            Step::Unlock { key } => {
                call!(self, "/v3lockpb.Lock/Unlock", UnlockRequest { key } => UnlockResponse).map(text)
            }
            Step::Campaign(Candidate { name, lease }, value) => {
                let request = CampaignRequest { name: name.into(), lease, value };
                call!(self, "/v3electionpb.Election/Campaign", request => CampaignResponse).map(text)
            }
            Step::Proclaim(claim, value) => {
                let request = ProclaimRequest { leader: self.leader_key(claim).await?, value };
                call!(self, "/v3electionpb.Election/Proclaim", request => ProclaimResponse).map(text)
            }
            Step::Resign(claim) => {
                let request = ResignRequest { leader: self.leader_key(claim).await? };
                call!(self, "/v3electionpb.Election/Resign", request => ResignResponse).map(text)
            }
            Step::Leader { name } => {
                let request = LeaderRequest { name: name.into() };
                call!(self, "/v3electionpb.Election/Leader", request => LeaderResponse).map(text)
            }
            Step::Observe { name } => {
                let path = "/v3electionpb.Election/Observe";
                let request = LeaderRequest { name: name.into() };
                let mut response: LeaderResponse =
                    next(&mut responses(&self.server.channel, path, request).await?).await?;
                anonymize(&mut response.header);
                Ok(text(response))
            }
        }
    }

    async fn kv(&mut self, request: Request) -> Result<String, Status> {
        match request {
            Request::Range(range) => {
                let response = self.range(range.clone()).await;
                if self.system != System::Etcd {
                    self.check_range_stream(range, &response).await;
                }
                response.map(text)
            }
            Request::Put(put) => call!(self, "/etcdserverpb.KV/Put", put => PutResponse).map(text),
            Request::DeleteRange(delete) => {
                call!(self, "/etcdserverpb.KV/DeleteRange", delete => DeleteRangeResponse).map(text)
            }
            Request::Txn(txn) => call!(self, "/etcdserverpb.KV/Txn", txn => ShallowTxn)
                .map(ShallowTxn::into_response)
                .map(text),
        }
    }

    async fn range(&mut self, range: RangeRequest) -> Result<RangeResponse, Status> {
        call!(self, "/etcdserverpb.KV/Range", range => RangeResponse)
    }

    /// The chunks of `RangeStream` must add up to the answer of `Range`. It may refuse sorts and filters.
    async fn check_range_stream(&self, range: RangeRequest, expected: &Result<RangeResponse, Status>) {
        let filters = [
            range.min_mod_revision,
            range.max_mod_revision,
            range.min_create_revision,
            range.max_create_revision,
        ];
        let may_refuse = range.sort_target != 0 || range.sort_order > 1 || filters != [0; 4];
        let merged = async {
            let mut chunks = responses(&self.server.channel, "/etcdserverpb.KV/RangeStream", range).await?;
            let mut merged = RangeResponse::default();
            while let Some(RangeStreamResponse { range_response }) = chunks.message().await? {
                assert!(merged.header.is_none(), "only the last chunk has a header");
                let chunk = range_response.expect("a chunk has a response");
                merged.kvs.extend(chunk.kvs);
                merged = RangeResponse { kvs: merged.kvs, ..chunk };
            }
            anonymize(&mut merged.header);
            Ok::<_, Status>(merged)
        };
        match (merged.await, expected) {
            (Ok(merged), Ok(expected)) if merged == *expected => {}
            (Err(status), _) if may_refuse && status.code() == Code::Unimplemented => {}
            (Err(status), Err(expected))
                if (status.code(), status.message()) == (expected.code(), expected.message()) => {}
            (merged, expected) => panic!("RangeStream: {merged:?}\n\nRange: {expected:?}"),
        }
    }

    async fn compact(&mut self, revision: i64, physical: bool) -> Result<CompactionResponse, Status> {
        let request = CompactionRequest { revision, physical };
        let response = call!(self, "/etcdserverpb.KV/Compact", request => CompactionResponse)?;
        self.revisions.compacted = revision;
        self.compactions.insert(revision);
        Ok(response)
    }

    async fn grant(&mut self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        let request = LeaseGrantRequest { id, ttl };
        let mut response = call!(self, "/etcdserverpb.Lease/LeaseGrant", request => LeaseGrantResponse)?;
        if id == 0 || ttl < SAFE_TTL {
            let revoked = self.revoke(response.id).await;
            assert!(revoked.is_ok() || ttl < SAFE_TTL, "{revoked:?}");
        }
        if id == 0 && response.id > 0 {
            response.id = 1;
        }
        Ok(response)
    }

    async fn revoke(&mut self, id: i64) -> Result<LeaseRevokeResponse, Status> {
        call!(self, "/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id } => LeaseRevokeResponse)
    }

    async fn leases(&mut self) -> Result<LeaseLeasesResponse, Status> {
        let path = "/etcdserverpb.Lease/LeaseLeases";
        let mut response = call!(self, path, LeaseLeasesRequest {} => LeaseLeasesResponse)?;
        // etcd orders them by their remaining TTL.
        response.leases.sort_by_key(|lease| lease.id);
        Ok(response)
    }

    /// Sends a request after all events have arrived, and returns what the stream has received.
    async fn watch_request(&mut self, request: Option<RequestUnion>) -> Result<String, Status> {
        self.watches.settle(self.revisions).await?;
        self.watches.request(request).await?;
        Ok(self.received())
    }

    fn received(&mut self) -> String {
        let received = self.watches.take();
        self.events += received.events.values().map(Vec::len).sum::<usize>();
        text(received)
    }

    /// The keys of a lock or an election.
    async fn holders(&mut self, name: &str) -> Result<Vec<KeyValue>, Status> {
        let key = format!("{name}/").into();
        let range_end = format!("{name}0").into();
        Ok(self.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs)
    }

    async fn leader_key(&mut self, claim: Claim) -> Result<Option<LeaderKey>, Status> {
        let (Claim::Current(candidate) | Claim::Stale(candidate)) = claim else { return Ok(None) };
        let key = candidate.key();
        let holders = self.holders(candidate.name).await?;
        let holder = holders.iter().find(|holder| holder.key == key && matches!(claim, Claim::Current(_)));
        let rev = holder.map_or(1, |holder| holder.create_revision);
        Ok(Some(LeaderKey { name: candidate.name.into(), key, rev, lease: candidate.lease }))
    }
}
