//! One side of an import: calls that survive the failure of a member, and reading all keys in pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::batch::Content;
use super::{Error, Progress, Report, Side};
use crate::cli::keyspace::{Pager, RESPONSE_BYTES_MAX};
use crate::cli::shards::unless_unsharded;
use crate::server::client::{
    ClientError, Endpoints, Failover, Part, Parts, call, request_timeout, requiring_leader,
};
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{
    KeyValue, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
    WatchCreateRequest, WatchRequest, WatchResponse, method,
};

pub(super) const CONCURRENT_CALLS: usize = 256;

/// The granted times to live of leases, in seconds, by id.
pub(super) type Ttls = BTreeMap<i64, i64>;

pub(super) struct Cluster<'a> {
    side: Side,
    members: &'a Endpoints,
    failover: Failover<'a>,
    report: Report<'a>,
    id: Option<u64>,
    /// The result of the last call of [`Cluster::revision`].
    latest: i64,
    retries: u64,
}

fn all_keys(revision: i64) -> RangeRequest {
    RangeRequest { key: vec![0], range_end: vec![0], revision, ..RangeRequest::default() }
}

impl<'a> Cluster<'a> {
    /// Fails if no member answers. Later calls wait for the cluster without a limit.
    pub(super) async fn connect(
        side: Side,
        members: &'a Endpoints,
        report: Report<'a>,
    ) -> Result<Cluster<'a>, Error> {
        let failover = Failover::new(members);
        let mut cluster = Cluster { side, members, failover, report, id: None, latest: 0, retries: 0 };
        cluster.revision().await?;
        loop {
            match unless_unsharded(cluster.failover.call(method::shards::LIST, ()).await) {
                Ok(None) => return Ok(cluster),
                Ok(Some(_)) => return Err(Error::Sharded(side)),
                Err(error) => cluster.recover(error).await?,
            }
        }
    }

    /// Another handle, for concurrent calls.
    pub(super) fn fork(&self) -> Cluster<'a> {
        Cluster { failover: self.failover.fork(), ..*self }
    }

    pub(super) fn is_same(&self, other: &Cluster<'_>) -> bool {
        self.id == other.id
    }

    /// The number of calls that have been repeated. One that a rate limit has refused had no effect, and does not count.
    pub(super) fn retries(&self) -> u64 {
        self.retries
    }

    /// Makes a call that is safe to repeat.
    pub(super) async fn call<I, O>(&mut self, method: &'static str, request: I) -> Result<O, Error>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        loop {
            match self.failover.call(method, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// Moves on to the next member, unless a retry cannot help.
    pub(super) async fn recover(&mut self, error: ClientError) -> Result<(), Error> {
        let side = self.side;
        if let ClientError::Rejected(status) = &error {
            match (status.code(), status.message()) {
                (_, "etcdserver: mvcc: required revision has been compacted") => {
                    return Err(Error::Compacted);
                }
                (_, "etcdserver: too many requests") => {}
                (Code::ResourceExhausted | Code::NotFound | Code::DataLoss, _) => {
                    return Err(Error::Client(side, error));
                }
                _ => {}
            }
        }
        self.retries += u64::from(!error.is_over_rate());
        if let Some(error) = self.failover.recover(error).await.map_err(|error| Error::Client(side, error))? {
            (self.report)(Progress::Reconnecting { side, reason: error.to_string() });
        }
        Ok(())
    }

    /// Checks that a response is from the same cluster as all before it. Returns its revision.
    pub(super) fn check_header(&mut self, header: Option<&ResponseHeader>) -> Result<i64, Error> {
        let header = header.filter(|header| *self.id.get_or_insert(header.cluster_id) == header.cluster_id);
        header.map(|header| header.revision).ok_or(Error::Replaced(self.side))
    }

    /// The current revision, by a linearizable read.
    pub(super) async fn revision(&mut self) -> Result<i64, Error> {
        let request = RangeRequest { key: vec![0], count_only: true, ..RangeRequest::default() };
        let response: RangeResponse = self.call(method::kv::RANGE, request).await?;
        let revision = self.check_header(response.header.as_ref())?;
        if revision < self.latest {
            return Err(Error::Replaced(self.side));
        }
        self.latest = revision;
        Ok(revision)
    }

    /// The number of keys at a revision. 0 is the current one.
    pub(super) async fn count(&mut self, revision: i64) -> Result<i64, Error> {
        let response: RangeResponse =
            self.call(method::kv::RANGE, RangeRequest { count_only: true, ..all_keys(revision) }).await?;
        Ok(response.count)
    }

    pub(super) async fn leases(&mut self) -> Result<BTreeSet<i64>, Error> {
        let response: LeaseLeasesResponse =
            self.call(method::lease::LEASE_LEASES, LeaseLeasesRequest {}).await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    /// The content of a key, if it exists.
    pub(super) async fn get(&mut self, key: &[u8]) -> Result<Option<Content>, Error> {
        let mut response: RangeResponse = self
            .call(method::kv::RANGE, RangeRequest { key: key.to_vec(), ..RangeRequest::default() })
            .await?;
        Ok(response.kvs.pop().map(|kv| (kv.value, kv.lease)))
    }

    /// The granted time to live of each of these leases that exists.
    pub(super) async fn granted_ttls(&mut self, ids: &[i64]) -> Result<Ttls, Error> {
        let request = |id| LeaseTimeToLiveRequest { id, keys: false };
        let found: Vec<LeaseTimeToLiveResponse> =
            self.call_each(method::lease::LEASE_TIME_TO_LIVE, ids, request).await?;
        Ok(found.iter().map(|lease| (lease.id, lease.granted_ttl)).filter(|(_, ttl)| *ttl > 0).collect())
    }

    /// The same, and renews them.
    pub(super) async fn renew(&mut self, ids: &[i64]) -> Result<Ttls, Error> {
        let found: Vec<LeaseKeepAliveResponse> =
            self.call_each(method::lease::LEASE_KEEP_ALIVE, ids, |id| LeaseKeepAliveRequest { id }).await?;
        Ok(found.iter().map(|lease| (lease.id, lease.ttl)).filter(|(_, ttl)| *ttl > 0).collect())
    }

    /// Makes a call for each lease, many at a time. The responses come in any order.
    async fn call_each<I: Message + Clone + 'static, O: Message + Default + 'static>(
        &mut self,
        method: &'static str,
        ids: &[i64],
        request: fn(i64) -> I,
    ) -> Result<Vec<O>, Error> {
        let mut responses = Vec::new();
        for ids in ids.chunks(CONCURRENT_CALLS) {
            responses.extend(loop {
                match self.attempt_all(method, ids.iter().copied().map(request)).await {
                    Ok(responses) => break responses,
                    // A low rate would never admit all calls at once.
                    Err(error) if error.is_over_rate() => {
                        let mut responses = Vec::new();
                        for id in ids {
                            responses.push(self.call(method, request(*id)).await?);
                        }
                        break responses;
                    }
                    Err(error) => self.recover(error).await?,
                }
            });
        }
        Ok(responses)
    }

    async fn attempt_all<I: Message + Clone + 'static, O: Message + Default + 'static>(
        &mut self,
        method: &'static str,
        requests: impl Iterator<Item = I>,
    ) -> Result<Vec<O>, ClientError> {
        let channel = self.failover.channel().await?;
        let calls = JoinSet::from_iter(requests.map(|request| call(channel.clone(), method, request)));
        let answers =
            timeout(request_timeout(), calls.join_all()).await.map_err(|_| self.failover.timed_out())?;
        let responses =
            answers.into_iter().collect::<Result<_, _>>().map_err(|status| self.members.failed(status))?;
        self.failover.succeeded();
        Ok(responses)
    }

    /// Watches all keys.
    pub(super) async fn watch(&mut self, start_revision: i64) -> Result<Parts, Error> {
        loop {
            // A source that was restored meanwhile would serve the watch, but with other events.
            self.revision().await?;
            match self.open_watch(start_revision).await {
                Ok(responses) => return Ok(responses),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    async fn open_watch(&mut self, start_revision: i64) -> Result<Parts, ClientError> {
        let create =
            WatchCreateRequest { key: vec![0], range_end: vec![0], start_revision, ..Default::default() };
        let request =
            requiring_leader(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        // One revision may be larger than the memory. etcd would take quadratic time to divide it into fragments.
        let call = Parts::call(self.failover.channel().await?, method::watch::WATCH, request);
        let opened = timeout(request_timeout(), call).await.map_err(|_| self.failover.timed_out())?;
        opened.map_err(|status| self.members.failed(status))
    }

    /// Checks what a watch has received. Returns `None` if the watch must be opened again.
    pub(super) async fn accept(
        &mut self,
        received: Result<Option<Part<WatchResponse>>, Status>,
    ) -> Result<Option<Part<WatchResponse>>, Error> {
        match received
            .and_then(|part| part.ok_or_else(|| Status::unavailable("the member has ended the watch")))
        {
            Ok(part) if part.message.compact_revision > 0 => Err(Error::Compacted),
            Ok(part) if part.message.canceled => Err(Error::WatchCancelled(part.message.cancel_reason)),
            Ok(part) if part.is_first => self.check_header(part.message.header.as_ref()).map(|_| Some(part)),
            Ok(part) => Ok(Some(part)),
            Err(status) => self.recover(self.members.failed(status)).await.map(|()| None),
        }
    }
}

/// A cursor over all keys of a cluster.
pub(super) struct Scan {
    pager: Pager,
    page: VecDeque<KeyValue>,
}

impl Scan {
    /// Revision 0 reads each page at the current revision.
    pub(super) fn at(revision: i64) -> Scan {
        Scan { pager: Pager::new(all_keys(revision)), page: VecDeque::new() }
    }

    /// The next key.
    pub(super) async fn peek(&mut self, cluster: &mut Cluster<'_>) -> Result<Option<&[u8]>, Error> {
        while self.page.is_empty()
            && let Some(request) = self.pager.request()
        {
            // Large values may follow small ones. A single key is copied whatever its size.
            let bytes_max = if request.limit > 1 { RESPONSE_BYTES_MAX } else { usize::MAX };
            let request = Request::new(request);
            match cluster
                .failover
                .call_limited::<_, RangeResponse>(method::kv::RANGE, request, bytes_max)
                .await
            {
                Ok(page) => {
                    cluster.check_header(page.header.as_ref())?;
                    self.pager.advance(&page);
                    self.page = page.kvs.into();
                }
                // The page may have been too large, for a limit or for the timeout.
                Err(error) if self.pager.shrink(&error) => {}
                Err(error) => cluster.recover(error).await?,
            }
        }
        Ok(self.page.front().map(|kv| &kv.key[..]))
    }

    /// Moves past `key` if it is the next key, and returns its content.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Content> {
        self.page.pop_front_if(|kv| kv.key == key).map(|kv| (kv.value, kv.lease))
    }
}
