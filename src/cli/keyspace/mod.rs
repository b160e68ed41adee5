//! Reads a range of keys and its history in bounded memory, through etcd's API. Calls survive the failure of a member.

mod changes;
mod pager;

use std::time::Duration;

use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Request};

pub(crate) use self::changes::{Change, Cursor};
pub(crate) use self::pager::Pager;
use super::shards::{pinned, unless_unsharded};
use crate::server::client::{ClientError, Endpoints, Failover};
use crate::server::proto::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, method};

/// How long a call is repeated.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// A longer response fails before it is received. One key is shorter.
pub(crate) const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// A range of keys in a running cluster.
pub(crate) struct Keyspace<'a> {
    members: &'a Endpoints,
    failover: Failover<'a>,
    key: Vec<u8>,
    range_end: Vec<u8>,
    /// The one data group to which the calls are limited.
    pub(crate) group: Option<u32>,
}

impl<'a> Keyspace<'a> {
    pub(crate) fn new(
        members: &'a Endpoints,
        key: Vec<u8>,
        range_end: Vec<u8>,
        group: Option<u32>,
    ) -> Keyspace<'a> {
        // A data group refuses a single key of another group, but no range.
        let range_end = if range_end.is_empty() { [&key[..], &[0]].concat() } else { range_end };
        Keyspace { members, failover: Failover::new(members), key, range_end, group }
    }

    /// Another handle, for concurrent calls.
    pub(crate) fn fork(&self) -> Keyspace<'a> {
        Keyspace {
            failover: self.failover.fork(),
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            ..*self
        }
    }

    /// A request for all its keys.
    pub(crate) fn range(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), range_end: self.range_end.clone(), ..RangeRequest::default() }
    }

    /// The data groups that the calls cover. An unsharded cluster has the one group `None`.
    pub(crate) async fn groups(&mut self) -> Result<Vec<Option<u32>>, ClientError> {
        let answer = self.call(method::shards::LIST, &()).await;
        if self.group.is_some() {
            // The error says that the cluster is not sharded.
            return answer.map(|_| vec![self.group]);
        }
        let Some(report) = unless_unsharded(answer)? else { return Ok(vec![None]) };
        Ok(report.groups.iter().map(|group| Some(group.group)).collect())
    }

    /// The header of a linearizable read at a revision. 0 is the current one.
    pub(crate) async fn header(&mut self, revision: i64) -> Result<ResponseHeader, ClientError> {
        let mut request = RangeRequest { revision, count_only: true, ..self.range() };
        // One key is cheaper to count. But in a data group, each slot has history only since it arrived.
        if self.group.is_none() {
            request.range_end.clear();
        }
        let response: RangeResponse = self.call(method::kv::RANGE, &request).await?;
        Ok(response.header.unwrap_or_default())
    }

    /// The next page, unless all have been read.
    pub(crate) async fn page(&mut self, pager: &mut Pager) -> Result<Option<Vec<KeyValue>>, ClientError> {
        let began = Instant::now();
        while let Some(request) = pager.request() {
            match self.attempt::<_, RangeResponse>(method::kv::RANGE, request).await {
                Ok(page) => {
                    pager.advance(&page);
                    return Ok(Some(page.kvs));
                }
                Err(error) if pager.shrink(&error) => {}
                Err(error) => self.recover(error, began).await?,
            }
        }
        Ok(None)
    }

    /// Makes a call that is safe to repeat.
    pub(crate) async fn call<I, O>(&mut self, method: &'static str, request: &I) -> Result<O, ClientError>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        let began = Instant::now();
        loop {
            match self.attempt(method, request.clone()).await {
                Err(error) => self.recover(error, began).await?,
                answer => return answer,
            }
        }
    }

    async fn attempt<I, O>(&mut self, method: &'static str, request: I) -> Result<O, ClientError>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        self.failover
            .call_limited(method, pinned(Request::new(request), self.group), RESPONSE_BYTES_MAX)
            .await
    }

    /// Moves on to the next member, unless a retry cannot help or the time for it is over.
    async fn recover(&mut self, error: ClientError, began: Instant) -> Result<(), ClientError> {
        let is_final =
            matches!(error.code(), Some(Code::ResourceExhausted | Code::NotFound | Code::DataLoss));
        if (is_final && !error.says("too many requests")) || began.elapsed() > RETRY_TIME {
            return Err(error);
        }
        self.failover.recover(error).await.map(drop)
    }
}
