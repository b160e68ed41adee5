//! Moves a long-running command from member to member. Its calls must be safe to repeat.

use std::time::Duration;

use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::{CONNECT_TIMEOUT, ClientError, Connection, Endpoints, Unreachable, call, request_timeout};
use crate::server::proto::metadata;

/// How long a connection may be silent before it is tested with a ping. etcd refuses pings more often than every
/// five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after each endpoint has failed once.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The end of every error of a member without a leader.
pub(crate) const NO_LEADER: &str = " no leader";

/// The member that a command uses. It stays the same until it fails.
pub(crate) struct Failover<'a> {
    members: &'a Endpoints,
    /// The position of the current endpoint.
    current: usize,
    channel: Option<Connection>,
    /// The failures since the last success.
    failures: usize,
    /// Why each endpoint was unreachable. `None` once any has served the command.
    unreachable: Option<Vec<(String, Unreachable)>>,
    /// Until when the first success may wait for an election.
    deadline: Instant,
    /// Whether a rate limit has refused any call so far.
    was_limited: bool,
}

impl<'a> Failover<'a> {
    pub(crate) fn new(members: &'a Endpoints) -> Failover<'a> {
        let unreachable = Some(Vec::new());
        let deadline = Instant::now() + request_timeout();
        Failover {
            members,
            current: 0,
            channel: None,
            failures: 0,
            unreachable,
            deadline,
            was_limited: false,
        }
    }

    /// Another one that starts at the same member and shares its connection. A member must have served this one.
    pub(crate) fn fork(&self) -> Failover<'a> {
        Failover { channel: self.channel.clone(), failures: 0, unreachable: None, ..*self }
    }

    /// Makes one unary call to the current member.
    pub(crate) async fn call<I, O>(&mut self, method: &'static str, request: I) -> Result<O, ClientError>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        self.call_limited(method, Request::new(request), usize::MAX).await
    }

    /// As [`Failover::call`]. A longer response fails before it is received.
    pub(crate) async fn call_limited<I, O>(
        &mut self,
        method: &'static str,
        request: Request<I>,
        response_bytes_max: usize,
    ) -> Result<O, ClientError>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        let connection = self.channel().await?.with_response_limit(response_bytes_max);
        let answer = timeout(request_timeout(), call::<I, O>(connection, method, request)).await;
        let response = answer.map_err(|_| self.timed_out())?.map_err(|status| self.members.failed(status))?;
        self.succeeded();
        Ok(response)
    }

    /// Uses the next member from now on.
    pub(crate) fn rotate(&mut self) {
        self.current = (self.current + 1) % self.members.endpoints.len();
        self.channel = None;
    }

    /// The address of the current member.
    pub(crate) fn address(&self) -> &'a str {
        &self.members.endpoints[self.current]
    }

    /// The connection to the current member.
    pub(crate) async fn channel(&mut self) -> Result<Connection, ClientError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let endpoint = self.members.endpoint(self.address())?;
        let endpoint = endpoint
            .with(|http2| http2.http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT));
        let connected = timeout(CONNECT_TIMEOUT.min(request_timeout()), endpoint.connect())
            .await
            .map_err(|_| self.timed_out())?;
        let channel = connected.map_err(|error| self.unreachable(error.into()))?;
        Ok(self.channel.insert(self.members.login.over(self.address(), channel)).clone())
    }

    /// The error for a call that the current member has not answered in time.
    pub(crate) fn timed_out(&self) -> ClientError {
        self.unreachable(Unreachable::Timeout)
    }

    fn unreachable(&self, reason: Unreachable) -> ClientError {
        ClientError::Unreachable(vec![(self.address().to_owned(), reason)])
    }

    /// Records that the current member serves the command.
    pub(crate) fn succeeded(&mut self) {
        self.failures = 0;
        self.unreachable = None;
    }

    /// Moves on to the next member, or waits for a rate limit.
    /// Returns the error if it begins an outage, for a message to the user.
    ///
    /// # Errors
    /// Every member would give the same error, or all have failed before the first success.
    pub(crate) async fn recover(
        &mut self,
        mut error: ClientError,
    ) -> Result<Option<ClientError>, ClientError> {
        if error.is_permanent() {
            return Err(error);
        }
        // The member is healthy. A command that has been served before keeps trying, as it does during an outage.
        if error.is_over_rate() && (self.unreachable.is_none() || Instant::now() < self.deadline) {
            sleep(ROUND_PAUSE).await;
            let is_first = !std::mem::replace(&mut self.was_limited, true);
            return Ok(is_first.then_some(error));
        }
        let count = self.members.endpoints.len();
        // The member may have ended a watch because its token was revoked.
        self.channel.iter().for_each(Connection::forget_token);
        self.rotate();
        self.failures += 1;
        let Some(earlier) = &mut self.unreachable else {
            // The command has been served, so this is an outage.
            if let ClientError::Transport { may_be_wrong_port, .. } = &mut error {
                *may_be_wrong_port = false;
            }
            if self.failures.is_multiple_of(count) {
                sleep(ROUND_PAUSE).await;
            }
            return Ok((self.failures == 1).then_some(error));
        };
        let lacks_leader =
            matches!(&error, ClientError::Rejected(status) if status.message().ends_with(NO_LEADER));
        if lacks_leader && Instant::now() < self.deadline {
            self.failures = 0;
            earlier.clear();
            sleep(ROUND_PAUSE).await;
            return Ok(None);
        }
        if let ClientError::Unreachable(latest) = &mut error {
            earlier.append(latest);
            if self.failures == count {
                std::mem::swap(earlier, latest);
            }
        }
        if self.failures == count { Err(error) } else { Ok(None) }
    }
}

/// A request that a member refuses or ends when it has no leader, and so may be cut off from the others.
pub(crate) fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(metadata::REQUIRE_LEADER, MetadataValue::from_static("true"));
    request
}
