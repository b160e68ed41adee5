//! The only way to repeat a request. A test names the fault that it has injected, which must explain the error.

use dkv::raft::Refusal;
use dkv::replica::Failure;
use tonic::Status;

use super::{eventually, eventually_async};

// Each list has parts of the messages that members, `dkv` and `etcdctl` give for one symptom.
const NO_LEADER: &[&str] = &[
    "no leader",
    "leader changed",
    "cannot find a leader",
    "etcdserver: not leader",
    "no shard map yet",
    "no group serves",
];
const TIMED_OUT: &[&str] = &["timed out", "did not answer within", "context deadline exceeded"];
const DISCONNECTED: &[&str] = &[
    "no member answers at",
    "server stopped",
    "connection refused",
    "connection reset",
    "connection closed",
    "broken pipe",
    "error reading from server",
    // `dkv` adds this hint to every error of a connection that broke during a request.
    "if this persists, use a member's client port",
];
const BEHIND: &[&str] = &["is catching up", "which is in sync with leader", "not enough started members"];
const OVERLOADED: &[&str] = &["too many requests"];
const NO_SPACE: &[&str] = &["database space exceeded", "no space left"];

/// A fault that a test has injected.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// Another member than the one that gets the request was killed or stopped.
    Kill,
    /// Any member is stopping or starting, even the one that gets the request.
    Restart,
    /// A member got `SIGSTOP`.
    Pause,
    /// Links are cut, or lose packets.
    Partition,
    /// The leadership is being transferred.
    Transfer,
    /// Members or replicas are being added, promoted or removed.
    MembershipChange,
    /// A disk hangs or is slow.
    StalledDisk,
    /// The store is being defragmented.
    Defragment,
    /// A disk is full, or was full a moment ago.
    FullDisk,
    /// Other clients exhaust the member's limits.
    Flood,
}

impl Fault {
    fn symptoms(self) -> &'static [&'static [&'static str]] {
        match self {
            Fault::Kill | Fault::Transfer => &[NO_LEADER, TIMED_OUT],
            Fault::Restart => &[NO_LEADER, TIMED_OUT, BEHIND, DISCONNECTED],
            Fault::Pause | Fault::Partition | Fault::MembershipChange => &[NO_LEADER, TIMED_OUT, BEHIND],
            Fault::StalledDisk => &[NO_LEADER, TIMED_OUT, OVERLOADED],
            Fault::Defragment => &[TIMED_OUT, OVERLOADED],
            Fault::FullDisk => &[NO_LEADER, TIMED_OUT, NO_SPACE],
            Fault::Flood => &[TIMED_OUT, OVERLOADED, DISCONNECTED],
        }
    }

    /// Fails the test on an error that this fault does not explain. A load uses this, because it repeats no request.
    #[track_caller]
    pub(crate) fn tolerate<T>(self, outcome: Result<T, impl RequestError>) -> Result<T, String> {
        let error = match outcome {
            Ok(value) => return Ok(value),
            Err(error) => error.describe(),
        };
        let text = error.to_lowercase();
        let is_explained = self.symptoms().concat().iter().any(|part| text.contains(part));
        assert!(is_explained, "the fault {self:?} does not explain this error: {error}");
        Err(error)
    }
}

/// The error of a request.
pub(crate) trait RequestError {
    /// The error as a client sees it.
    fn describe(self) -> String;
}

impl RequestError for String {
    fn describe(self) -> String {
        self
    }
}

impl RequestError for Status {
    fn describe(self) -> String {
        self.to_string()
    }
}

impl RequestError for Failure {
    fn describe(self) -> String {
        let message = match self {
            Failure::Refused(Refusal::Busy) => "too many requests",
            Failure::Refused(Refusal::NoRoom) => "database space exceeded",
            Failure::Refused(
                Refusal::NotLeader { .. } | Refusal::TermChanged { .. } | Refusal::Transferring,
            )
            | Failure::Lost => "leader changed",
            Failure::Refused(_) => "the request is refused",
            Failure::Unknown => "request timed out",
        };
        format!("{message}: {self:?}")
    }
}

/// Repeats a request while `fault` explains its error, for at most [`TIMEOUT`](super::TIMEOUT). Any other error fails
/// the test at once.
///
/// A write that has timed out may have taken effect, so the request must be safe to repeat.
#[track_caller]
pub(crate) fn despite<T, E: RequestError>(fault: Fault, mut request: impl FnMut() -> Result<T, E>) -> T {
    eventually(&format!("a request after the fault {fault:?}"), || fault.tolerate(request()))
}

/// Like [`despite`], for an asynchronous request.
pub(crate) async fn despite_async<T, E: RequestError>(
    fault: Fault,
    mut request: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let goal = format!("a request after the fault {fault:?}");
    eventually_async(&goal, async || fault.tolerate(request().await)).await
}
