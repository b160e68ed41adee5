//! The clients: each sends random operations on a few shared keys, one at a time, and never puts a value twice.
//!
//! An operation with an unknown outcome is normally not retried. One operation in five is a write that is retried until its
//! outcome is known. The API has no sessions, so the client builds one from a key that only it writes: the write also updates
//! that key, on condition that the key is unchanged. A retry that finds its own update knows that an earlier attempt took
//! effect, and at which revision. All attempts form one operation, which must take effect exactly once.
//!
//! A client prefers one member and tries others if that is unreachable. Half of the clients only read, with a short timeout,
//! so an isolated member is still observed while it blocks the writers.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::history::{Outcome, Recorder};
use super::members::Generations;
use super::requests::{endpoint, execute, is_refusal, read_all};
use crate::core::machine::Sizes;
use crate::core::raft::Bytes;
use crate::sim::cluster::random::Random;
use crate::sim::history::{Call, Found, Return, Step};

/// The number of keys that all clients share.
pub(super) const KEYS: u64 = 8;

/// Request timeouts. Half of the requests use the short one: otherwise all clients would wait for a dead leader, and none
/// would observe what follows.
const TIMEOUT: Duration = Duration::from_millis(2500);
const SHORT_TIMEOUT: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a write with an unknown outcome is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// A running member accepts a connection at once.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// How many members a client tries before it skips an operation.
const CONNECT_ATTEMPTS: usize = 16;

/// The longest pause between two operations.
const PAUSE_MS_MAX: u64 = 20;

/// One client.
pub(super) struct Client {
    pub(super) number: usize,
    /// The client address of each slot.
    pub(super) addresses: Vec<String>,
    pub(super) generations: Generations,
    pub(super) recorder: Recorder,
    pub(super) random: Random,
    channels: Vec<Option<Channel>>,
    /// The value that the client last saw in each key.
    seen: Vec<Option<Bytes>>,
    /// The number of values that the client has put.
    values: u64,
    /// The number of the client's session key, and that key's value.
    session: (u64, Option<Bytes>),
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number}").into_bytes())
}

impl Client {
    pub(super) fn new(
        number: usize,
        addresses: Vec<String>,
        generations: Generations,
        recorder: Recorder,
        random: Random,
    ) -> Client {
        let channels = vec![None; addresses.len()];
        let seen = vec![None; KEYS as usize];
        Client {
            number,
            addresses,
            generations,
            recorder,
            random,
            channels,
            seen,
            values: 0,
            session: (0, None),
        }
    }

    /// Sends operations until `stop` is set, and finishes the current one.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            match self.random.below(20) {
                choice if self.only_reads() => self.read_all(choice < 4).await,
                0 => self.read_all(true).await,
                1..=4 => self.put_with_retries().await,
                _ => {
                    let call = self.random_call();
                    self.execute_once(call).await;
                }
            }
            sleep(Duration::from_millis(self.random.below(PAUSE_MS_MAX))).await;
        }
    }

    /// Half of each member's clients only read.
    fn only_reads(&self) -> bool {
        (self.number / self.addresses.len()).is_multiple_of(2)
    }

    /// A value that no other put has. Some are padded, so that a member on disk stores them apart from its index.
    fn value(&mut self) -> Bytes {
        self.values += 1;
        let width = if self.values.is_multiple_of(5) { Sizes::PRODUCTION.apart_bytes_min } else { 0 };
        Bytes::from(format!("{:width$}", format!("{}.{}", self.number, self.values)).into_bytes())
    }

    /// A random key, and the value that this client last saw in it.
    fn any_key(&mut self) -> (Bytes, Option<Bytes>) {
        let number = self.random.below(KEYS);
        (key(number), self.seen[number as usize].clone())
    }

    /// Two distinct random keys.
    fn two_keys(&mut self) -> [(Bytes, Option<Bytes>); 2] {
        let first = self.random.below(KEYS);
        let second = (first + 1 + self.random.below(KEYS - 1)) % KEYS;
        [first, second].map(|number| (key(number), self.seen[number as usize].clone()))
    }

    fn random_call(&mut self) -> Call {
        let write = |compares, then, otherwise| Call::Write { compares, then, otherwise };
        match self.random.below(16) {
            0..=4 => Call::Read(vec![self.any_key().0]),
            5 => Call::Read(self.two_keys().map(|(key, _)| key).to_vec()),
            6..=8 => {
                let key = self.any_key().0;
                let value = self.value();
                write(Vec::new(), vec![Step::Get(key.clone()), Step::Put(key, value)], Vec::new())
            }
            9 => {
                let key = self.any_key().0;
                write(Vec::new(), vec![Step::Get(key.clone()), Step::Delete(key)], Vec::new())
            }
            // Compare and swap.
            10..=12 => {
                let (key, seen) = self.any_key();
                let value = self.value();
                write(vec![(key.clone(), seen)], vec![Step::Put(key.clone(), value)], vec![Step::Get(key)])
            }
            // Put one key if another is unchanged.
            13 => {
                let [(first, seen), (second, _)] = self.two_keys();
                let value = self.value();
                let then = vec![Step::Get(second.clone()), Step::Put(second, value)];
                write(vec![(first.clone(), seen)], then, vec![Step::Get(first)])
            }
            // Put two keys atomically.
            _ => {
                let [(first, _), (second, _)] = self.two_keys();
                let values = [self.value(), self.value()];
                let [one, other] = values;
                write(Vec::new(), vec![Step::Put(first, one), Step::Put(second, other)], Vec::new())
            }
        }
    }

    /// Connects to a reachable member, usually the preferred one. Returns `None` if none is found.
    async fn connect(&mut self) -> Option<(usize, Channel)> {
        let own = self.number % self.addresses.len();
        let mut member = if self.random.chance(800) { own } else { self.any_member() };
        for _ in 0..CONNECT_ATTEMPTS {
            if let Some(channel) = &self.channels[member] {
                return Some((member, channel.clone()));
            }
            if self.generations.of(member) > 0 {
                let endpoint = endpoint(&self.addresses[member]).connect_timeout(CONNECT_TIMEOUT);
                self.channels[member] = endpoint.tcp_nodelay(true).connect().await.ok();
            }
            if self.channels[member].is_none() {
                sleep(Duration::from_millis(self.random.between(10, 50))).await;
                member = self.any_member();
            }
        }
        None
    }

    fn any_member(&mut self) -> usize {
        self.random.below(self.addresses.len() as u64) as usize
    }

    /// Sends one request. After a failure other than a timeout, the next request reconnects.
    async fn attempt(&mut self, member: usize, channel: Channel, call: &Call) -> Outcome {
        let limit = if self.random.chance(500) { TIMEOUT } else { SHORT_TIMEOUT };
        let outcome = timeout(limit, execute(channel, call)).await;
        match outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Ok(answer) => {
                self.remember(&answer);
                Outcome::Answered(answer)
            }
            Err(status) if is_refusal(&status) => Outcome::Refused(status.message().to_owned()),
            Err(status) => {
                if status.code() != Code::DeadlineExceeded {
                    self.channels[member] = None;
                }
                Outcome::Unknown(status.message().to_owned())
            }
        }
    }

    fn remember(&mut self, answer: &Return) {
        for (key, found) in &answer.found {
            let number = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix('k')?.parse().ok());
            if let Some(seen) = number.and_then(|number: usize| self.seen.get_mut(number)) {
                *seen = found.as_ref().map(|found| found.value.clone());
            }
        }
    }

    async fn execute_once(&mut self, call: Call) {
        let Some((member, channel)) = self.connect().await else { return };
        let invocation = self.recorder.invoke(call.clone());
        let outcome = self.attempt(member, channel, &call).await;
        self.recorder.complete(invocation, outcome, self.number, member, None);
    }

    /// Reads all shared keys, serializably or linearizably.
    async fn read_all(&mut self, serializable: bool) {
        let Some((member, channel)) = self.connect().await else { return };
        let generation = self.generations.of(member);
        let keys = (0..KEYS).map(key).collect::<Vec<_>>();
        let invocation = self.recorder.invoke(Call::Read(keys.clone()));
        let outcome = match timeout(READ_TIMEOUT, read_all(channel, serializable)).await {
            Ok(Ok((revision, all))) => {
                let find = |key: &Bytes| -> Option<Found> {
                    all.iter().find(|(of, _)| of == key).map(|(_, found)| found.clone())
                };
                let found = keys.into_iter().map(|key| (key.clone(), find(&key))).collect();
                Outcome::Answered(Return { succeeded: true, revision: Some(revision), found })
            }
            Ok(Err(status)) => {
                self.channels[member] = None;
                Outcome::Unknown(status.message().to_owned())
            }
            Err(_) => Outcome::Unknown("no answer".to_owned()),
        };
        let generation = Some(generation).filter(|generation| *generation == self.generations.of(member));
        self.recorder.complete(invocation, outcome, self.number, member, serializable.then_some(generation));
    }

    /// Puts a key, and retries until the outcome is known.
    async fn put_with_retries(&mut self) {
        let put = self.any_key().0;
        let value = self.value();
        let (epoch, before) = self.session.clone();
        let own = Bytes::from(format!("s{}.{epoch}", self.number).into_bytes());
        let call = Call::Write {
            compares: vec![(own.clone(), before)],
            then: vec![Step::Put(put, value.clone()), Step::Put(own.clone(), value.clone())],
            otherwise: vec![Step::Get(own)],
        };
        let invocation = self.recorder.invoke(call.clone());
        let end = Instant::now() + RETRY_TIMEOUT;
        let mut member = 0;
        loop {
            let mut outcome = Outcome::Unknown(String::new());
            if let Some((reached, channel)) = self.connect().await {
                member = reached;
                outcome = self.attempt(member, channel, &call).await;
            }
            if let Outcome::Answered(answer) = &mut outcome {
                let found = answer.found.first().and_then(|(_, found)| found.as_ref());
                if let Some(found) = found.filter(|found| !answer.succeeded && found.value == value) {
                    // An earlier attempt took effect.
                    let revision = Some(found.mod_revision);
                    *answer = Return { succeeded: true, revision, found: Vec::new() };
                }
                if answer.succeeded {
                    self.session.1 = Some(value);
                }
            } else if Instant::now() < end {
                sleep(Duration::from_millis(self.random.between(5, 50))).await;
                continue;
            } else {
                // An earlier attempt may still take effect, even if this one was refused.
                outcome = Outcome::Unknown("no attempt was answered".to_owned());
                self.session = (epoch + 1, None);
            }
            return self.recorder.complete(invocation, outcome, self.number, member, None);
        }
    }
}
