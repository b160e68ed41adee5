//! Takes a request to a replica of its group, and decides how that replica answers it.
//!
//! ```text
//! request   group u16  a `shard::Request`  an optional `auth::Caller`
//! reply     whether the replica leads u8  a `shard::Reply`
//! ```
//!
//! A request reaches its group at most once. One without a caller is a member's own, and needs no permission.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::auth::{self, Caller, permits};
use crate::core::codec::{Reader, Wire, from_bytes, to_bytes};
use crate::core::kv::Revision;
use crate::core::machine::{Halt, Tables};
use crate::core::raft::{Bytes, NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::shard::{Command, GroupId, Map, Query, Reply, Request};
use crate::core::state_machine::need_of_query;

/// The request was not passed to the group.
pub const NO_LEADER: Reply = Reply::Failed(Failure::Refused(Refusal::NotLeader { hint: None }));

/// How long a read waits at a replica for a lock to go, before its coordinator counts a conflict.
const LOCK_WAIT: Duration = Duration::from_millis(20);

/// How long a watcher waits at a replica for an event.
const EVENT_WAIT: Duration = Duration::from_secs(1);

/// The condition of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Condition {
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it knows the leader of its group.
    pub knows_leader: bool,
    /// Whether a corruption check has accused it.
    pub is_corrupt: bool,
}

impl Condition {
    /// Whether the replica should get a request. One that is cut off or still catching up would only delay it.
    #[must_use]
    pub fn can_answer(self, request: &Request) -> bool {
        let needs_leader = !matches!(request, Request::StaleRead(Query::Run { .. }));
        self.is_voter && !self.is_corrupt && (self.knows_leader || !needs_leader)
    }

    /// The same for a request that begins at the replica's own member. The map lists no holders of the meta group.
    #[must_use]
    pub fn keeps(self, group: GroupId, request: &Request) -> bool {
        group == GroupId::META || self.can_answer(request)
    }
}

/// The members that hold a data group.
///
/// # Errors
/// The map lacks the group, and this is the reply.
#[expect(clippy::result_large_err, reason = "the caller returns the reply")]
pub fn holders(map: Option<&Map>, group: GroupId) -> Result<Vec<NodeId>, Reply> {
    let map = map.ok_or(NO_LEADER)?;
    match map.groups.get(&group) {
        Some(placement) => Ok(placement.holders().collect()),
        None if map.is_removed(group) => Err(Reply::Removed),
        // The sender may have a newer map than this member.
        None => Err(Reply::NotOwner),
    }
}

/// The way of one request through the other holders of its group.
#[derive(Clone, Debug)]
pub struct Route {
    holders: Vec<NodeId>,
    first: usize,
    tried: usize,
}

impl Route {
    /// `preferred` is the position of the holder to ask first. A member keeps one for each group.
    #[must_use]
    pub fn new(mut holders: Vec<NodeId>, own: NodeId, preferred: usize) -> Route {
        holders.retain(|member| *member != own);
        Route { holders, first: preferred, tried: 0 }
    }

    /// The member to ask next. After the last one, the reply is [`NO_LEADER`].
    pub fn next_holder(&mut self) -> Option<NodeId> {
        if self.tried == self.holders.len() {
            return None;
        }
        self.tried += 1;
        Some(self.holders[self.position()])
    }

    /// Takes what has come back for a request that was sent. Returns the reply, unless the next holder may be asked.
    pub fn take_reply(&self, bytes: Option<&[u8]>, preferred: &mut usize) -> Option<Reply> {
        let decoded = bytes.and_then(<[u8]>::split_first);
        let decoded = decoded.and_then(|(leads, reply)| Some((*leads == 1, from_bytes(reply).ok()?)));
        // The holder may have proposed the request, so it must not be sent again.
        let (leads, reply) = decoded.unwrap_or((false, Reply::Failed(Failure::Unknown)));
        // The preference moves on until it finds the leader.
        *preferred = self.position() + usize::from(!leads);
        (reply != NO_LEADER).then_some(reply)
    }

    /// The position of the holder that was asked last.
    fn position(&self) -> usize {
        (self.first + self.tried - 1) % self.holders.len()
    }
}

/// The bytes of a request for another member.
#[must_use]
pub fn encode_request(group: GroupId, request: &Request, caller: Option<&Caller>) -> Vec<u8> {
    let mut bytes = to_bytes(&group);
    request.encode(&mut bytes);
    caller.cloned().encode(&mut bytes);
    bytes
}

/// Reads another member's request, and returns it with the replica that answers it. Otherwise the reply is
/// [`NO_LEADER`].
pub fn accept_request<T>(
    bytes: &[u8],
    replica_of: impl FnOnce(GroupId) -> Option<(T, Condition)>,
) -> Option<(T, Request, Option<Caller>)> {
    let mut reader = Reader::new(bytes);
    let (replica, condition) = replica_of(GroupId::decode(&mut reader).ok()?)?;
    let request = Request::decode(&mut reader).ok()?;
    // A caller that cannot be read must not count as none, which may do everything.
    let caller = Option::decode(&mut reader).ok()?;
    condition.can_answer(&request).then_some((replica, request, caller))
}

/// The bytes of a reply for another member.
#[must_use]
pub fn encode_reply(leads: bool, reply: &Reply) -> Vec<u8> {
    let mut bytes = vec![u8::from(leads)];
    reply.encode(&mut bytes);
    bytes
}

/// What a replica does with a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Handling<'a> {
    /// Fail at once.
    Refuse(Failure),
    /// Propose a command as this caller.
    Submit(&'a Command, &'a Caller),
    /// Propose an entry as it is.
    Propose(&'a Bytes),
    /// Answer from the view of a linearizable read.
    Read(&'a Query),
    /// Answer from the replica's view as it is.
    ReadStale(&'a Query),
}

impl<'a> Handling<'a> {
    /// `quota` gives the bytes that the replica uses, and those that it may use.
    pub fn of(
        request: &'a Request,
        caller: Option<&'a Caller>,
        quota: impl FnOnce() -> (u64, u64),
    ) -> Handling<'a> {
        if let Request::Propose(page @ Command::Import { .. }) = request {
            let (used_bytes, quota_bytes) = quota();
            if page.overfills(used_bytes, quota_bytes) {
                return Handling::Refuse(Failure::Refused(Refusal::NoRoom));
            }
        }
        match request {
            Request::Propose(command) => Handling::Submit(command, caller.unwrap_or(&Caller::Anonymous)),
            Request::Entry(entry) => Handling::Propose(entry),
            Request::Read(query) => Handling::Read(query),
            Request::StaleRead(query) => Handling::ReadStale(query),
        }
    }
}

/// The reply to a query that this view must not answer. Each view that a query waits for is checked again.
pub fn objection<R: auth::Rules>(
    view: &impl Tables,
    query: &Query,
    caller: Option<&Caller>,
) -> Option<Reply> {
    let check = || {
        caller.map_or(Ok(()), |caller| permits::<R>(view, caller, need_of_query(query)))?;
        // The member of a feed checks its watchers by its own accounts, which must not be older than these events.
        let Query::Events { feed: Some(version), .. } = query else { return Ok(None) };
        Ok((auth::Summary::of(view)?.version > *version).then_some(Reply::Conflict))
    };
    check().unwrap_or_else(|halt| match halt {
        Halt::Refused(refusal) => Some(Reply::Refused(refusal)),
        Halt::Engine(_) => Some(Reply::Failed(Failure::Lost)),
    })
}

/// Whether a later view than that at `revision` may give a better reply. If so, returns for how long after its arrival
/// the query waits for one, and what it then asks.
#[must_use]
pub fn retry(query: &Query, reply: &Reply, revision: Revision) -> Option<(Duration, Query)> {
    match (query, reply) {
        (Query::Run { .. }, Reply::Conflict) => Some((LOCK_WAIT, query.clone())),
        (_, Reply::Events { events, next }) if events.is_empty() && *next > revision => {
            let mut later = query.clone();
            match &mut later {
                Query::Changes { from: Some(from), .. }
                | Query::Events { from: Some(from), feed: Some(_), .. } => *from = *next,
                _ => return None,
            }
            Some((EVENT_WAIT, later))
        }
        _ => None,
    }
}
