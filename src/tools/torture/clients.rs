//! Clients: each asks for one thing after the other, drawn from its seed, of a few keys, and never puts a value twice.
//!
//! An operation whose outcome is unknown stays so, and its client asks for something else. One in five writes is repeated
//! until its outcome is known. The API has no sessions, so the client makes its own: a key that it alone writes, with every
//! such write, and only if the key still is as the write before left it. An attempt that finds the key changed by itself
//! knows that an earlier one took effect, and when. So it is one operation, which takes effect once or is a violation.
//!
//! Clients have a member that they ask first, and take another one when that cannot be reached. Some only read, all keys at
//! once, and do not wait long: while a member that is cut off holds up whoever writes, somebody looks at what it says.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::history::{Outcome, Recorder};
use super::members::Lives;
use super::requests::{carry_out, endpoint, is_refusal, read_all};
use crate::cluster::random::Random;
use crate::raft::Bytes;
use crate::sim::history::{Call, Found, Return, Step};

/// How many keys all clients share.
pub(super) const KEYS: u64 = 8;

/// A client that is not answered gives up, sometimes soon: when a leader is gone, all who asked it would wait otherwise, and
/// nobody would see what happens next. Nothing is lost with a read.
const PATIENCE: Duration = Duration::from_millis(2500);
const SHORT_PATIENCE: Duration = Duration::from_millis(250);
const READING_PATIENCE: Duration = Duration::from_millis(300);

/// As long is a write repeated whose outcome is unknown.
const INSISTENCE: Duration = Duration::from_secs(15);

/// To connect, which a member that runs does at once.
const CONNECTING: Duration = Duration::from_millis(500);

/// So often is a member looked for that can be reached.
const CONNECTIONS_TRIED: usize = 16;

/// The longest pause between two operations.
const PAUSE_MS_MAX: u64 = 20;

/// One client.
pub(super) struct Client {
    pub(super) number: usize,
    /// Where members are found.
    pub(super) places: Vec<String>,
    pub(super) lives: Lives,
    pub(super) recorder: Recorder,
    pub(super) random: Random,
    channels: Vec<Option<Channel>>,
    /// What it saw last in each key.
    seen: Vec<Option<Bytes>>,
    /// How many values it has put.
    values: u64,
    /// The key of its own, by how often it began anew, and what it holds.
    session: (u64, Option<Bytes>),
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number}").into_bytes())
}

impl Client {
    /// A client that has not asked for anything.
    pub(super) fn new(
        number: usize,
        places: Vec<String>,
        lives: Lives,
        recorder: Recorder,
        random: Random,
    ) -> Client {
        let (channels, seen) = (vec![None; places.len()], vec![None; KEYS as usize]);
        Client { number, places, lives, recorder, random, channels, seen, values: 0, session: (0, None) }
    }

    /// Asks until it is told to stop, and ends what it has begun.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            match self.random.below(20) {
                drawn if self.only_reads() => self.read_all(drawn < 4).await,
                0 => self.read_all(true).await,
                1..=4 => self.insist().await,
                _ => {
                    let call = self.draw();
                    self.ask(call).await;
                }
            }
            sleep(Duration::from_millis(self.random.below(PAUSE_MS_MAX))).await;
        }
    }

    /// One client in two of each member.
    fn only_reads(&self) -> bool {
        (self.number / self.places.len()).is_multiple_of(2)
    }

    fn value(&mut self) -> Bytes {
        self.values += 1;
        Bytes::from(format!("{}.{}", self.number, self.values).into_bytes())
    }

    /// A key, and what it held when this client last saw it.
    fn any_key(&mut self) -> (Bytes, Option<Bytes>) {
        let number = self.random.below(KEYS);
        (key(number), self.seen[number as usize].clone())
    }

    /// Two keys that differ.
    fn two_keys(&mut self) -> [(Bytes, Option<Bytes>); 2] {
        let first = self.random.below(KEYS);
        let second = (first + 1 + self.random.below(KEYS - 1)) % KEYS;
        [first, second].map(|number| (key(number), self.seen[number as usize].clone()))
    }

    fn draw(&mut self) -> Call {
        let write = |compares, then, otherwise| Call::Write { compares, then, otherwise };
        match self.random.below(16) {
            0..=4 => Call::Read(vec![self.any_key().0]),
            5 => Call::Read(self.two_keys().map(|(key, _)| key).to_vec()),
            6..=8 => {
                let (key, value) = (self.any_key().0, self.value());
                write(Vec::new(), vec![Step::Get(key.clone()), Step::Put(key, value)], Vec::new())
            }
            9 => {
                let key = self.any_key().0;
                write(Vec::new(), vec![Step::Get(key.clone()), Step::Delete(key)], Vec::new())
            }
            // Compare and swap.
            10..=12 => {
                let ((key, seen), value) = (self.any_key(), self.value());
                write(vec![(key.clone(), seen)], vec![Step::Put(key.clone(), value)], vec![Step::Get(key)])
            }
            // If one key is as it was seen, another one changes.
            13 => {
                let ([(first, seen), (second, _)], value) = (self.two_keys(), self.value());
                let then = vec![Step::Get(second.clone()), Step::Put(second, value)];
                write(vec![(first.clone(), seen)], then, vec![Step::Get(first)])
            }
            // Two keys change together.
            _ => {
                let ([(first, _), (second, _)], values) = (self.two_keys(), [self.value(), self.value()]);
                let [one, other] = values;
                write(Vec::new(), vec![Step::Put(first, one), Step::Put(second, other)], Vec::new())
            }
        }
    }

    /// A connection to the client's own member, mostly, or to another one that can be reached. Nothing if none is found.
    async fn connect(&mut self) -> Option<(usize, Channel)> {
        let own = self.number % self.places.len();
        let mut member = if self.random.chance(800) { own } else { self.any_member() };
        for _ in 0..CONNECTIONS_TRIED {
            if let Some(channel) = &self.channels[member] {
                return Some((member, channel.clone()));
            }
            match endpoint(&self.places[member]).connect_timeout(CONNECTING).tcp_nodelay(true).connect().await
            {
                Ok(channel) => self.channels[member] = Some(channel),
                Err(_) => {
                    sleep(Duration::from_millis(self.random.between(10, 50))).await;
                    member = self.any_member();
                }
            }
        }
        None
    }

    fn any_member(&mut self) -> usize {
        self.random.below(self.places.len() as u64) as usize
    }

    /// What became of a request. After a failure the next one takes a new connection.
    async fn attempt(&mut self, member: usize, channel: Channel, call: &Call) -> Outcome {
        let patience = if self.random.chance(500) { PATIENCE } else { SHORT_PATIENCE };
        let outcome = timeout(patience, carry_out(channel, call)).await;
        match outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Ok(answer) => {
                self.note(&answer);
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

    fn note(&mut self, answer: &Return) {
        for (key, found) in &answer.found {
            let number = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix('k')?.parse().ok());
            if let Some(seen) = number.and_then(|number: usize| self.seen.get_mut(number)) {
                *seen = found.as_ref().map(|found| found.value.clone());
            }
        }
    }

    async fn ask(&mut self, call: Call) {
        let Some((member, channel)) = self.connect().await else { return };
        let asked = self.recorder.ask(call.clone());
        let outcome = self.attempt(member, channel, &call).await;
        self.recorder.end(asked, outcome, self.number, member, None);
    }

    /// Reads all keys, as a member has them or as they are.
    async fn read_all(&mut self, serializable: bool) {
        let Some((member, channel)) = self.connect().await else { return };
        let (life, keys) = (self.lives.of(member), (0..KEYS).map(key).collect::<Vec<_>>());
        let asked = self.recorder.ask(Call::Read(keys.clone()));
        let outcome = match timeout(READING_PATIENCE, read_all(channel, serializable)).await {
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
        let life = Some(life).filter(|life| *life == self.lives.of(member));
        self.recorder.end(asked, outcome, self.number, member, serializable.then_some(life));
    }

    /// Puts a key, and asks again until it is known to be put.
    async fn insist(&mut self) {
        let (put, value) = (self.any_key().0, self.value());
        let (epoch, before) = self.session.clone();
        let own = Bytes::from(format!("s{}.{epoch}", self.number).into_bytes());
        let call = Call::Write {
            compares: vec![(own.clone(), before)],
            then: vec![Step::Put(put, value.clone()), Step::Put(own.clone(), value.clone())],
            otherwise: vec![Step::Get(own)],
        };
        let (asked, end) = (self.recorder.ask(call.clone()), Instant::now() + INSISTENCE);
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
                    // An earlier attempt has put it.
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
                // An earlier attempt may be under way even if this one was refused.
                outcome = Outcome::Unknown("no attempt was answered".to_owned());
                self.session = (epoch + 1, None);
            }
            return self.recorder.end(asked, outcome, self.number, member, None);
        }
    }
}
