//! Hashes and checks passwords on a few blocking threads, and limits failed attempts.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::core::auth::Secret;
use crate::server::api::errors;
use crate::server::api::errors::auth::{too_many_attempts, wrong_password};

/// How many hashes are computed at once. Each takes 19 MiB.
const HASHES_MAX: usize = 2;

/// How many calls may wait for their turn. After a restart all clients log in at once, and a new Go client does not retry.
const WAITING_MAX: usize = 1 << 14;

/// After this many failures in a row, a user name gets one attempt per [`ATTEMPT_INTERVAL`].
const FREE_FAILURES: u32 = 10;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// How many wrong passwords are remembered for a name.
const WRONG_MAX: usize = 8;

/// The failed logins with one user name.
#[derive(Default)]
struct Failures {
    in_a_row: u32,
    last: Option<Instant>,
    /// Digests of the latest wrong passwords. A client that repeats one learns nothing, so that does not count as an attempt.
    wrong: VecDeque<u64>,
}

pub(in crate::server::api) struct Passwords {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    digests: RandomState,
    /// By a 16-bit digest of the user name. Unknown names count too, so that the limit does not reveal which users exist.
    failures: Arc<Mutex<HashMap<u16, Failures>>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        let running = Arc::new(Semaphore::new(HASHES_MAX));
        let waiting = Semaphore::new(WAITING_MAX);
        Passwords { running, waiting, digests: RandomState::new(), failures: Arc::default() }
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

impl Passwords {
    pub(super) async fn hash(&self, password: String) -> Result<Secret, Status> {
        self.run(move || hash(&password)).await
    }

    /// Checks a password against the user's hash. A cancelled call counts as an attempt too.
    pub(super) async fn check(
        &self,
        user: &str,
        password: String,
        stored: Option<Secret>,
    ) -> Result<(), Status> {
        let name = self.digests.hash_one(user) as u16;
        let failures = Arc::clone(&self.failures);
        // A wrong password may be right after the next change, so the digest includes the stored hash.
        let guess = self.digests.hash_one((user, &password, &stored));
        self.run(move || {
            let failures = || failures.lock().expect("no holder panics");
            failures().entry(name).or_default().count_attempt(guess, Instant::now())?;
            if !matches(&password, stored.as_ref()) {
                failures().entry(name).or_default().remember(guess);
                return Err(wrong_password());
            }
            failures().entry(name).or_default().in_a_row = 0;
            Ok(())
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let _place = self.waiting.try_acquire().map_err(|_| errors::too_many())?;
        let turn = Arc::clone(&self.running).acquire_owned().await;
        let working = spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        working.await.map_err(|_| errors::stopped())?
    }
}

impl Failures {
    /// Counts an attempt as failed until it has succeeded, or refuses it.
    fn count_attempt(&mut self, guess: u64, now: Instant) -> Result<(), Status> {
        if self.wrong.contains(&guess) {
            return Err(wrong_password());
        }
        let has_free_failures = self.in_a_row < FREE_FAILURES;
        let is_too_soon = self.last.is_some_and(|last| now < last + ATTEMPT_INTERVAL);
        if !has_free_failures && is_too_soon {
            return Err(too_many_attempts());
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = Some(now);
        Ok(())
    }

    fn remember(&mut self, wrong: u64) {
        self.wrong.truncate(WRONG_MAX - 1);
        self.wrong.push_front(wrong);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_one_attempt_per_interval_after_its_free_failures() {
        let mut failures = Failures::default();
        let now = Instant::now();
        let mut admitted = |at| (0..99).filter(|guess| failures.count_attempt(*guess, at).is_ok()).count();
        assert_eq!([admitted(now), admitted(now + ATTEMPT_INTERVAL)], [10, 1]);
        assert_eq!(
            failures.count_attempt(0, now).map_err(|error| error.code()),
            Err(tonic::Code::Unavailable)
        );
    }
}
