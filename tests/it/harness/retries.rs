//! The kit sends a request once, and repeats it only after an error that an injected fault explains.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::kit::connection::Connection;
use crate::kit::{Dkv, Fault, Member, despite, despite_async, parse};

const NO_LEADER: &str = "etcdserver: no leader";

/// The message with which `test` fails.
fn failure<T>(test: impl FnOnce() -> T) -> String {
    let panic = catch_unwind(AssertUnwindSafe(test)).err().expect("the test fails");
    *panic.downcast().expect("the message is formatted")
}

#[tokio::main(flavor = "current_thread")]
async fn put_over_grpc(member: &Member) {
    Connection::to(member).await.put("key", "value").await;
}

#[test]
fn a_put_that_fails_once_fails_the_test_with_its_error() {
    let dkv = Dkv::new("put-once");
    let member = Member::in_memory("");
    // The member counts the requests that this limit refuses.
    member.request(&["limit", "set", "default", "--writes", "0"]);
    let messages = [
        failure(|| member.put("key", "value")),
        failure(|| member.put_large("key")),
        failure(|| dkv.request(&member, "put key value")),
        failure(|| put_over_grpc(&member)),
    ];
    assert!(messages.iter().all(|message| message.contains("too many requests")), "{messages:?}");
    let limits = parse(&member.request(&["limit", "list", "--json"]));
    assert_eq!(limits["limits"][0]["exceeded"], messages.len());
}

#[tokio::test]
async fn an_error_that_the_fault_explains_is_repeated() {
    let mut outcomes = [Err(NO_LEADER.to_owned()), Ok(7)].into_iter().cycle();
    let mut request = || outcomes.next().expect("the cycle has no end");
    assert_eq!(despite(Fault::Kill, &mut request), 7);
    assert_eq!(despite_async(Fault::Kill, async || request()).await, 7);
}

#[test]
fn any_other_error_fails_the_test_at_once() {
    for error in ["etcdserver: mvcc: database space exceeded", "no member answers at 127.0.0.1:1", ""] {
        let mut outcomes = [Err(NO_LEADER.to_owned()), Err(error.to_owned()), Ok(())].into_iter();
        let message = failure(|| despite(Fault::Kill, || outcomes.next().expect("an outcome is left")));
        assert_eq!(message, format!("the fault Kill does not explain this error: {error}"));
        assert_eq!(outcomes.len(), 1);
    }
}
