//! Hashes and checks passwords on a few blocking threads, and limits failed attempts.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

use super::turns::{Turn, Turns};
use crate::core::auth::Secret;
use crate::core::requests::logins::{Attempt, Client, Failures};
use crate::server::api::errors;
use crate::server::api::errors::auth::{too_many_attempts, wrong_password};
use crate::server::api::grpc::Remote;
use crate::server::api::member::lines::Lines;

/// The pause between the logins of root that pass although their source guesses too fast.
const EXTRA_ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// A larger login gets no such attempt. One could otherwise fill their line.
const EXTRA_ATTEMPT_BYTES_MAX: u64 = 1024;

/// The attempt that each connection has for root. It is given back unless a password is checked.
struct ExtraAttempt<'a>(&'a Remote);

impl ExtraAttempt<'_> {
    fn of(remote: &Remote) -> Option<ExtraAttempt<'_>> {
        let is_taken = remote.has_tried_root.swap(true, Ordering::Relaxed);
        if is_taken { None } else { Some(ExtraAttempt(remote)) }
    }

    fn spend(self) {
        std::mem::forget(self);
    }
}

impl Drop for ExtraAttempt<'_> {
    fn drop(&mut self) {
        self.0.has_tried_root.store(false, Ordering::Relaxed);
    }
}

/// The request that has a password.
#[derive(Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) remote: &'a Remote,
    pub(super) request_bytes: u64,
}

/// What a password is checked against.
#[derive(Clone, Default)]
pub(super) struct Account {
    pub(super) password: Option<Secret>,
    /// Whether the user has the role `root`.
    pub(super) is_root: bool,
}

pub(in crate::server::api) struct Passwords {
    turns: Turns,
    extra_attempts: Lines,
    digests: RandomState,
    start: Instant,
    /// By a 16-bit digest of the user name and the source. Unknown names count too, so that the limit does not reveal which
    /// users exist.
    failures: Arc<Mutex<HashMap<u16, Failures>>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords {
            turns: Turns::default(),
            extra_attempts: Lines::default(),
            digests: RandomState::new(),
            start: Instant::now(),
            failures: Arc::default(),
        }
    }
}

pub(super) fn random_bytes<const N: usize>() -> Result<[u8; N], Status> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Status::internal(format!("no random numbers: {error}")))?;
    Ok(bytes)
}

fn hash(password: &str) -> Result<Secret, Status> {
    let salt = random_bytes::<16>()?;
    let hash = Argon2::default()
        .hash_password_with_salt(password.as_bytes(), &salt)
        .map_err(|error| Status::internal(format!("cannot hash the password: {error}")))?;
    Ok(hash.to_string().as_bytes().into())
}

fn matches(password: &str, stored: Option<&Secret>) -> bool {
    let Some(stored) = stored.and_then(|stored| str::from_utf8(&stored.bytes).ok()) else {
        // A quick answer would reveal that the user does not exist, so this takes as long as a wrong password.
        drop(std::hint::black_box(hash(password)));
        return false;
    };
    // A user that came from etcd keeps its bcrypt hash.
    if stored.starts_with("$2") {
        return bcrypt::verify(password, stored).unwrap_or(false);
    }
    Argon2::default().verify_password(password.as_bytes(), stored).is_ok()
}

/// The network of an address. One host can choose any IPv6 address with its first 64 bits.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// Does the work of a turn on another thread. The turn lasts until then, even if its call is cancelled.
async fn run<T: Send + 'static>(
    turn: Turn,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let working = spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    working.await.map_err(|_| errors::stopped())?
}

impl Passwords {
    fn client(&self, remote: &Remote, user: Option<&str>, is_root: bool) -> Client {
        let network = remote.address.map(|address| network(address.ip()));
        Client {
            is_root,
            source: self.digests.hash_one((network, &remote.certificate)),
            user: self.digests.hash_one(user),
            // Each call keeps its connection's value alive, so no other connection has that address meanwhile.
            connection: std::ptr::from_ref(remote).addr() as u64,
        }
    }

    /// Hashes a new password. While authentication is on, only root's calls get here.
    pub(super) async fn hash(&self, asker: Asker<'_>, password: String) -> Result<Secret, Status> {
        let turn = self.turns.take(self.client(asker.remote, None, true), asker.request_bytes).await?;
        run(turn, move || hash(&password)).await
    }

    /// Checks a password against the user's hash. A cancelled call counts as an attempt too.
    pub(super) async fn check(
        &self,
        asker: Asker<'_>,
        user: &str,
        password: String,
        account: Account,
    ) -> Result<(), Status> {
        let client = self.client(asker.remote, Some(user), account.is_root);
        let slot = self.digests.hash_one((client.user, client.source)) as u16;
        // A wrong password may be right after the next change, so the digest includes the stored hash.
        let guess = self.digests.hash_one((user, &password, &account.password));
        let may_try_again = account.is_root && asker.request_bytes <= EXTRA_ATTEMPT_BYTES_MAX;
        let extra_attempt = if may_try_again { ExtraAttempt::of(asker.remote) } else { None };

        let mut turn = self.turns.take(client, asker.request_bytes).await?;
        let attempt = {
            let mut failures = self.failures.lock().expect("no holder panics");
            failures.entry(slot).or_default().attempt(guess, self.start.elapsed())
        };
        match attempt {
            Attempt::Counted => {}
            Attempt::Repeated => return Err(wrong_password()),
            // Behind a proxy, root has the source of the client that guesses. So each connection keeps one attempt.
            Attempt::TooSoon if extra_attempt.is_some() => {
                drop(turn);
                let pause = async {
                    sleep(EXTRA_ATTEMPT_INTERVAL).await;
                    Ok(())
                };
                self.extra_attempts.pass(slot, 0, pause).await?;
                turn = self.turns.take(client, asker.request_bytes).await?;
            }
            Attempt::TooSoon => return Err(too_many_attempts()),
        }

        if let Some(attempt) = extra_attempt {
            attempt.spend();
        }
        let failures = Arc::clone(&self.failures);
        let is_right = run(turn, move || {
            let is_right = matches(&password, account.password.as_ref());
            // An extra attempt does not end the limit: the client that guesses would get its free failures again.
            if attempt == Attempt::Counted || !is_right {
                failures.lock().expect("no holder panics").entry(slot).or_default().note(guess, is_right);
            }
            Ok(is_right)
        });
        if !is_right.await? {
            return Err(wrong_password());
        }
        if account.is_root {
            asker.remote.has_tried_root.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}
