//! Words a passing condition so that etcd's Go client tries again.
//!
//! | call | what the client retries |
//! |---|---|
//! | a write | nothing; but any call is sent again after `DeadlineExceeded` or `Canceled` before the client's own deadline |
//! | a read, a lease call | `Unavailable` |
//! | a watch stream | `Unavailable` and `Internal`, except `etcdserver: no leader` |
//! | a keep-alive stream | everything, but `etcdserver: no leader` ends the leases that require a leader |
//! | the login before each stream | `Unavailable` and `Internal`, unless the message is one of etcd's |
//!
//! The client recognizes etcd's errors by their whole message, and then assumes etcd's code. So an error that must be
//! retried loses the prefix `etcdserver:`. Only a client that sent `hasleader` gets `etcdserver: no leader` on a stream.

use tonic::{Code, Status};

use crate::server::api::errors;
use crate::server::proto::method;

/// The row of a method in the table above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retries {
    Write,
    Read,
    Stream,
    Login,
}

impl Retries {
    pub(crate) fn of(path: &str) -> Retries {
        match path {
            method::watch::WATCH | method::lease::LEASE_KEEP_ALIVE => Retries::Stream,
            method::auth::AUTHENTICATE => Retries::Login,
            method::kv::RANGE | method::kv::RANGE_STREAM | method::cluster::MEMBER_LIST => Retries::Read,
            method::auth::USER_GET
            | method::auth::USER_LIST
            | method::auth::ROLE_GET
            | method::auth::ROLE_LIST => Retries::Read,
            _ if path.starts_with(method::lease::PREFIX) || path.starts_with(method::maintenance::PREFIX) => {
                Retries::Read
            }
            _ => Retries::Write,
        }
    }

    /// Turns the error of a passing condition into one that the client retries. Other errors are unchanged.
    pub(crate) fn reword(self, status: Status) -> Status {
        let is = |error: fn() -> Status| status.message() == error().message();
        let would_give_up = match self {
            Retries::Write => false,
            // Each retry of a client that is over its rate would add to the load.
            Retries::Read => is(errors::too_many) && !errors::rules::is_refusal(&status),
            // Another member can take over from a corrupt one.
            Retries::Stream if is(errors::no_leader) || status.code() == Code::DataLoss => true,
            Retries::Login if status.code() == Code::Unavailable => true,
            Retries::Stream | Retries::Login => is(errors::too_many) || is(errors::request_late),
        };
        if would_give_up {
            Status::unavailable(status.message().trim_start_matches("etcdserver: "))
        } else {
            status
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::Refusal;
    use crate::core::replica::Failure;

    #[test]
    fn no_passing_condition_ends_a_watch_or_its_login() {
        let refusals = [Refusal::Busy, Refusal::NotLeader { hint: None }].map(Failure::Refused);
        let failures = refusals.into_iter().chain([Failure::Lost, Failure::Unknown]).map(errors::failed);
        for error in failures.chain([errors::stopped(), errors::starting(), errors::request_late()]) {
            let [watch, login, put] = ["Watch/Watch", "Auth/Authenticate", "KV/Put"]
                .map(|method| Retries::of(&format!("/etcdserverpb.{method}")).reword(error.clone()));
            assert!(
                watch.code() == Code::Unavailable && watch.message() != "etcdserver: no leader",
                "{watch}"
            );
            assert!(login.code() == Code::Unavailable && !login.message().contains("etcdserver"), "{login}");
            assert_eq!((put.code(), put.message()), (error.code(), error.message()));
        }
    }

    #[test]
    fn a_read_is_retried_after_overload_but_not_after_a_limit() {
        let code = |error| Retries::of("/etcdserverpb.KV/Range").reword(error).code();
        assert_eq!(code(errors::too_many()), Code::Unavailable);
        assert_eq!(code(errors::too_many_keys(1)), Code::ResourceExhausted);
    }
}
