//! The commands of the scenario language.

use alloc::string::String;
use alloc::vec::Vec;

use super::expect::Expectation;
use crate::core::kv::Op;
use crate::core::raft::{Bytes, MemberChange, NodeId, Timer};
use crate::sim::cluster::{Options, Worker};

/// The `cluster` command, which creates the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The number of initial members. Member 0 leads.
    pub nodes: u64,
    /// The cluster's settings.
    pub options: Options,
    /// Whether a command that has nothing to act on fails the run.
    pub is_strict: bool,
    /// The command's text.
    pub text: String,
}

/// One command of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A request from a client or an operator.
    Ask(Request, Asking),
    /// `cancel NAME`: cancels a request.
    Cancel(String),
    /// `partition ID…`: partitions these members from the others. They stay connected to each other.
    Partition(Vec<NodeId>),
    /// `cut FROM TO`: cuts a link in one direction.
    Cut(NodeId, NodeId),
    /// `restore FROM TO`: restores a link in one direction.
    Restore(NodeId, NodeId),
    /// `heal`: restores all links and stabilizes the cluster.
    Heal,
    /// `crash ID [keep=N]`: crashes a member. Its N oldest unsynced writes survive.
    Crash(NodeId, usize),
    /// `restart ID`: restarts a member from its disk.
    Restart(NodeId),
    /// `join ID`: starts a member with an empty disk, outside the configuration.
    Join(NodeId),
    /// `retire ID`: permanently deletes a member that is down.
    Retire(NodeId),
    /// `back-up ID`: copies a member's synced state.
    BackUp(NodeId),
    /// `lose-disk ID`: crashes a member and empties its data directory.
    LoseDisk(NodeId),
    /// `roll-back-disk ID`: crashes a member and replaces its data directory by the copy.
    RollBackDisk(NodeId),
    /// `hold-disk ID`: stops syncing a member's writes automatically.
    HoldDisk(NodeId),
    /// `release-disk ID`: undoes `hold-disk`.
    ReleaseDisk(NodeId),
    /// `sync ID [N]`: syncs the N oldest unsynced writes, by default all.
    Sync(NodeId, Option<usize>),
    /// `work ID machine|files`: runs the worker's next job. It needs `late_work=on`.
    Work(NodeId, Worker),
    /// `compact ID`: takes a snapshot and purges the log.
    Compact(NodeId),
    /// `deliver`: delivers messages and syncs disks until the cluster is idle.
    Deliver,
    /// `stabilize`: like `deliver`, and also fires heartbeats.
    Stabilize,
    /// `deliver FROM TO [N] [skip=K]`: delivers messages on one link, without syncing.
    DeliverOn(Messages),
    /// `drop FROM TO [N] [skip=K]`: drops messages on one link.
    Drop(Messages),
    /// `duplicate FROM TO [skip=K]`: appends a copy of a message to its link.
    Duplicate(Messages),
    /// `delay FROM TO`: moves the oldest message behind the others.
    Delay(NodeId, NodeId),
    /// `timeout ID TIMER`: fires a timer, without delivering messages.
    Timeout(NodeId, Timer),
    /// `campaign ID`: fires every `leader-fresh` timer and this member's election timer, then delivers.
    Campaign(NodeId),
    /// `elapse DURATION`: advances time by this many milliseconds.
    Elapse(u64),
    /// `await-leader [timeouts=N]`: advances time until a leader has committed in its term.
    AwaitLeader(u64),
    /// `status [ID…]`: prints the state of these members, by default all.
    Status(Vec<NodeId>),
    /// `log ID`: prints a member's log.
    Log(NodeId),
    /// `store ID`: prints a member's keys and sessions.
    Store(NodeId),
    /// `links`: prints the messages in flight and the cut links.
    Links,
    /// `trace on`, `trace off`: starts or stops printing every step.
    Trace(bool),
    /// `expect …`: asserts a condition.
    Expect(Expectation),
}

/// Consecutive messages on one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Messages {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The number of messages.
    pub count: usize,
    /// The number of older messages to skip. They stay on the link.
    pub skip: usize,
}

/// A request from a client or an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// `propose OP`: the operation, its session, and how many times to propose it.
    Propose(Op, Option<Session>, u64),
    /// `read KEY`: a linearizable read of one key.
    Read(Bytes),
    /// `read-all`: a linearizable read of all keys.
    ReadAll,
    /// `open-session NAME`: opens a client session.
    OpenSession(String),
    /// `close-session NAME`: closes a client session.
    CloseSession(String),
    /// `add-learner`, `promote`, `remove` or `change-members`: a membership change. A new learner is started
    /// with an empty disk.
    Change(Vec<MemberChange>),
    /// `transfer ID`: a leadership transfer.
    Transfer(NodeId),
}

/// The session of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The session's name in the scenario.
    pub name: String,
    /// The request's sequence number in the session.
    pub sequence: u64,
}

/// The options that all requests share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asking {
    /// `at=ID`: the member that receives the request, by default the leader.
    pub at: Option<NodeId>,
    /// `as=NAME`: the name by which later commands refer to the request.
    pub name: Option<String>,
    /// Whether messages are delivered afterwards. It is false for `submit`.
    pub deliver: bool,
}
