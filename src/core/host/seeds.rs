//! Decides with which members a cluster starts, when each process knows only the same N seed addresses.
//!
//! ```text
//! draw a number ──► hear from all seeds ──► record their list ──► all seeds have recorded that list ──► start
//! ```
//!
//! A process is known by a random number that its directory keeps, so a directory that was wiped is another process.
//! The cluster id is derived from the numbers. A process records one list and never another, and starts only when all N
//! have recorded it, or when a seed already runs that cluster. So each directory is an initial member of at most one
//! cluster, and all initial members of a cluster have the same list.
//!
//! If a directory is lost after one process has recorded it and before any has started, the bootstrap cannot finish. No
//! data exists at that point, and the operator starts over with empty directories.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::string::String;
use alloc::vec::Vec;
use core::marker::PhantomData;

use super::address::Address;
use super::{Rules, Shipped};
use crate::core::codec::kv::wire_variants;
use crate::core::codec::{DecodeError, Reader, Wire, Writer};
use crate::core::random::Random;

/// A process that may become an initial member. Candidates are ordered by their numbers, and get their ids in that
/// order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Candidate {
    /// The random number of its directory.
    pub number: u64,
    /// Its name, or nothing if it will be named after its id.
    pub name: String,
    /// Its peer URL.
    pub url: String,
}

impl Candidate {
    /// The candidate with this number, name and peer URL.
    #[must_use]
    pub fn new(number: u64, name: String, url: String) -> Candidate {
        Candidate { number, name, url }
    }
}

/// What all processes must have been started with.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Terms {
    /// The peer addresses of all initial members.
    pub seeds: Vec<String>,
    /// The number of data groups, or 0 for an unsharded cluster.
    pub shards: u64,
}

impl Terms {
    /// The terms of a cluster with these seeds and this many data groups.
    #[must_use]
    pub fn new(seeds: Vec<String>, shards: u64) -> Terms {
        Terms { seeds, shards }
    }

    /// The order and the spelling of the seeds do not matter.
    fn matches(&self, other: &Terms) -> bool {
        let has = |seed: &String| other.seeds.iter().any(|known| Address::of(known) == Address::of(seed));
        (self.shards, self.seeds.len()) == (other.shards, other.seeds.len()) && self.seeds.iter().all(has)
    }
}

/// What a seed says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Answer {
    /// It waits for a cluster. The last field is the id of the cluster whose list it has recorded.
    Waiting(Candidate, Terms, Option<u64>),
    /// It is a member of the cluster with this id.
    Running(u64),
}

/// Why a bootstrap cannot finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Conflict {
    /// The seed has other terms.
    OtherTerms,
    /// None of the seeds is this process.
    NotASeed,
    /// Two seeds are the same process, or have copies of one directory.
    SameProcess,
    /// Two seeds have the same name.
    SameName,
    /// The seed has recorded another list, or is not the process that this one has recorded.
    OtherList,
}

/// What a process does after an answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Next {
    /// Go on asking.
    Wait,
    /// Make this list durable before giving any further [answer](Bootstrap::answer), and go on asking.
    Record(Vec<Candidate>),
    /// Start as an initial member of the [cluster](cluster_id) with this list.
    Start(Vec<Candidate>),
    /// A cluster runs without this process. Ask to join it.
    Join,
    /// Report the conflict to the operator, and go on answering.
    Stuck(Conflict),
}

/// The id of the cluster with these initial members.
#[must_use]
pub fn cluster_id(list: &[Candidate]) -> u64 {
    list.iter().fold(0, |id, candidate| Random::new(id ^ candidate.number).next_u64()).max(1)
}

/// The bootstrap as one process sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Bootstrap<H = Shipped> {
    own: Candidate,
    terms: Terms,
    recorded: Option<Vec<Candidate>>,
    /// The latest answer of each seed: who it is, and which cluster it has recorded.
    heard: Vec<Option<(Candidate, Option<u64>)>>,
    rules: PhantomData<H>,
}

impl<H: Rules> Bootstrap<H> {
    /// Starts or resumes a bootstrap. The candidate's number must be durable, and `recorded` is the durable list.
    #[must_use]
    pub fn new(own: Candidate, terms: Terms, recorded: Option<Vec<Candidate>>) -> Self {
        let heard = terms.seeds.iter().map(|_| None).collect();
        Bootstrap { own, terms, recorded, heard, rules: PhantomData }
    }

    /// The answer of this process to any seed, itself included.
    #[must_use]
    pub fn answer(&self) -> Answer {
        Answer::Waiting(self.own.clone(), self.terms.clone(), self.recorded.as_deref().map(cluster_id))
    }

    /// Takes the answer of the seed at this position in the terms. Answers may be late or repeated.
    pub fn hear(&mut self, seed: usize, answer: Answer) -> Next {
        match answer {
            // A cluster starts only when all its initial members have recorded its list. So this process is one of them
            // only if its own list has that id.
            Answer::Running(cluster) => {
                let is_own = |list: &Vec<_>| cluster_id(list) == cluster || !H::checks_running_cluster();
                return self.recorded.clone().filter(is_own).map_or(Next::Join, Next::Start);
            }
            Answer::Waiting(_, terms, _) if !self.terms.matches(&terms) => {
                return Next::Stuck(Conflict::OtherTerms);
            }
            Answer::Waiting(candidate, _, cluster) => self.heard[seed] = Some((candidate, cluster)),
        }

        let Some(list) = self.recorded.clone() else { return self.record() };
        let cluster = Some(cluster_id(&list));
        let (candidate, recorded) = self.heard[seed].as_ref().expect("it has just answered");
        // The seed has a new directory. The list must stay, because another process may have started with it.
        if !list.iter().any(|listed| listed.number == candidate.number) {
            return if H::keeps_agreed_list() { Next::Stuck(Conflict::OtherList) } else { self.record() };
        }
        // The seed will never record this list, because it keeps its own.
        if recorded.is_some() && *recorded != cluster {
            return Next::Stuck(Conflict::OtherList);
        }

        // Seeds may swap their addresses, so one process can be heard at two of them.
        let has_agreed = |listed: &&Candidate| {
            self.heard.iter().flatten().any(|(heard, id)| heard.number == listed.number && *id == cluster)
        };
        let agreed = list.iter().filter(has_agreed).count();
        // All must agree. A seed that has not recorded this list could still become an initial member of another
        // cluster.
        if H::bootstrap_needs_agreement(agreed, list.len()) { Next::Start(list) } else { Next::Wait }
    }

    /// Records the list, if all seeds have answered.
    fn record(&mut self) -> Next {
        let heard = self.heard.iter().map(|heard| heard.as_ref().map(|(candidate, _)| candidate.clone()));
        let Some(mut list) = heard.collect::<Option<Vec<Candidate>>>() else { return Next::Wait };
        // All processes must arrive at the same list, whatever the order of their seeds.
        list.sort();

        // A recorded list is final, so one that cannot work must not be recorded.
        let shares_name = |one: &Candidate| {
            !one.name.is_empty() && list.iter().filter(|other| other.name == one.name).count() > 1
        };
        if list.windows(2).any(|pair| pair[0].number == pair[1].number) {
            Next::Stuck(Conflict::SameProcess)
        } else if list.iter().all(|candidate| candidate.number != self.own.number) {
            Next::Stuck(Conflict::NotASeed)
        } else if list.iter().any(shares_name) {
            Next::Stuck(Conflict::SameName)
        } else {
            self.recorded = Some(list.clone());
            Next::Record(list)
        }
    }
}

fn text(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(reader.bytes()?).into_owned())
}

impl Wire for Candidate {
    const MIN_BYTES: usize = 16;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_bytes(self.name.as_bytes());
        out.put_bytes(self.url.as_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Candidate, DecodeError> {
        Ok(Candidate { number: reader.u64()?, name: text(reader)?, url: text(reader)? })
    }
}

impl Wire for Terms {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_count(self.seeds.len());
        for seed in &self.seeds {
            out.put_bytes(seed.as_bytes());
        }
        out.put_u64(self.shards);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Terms, DecodeError> {
        let seeds = (0..reader.counted(4)?).map(|_| text(reader)).collect::<Result<_, _>>()?;
        Ok(Terms { seeds, shards: reader.u64()? })
    }
}

wire_variants! {
    Answer, 9, {
        0 => Waiting { 0: candidate, 1: terms, 2: cluster };
        1 => Running { 0: cluster };
    }
}
