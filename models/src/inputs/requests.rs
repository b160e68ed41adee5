//! Request ids. An id encodes what was requested, so no state has to store that.
//!
//! Every request of a run has its own id, across crashes too. Members see a [local id](known_to), as if each
//! numbered its own clients' requests. Left out: ids that grow over time, which replicas need only to forget
//! old requests after thousands of new ones.

pub use dkv::cluster::{known_as, known_to};
use dkv::raft::{NodeId, RequestId};

/// The distance between the ids of two attempts. Proposal numbers and member ids must be smaller.
const ATTEMPT: u64 = 0x10;
const READ: u64 = 0x1000;
const CHANGE: u64 = 0x2000;
const TRANSFER: u64 = 0x3000;

/// The id of an attempt at a proposal. Proposals count from 1, and attempts from 0.
#[must_use]
pub fn proposal(number: u8, attempt: u8) -> RequestId {
    assert!(u64::from(number) < ATTEMPT && number > 0, "proposals are few and counted from 1");
    RequestId(u64::from(attempt) * ATTEMPT + u64::from(number))
}

/// The number of the proposal, if the request is an attempt at one.
#[must_use]
pub fn proposal_of(request: RequestId) -> Option<usize> {
    (request.0 < READ).then(|| usize::try_from(request.0 % ATTEMPT).expect("a small number"))
}

/// The id of a read. Reads count from 0.
#[must_use]
pub fn read(number: u8) -> RequestId {
    RequestId(READ + u64::from(number))
}

/// The number of the read, if the request is one.
#[must_use]
pub fn read_of(request: RequestId) -> Option<usize> {
    (READ..CHANGE).contains(&request.0).then(|| usize::try_from(request.0 - READ).expect("a small number"))
}

/// The id of a membership change. Changes count from 0.
#[must_use]
pub fn change(number: u8) -> RequestId {
    RequestId(CHANGE + u64::from(number))
}

/// The number of the membership change, if the request is one.
#[must_use]
pub fn change_of(request: RequestId) -> Option<usize> {
    (CHANGE..TRANSFER)
        .contains(&request.0)
        .then(|| usize::try_from(request.0 - CHANGE).expect("a small number"))
}

/// The id of a leadership transfer to the member `to`. Transfers count from 0.
#[must_use]
pub fn transfer(number: u8, to: NodeId) -> RequestId {
    assert!(to.0 < ATTEMPT, "members are few");
    RequestId(TRANSFER + u64::from(number) * ATTEMPT + to.0)
}

/// The transfer target, if the request is a leadership transfer.
#[must_use]
pub fn transferee_of(request: RequestId) -> Option<NodeId> {
    (request.0 >= TRANSFER).then_some(NodeId(request.0 % ATTEMPT))
}
