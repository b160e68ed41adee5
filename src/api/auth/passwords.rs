//! Hashes and checks passwords on a few blocking threads, and limits failed attempts.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::Status;

use super::errors::{too_many_attempts, wrong_password};
use crate::api::errors;
use crate::auth::Secret;

/// How many hashes are computed at once. Each takes 19 MiB.
const HASHES_MAX: usize = 2;

/// How many calls may wait for their turn.
const WAITING_MAX: usize = 256;

/// After this many failures in a row, a user name gets one attempt per [`ATTEMPT_INTERVAL`].
const FREE_FAILURES: u32 = 10;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// The failures in a row and the time of the last, by a 16-bit hash of the user name. Unknown names count too, so that
/// the limit does not reveal which users exist.
type Failures = HashMap<u16, (u32, Instant)>;

pub(in crate::api) struct Passwords {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    names: RandomState,
    failures: Arc<Mutex<Failures>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        let (running, waiting) = (Arc::new(Semaphore::new(HASHES_MAX)), Semaphore::new(WAITING_MAX));
        Passwords { running, waiting, names: RandomState::new(), failures: Arc::default() }
    }
}

pub(super) fn random_bytes<const N: usize>() -> Result<[u8; N], Status> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Status::internal(format!("no random numbers: {error}")))?;
    Ok(bytes)
}

fn hash(password: &str) -> Result<Secret, Status> {
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &random_bytes::<16>()?);
    Ok(hash
        .map_err(|error| Status::internal(format!("cannot hash the password: {error}")))?
        .to_string()
        .as_bytes()
        .into())
}

fn matches(password: &str, stored: Option<&Secret>) -> bool {
    match stored.and_then(|stored| str::from_utf8(&stored.bytes).ok()) {
        Some(stored) if stored.starts_with("$2") => bcrypt::verify(password, stored).unwrap_or(false),
        Some(stored) => Argon2::default().verify_password(password.as_bytes(), stored).is_ok(),
        None => {
            // An unknown user takes as long as a wrong password.
            drop(std::hint::black_box(hash(password)));
            false
        }
    }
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
        let (name, failures) = (self.names.hash_one(user) as u16, Arc::clone(&self.failures));
        self.run(move || {
            count_attempt(&mut failures.lock().expect("no holder panics"), name, Instant::now())?;
            matches(&password, stored.as_ref()).then_some(()).ok_or_else(wrong_password)?;
            failures.lock().expect("no holder panics").remove(&name);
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

/// Counts an attempt as failed until it has succeeded, or refuses it.
fn count_attempt(failures: &mut Failures, name: u16, now: Instant) -> Result<(), Status> {
    let (count, last) = failures.entry(name).or_insert((0, now));
    if *count >= FREE_FAILURES && now < *last + ATTEMPT_INTERVAL {
        return Err(too_many_attempts());
    }
    (*count, *last) = (count.saturating_add(1), now);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_one_attempt_per_interval_after_its_free_failures() {
        let (mut failures, now) = (Failures::new(), Instant::now());
        let mut admitted =
            |name, at| (0..99).filter(|_| count_attempt(&mut failures, name, at).is_ok()).count();
        assert_eq!([admitted(1, now), admitted(1, now + ATTEMPT_INTERVAL), admitted(2, now)], [10, 1, 10]);
    }
}
