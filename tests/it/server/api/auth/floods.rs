//! No client keeps root from logging in. All clients have one address, as behind a proxy, unless a test says otherwise.

use dkv::api::proto::{AuthenticateRequest, AuthenticateResponse};
use serde_json::json;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::kit::gateway::{PASSWORD, call, enable};
use crate::kit::grpc::{assert_refused, unary};
use crate::kit::{Member, eventually_async};

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// More logins than a member hashes while a few others are answered.
const FLOOD: usize = 1000;

async fn log_in(channel: Channel, name: String, password: String) -> Result<AuthenticateResponse, Status> {
    unary(&channel, AUTHENTICATE, AuthenticateRequest { name, password }).await
}

async fn log_in_root(channel: &Channel, password: &str) -> Result<AuthenticateResponse, Status> {
    log_in(channel.clone(), "root".to_owned(), password.to_owned()).await
}

#[tokio::test]
#[ignore = "gate"]
async fn root_passes_a_flood_of_logins() {
    let member = Member::in_memory("");
    enable(&member);
    let started = || member.metric_sum(&["grpc_server_started_total", "\"Authenticate\""]).unwrap_or(0);
    for name in ["app", "unknown", "root"] {
        let mut channels = Vec::new();
        for _ in 0..if name == "root" { 1 } else { 20 } {
            channels.push(member.connect().await);
        }
        let before = started();
        let mut flood = JoinSet::new();
        for (at, channel) in (0..FLOOD).zip(channels.iter().cycle()) {
            let name = if name == "unknown" { format!("unknown-{at}") } else { name.to_owned() };
            flood.spawn(log_in(channel.clone(), name, PASSWORD.to_owned()));
        }
        eventually_async("the flood", async || started() >= before + FLOOD as u64).await;

        log_in_root(&member.connect().await, PASSWORD).await.expect("root logs in");
        while flood.try_join_next().is_some() {}
        assert!(!flood.is_empty(), "root has waited for all logins of {name}");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn large_logins_leave_memory_for_root() {
    let member = Member::in_memory("");
    enable(&member);
    let channel = member.connect().await;
    let mut flood = JoinSet::new();
    for at in 0..300 {
        flood.spawn(log_in(channel.clone(), format!("unknown-{at}"), "x".repeat(60_000)));
    }
    loop {
        let outcome = flood.join_next().await.expect("the queue has a bound").expect("no call panics");
        if outcome.is_err_and(|status| status.message() == "too many requests") {
            break;
        }
    }
    log_in_root(&member.connect().await, PASSWORD).await.expect("root logs in");
}

/// Guesses root's password until the member refuses that.
async fn guess(channel: &Channel) {
    for guess in 0..1000 {
        let status = log_in_root(channel, &guess.to_string()).await.expect_err("the password is wrong");
        if status.code() == Code::Unavailable {
            return assert_refused(Err::<(), _>(status), Code::Unavailable, "too many failed logins");
        }
    }
    panic!("guesses have no limit");
}

#[tokio::test]
#[ignore = "gate"]
async fn guesses_do_not_lock_root_out() {
    let member = Member::in_memory("");
    enable(&member);
    let guesser = member.connect().await;
    guess(&guesser).await;
    log_in_root(&member.connect().await, PASSWORD).await.expect("a new connection has one attempt");
    guess(&guesser).await;
    let login = json!({ "name": "root", "password": PASSWORD });
    call(&member, "", "auth/authenticate", &login).expect("the same holds for the gateway");
}

#[tokio::test]
#[ignore = "gate"]
async fn large_guesses_do_not_lock_root_out() {
    let member = Member::in_memory("");
    enable(&member);
    guess(&member.connect().await).await;
    let mut flood = JoinSet::new();
    for at in 0..5 {
        flood.spawn(log_in(member.connect().await, "root".to_owned(), at.to_string().repeat(300_000)));
    }
    flood.join_next().await.expect("there are guesses").expect("no call panics").expect_err("it is wrong");
    log_in_root(&member.connect().await, PASSWORD).await.expect("root logs in");
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn guesses_count_for_their_own_address() {
    let member = Member::in_memory("");
    enable(&member);
    let endpoint = Endpoint::from_shared(format!("http://{}", member.address)).expect("the URL is valid");
    let endpoint = endpoint.local_address(Some([127, 0, 0, 2].into()));
    let guesser = endpoint.connect().await.expect("the member listens");

    let root = member.connect().await;
    // After this typo, the connection has no extra attempt.
    assert_refused(log_in_root(&root, "typo").await, Code::InvalidArgument, "authentication failed");
    guess(&guesser).await;
    log_in_root(&root, PASSWORD).await.expect("root logs in");
}
