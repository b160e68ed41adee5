//! The model of an operator's commands: every short sequence of links, unlinks and restores in one cluster, compared
//! with a plain list of its links. The other clusters are only ids.

use std::collections::{BTreeMap, BTreeSet};

use dkv::geo::{self, Batch, CLOCK_AHEAD_MAX, Command, Peer, Phase, Refusal, Reply, Shipped};
use dkv::kv::Key;
use dkv::machine::{Sizes, Tables};
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{PREFIX, Region, Writes, unlink, write};
use dkv::sim::variants::assert_all;
use stateright::{Model, Property};

use crate::checker::exhaust::{Counters, Explored};
use crate::machine::{IN_MEMORY, Violation, checked, ensure, invariants, script, shown, sizes};

/// `link NAME ID PREFIX…`, where the id `own` is that of this cluster, and the prefix `long` has 257 bytes.
const ALPHABET: &[&str] = &[
    "[identify|tidy|restore]",
    "link p [1|2] [a|b|a b]",
    "link q [1|2] [a|ab|c]",
    "link [r 3 a|r own a|p 1 long|p 1]",
    "unlink [p|q][| a]",
    "forget [a|b]",
];

const PREFIXES: [&str; 4] = ["a", "ab", "b", "c"];

/// A batch of a real link.
fn batch() -> Batch {
    let mut regions = [(); 2].map(|()| Region::raised());
    let run = |region: &mut Region, command| drop(region.execute::<Shipped>(&command, &mut Writes::new()));
    (0..2).for_each(|at| run(&mut regions[at], Command::Identify(at as u64)));
    for at in 0..2 {
        let link = regions[1 - at].link(1 - at);
        [link, Command::Tidy(0)].into_iter().for_each(|command| run(&mut regions[at], command));
    }
    regions[0].news::<Shipped>(&regions[1]).expect("a new link has news")
}

/// One command of each kind. The two models of links issue them all.
pub(crate) fn one_command_of_each_kind() -> Vec<Command> {
    let commands = vec![
        write("a", None, 1),
        Command::Identify(1),
        Region::raised().link(1),
        unlink(1),
        Command::Forget(PREFIX.into()),
        Command::Merge(batch()),
        Command::Tidy(1),
    ];
    assert_all(&commands);
    commands
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    New,
    Active,
    Forgotten,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Reference {
    has_id: bool,
    peers: BTreeMap<String, Peer>,
    /// Each prefix with the ids of its links, oldest prefix first.
    prefixes: Vec<(Key, Stage, BTreeSet<u64>)>,
}

impl Reference {
    fn link(&mut self, peer: &Peer, prefixes: &[Key], sizes: &Sizes) -> Result<(), Refusal> {
        if let Some(twin) = self.peers.values().find(|it| it.id == peer.id && it.name != peer.name) {
            return Err(Refusal::LinkedAs(twin.name.clone()));
        }
        if let Some(old) = self.peers.insert(peer.name.clone(), peer.clone()).filter(|old| old.id != peer.id)
        {
            for (prefix, _, ids) in &mut self.prefixes {
                if ids.remove(&old.id) && !prefixes.contains(prefix) {
                    return Err(Refusal::NameTaken(prefix.clone()));
                }
            }
        }
        for new in prefixes {
            let is_full = self.prefixes.len() == sizes.prefixes_max || new.len() > 256;
            match self.prefixes.iter_mut().find(|(old, ..)| old.iter().zip(new.iter()).all(|(a, b)| a == b)) {
                Some((_, Stage::Forgotten, _)) => return Err(Refusal::Busy),
                Some((old, _, ids)) if old == new => _ = ids.insert(peer.id),
                Some((old, ..)) => return Err(Refusal::Overlaps(old.clone())),
                None if is_full => return Err(Refusal::TooLarge),
                None => self.prefixes.push((new.clone(), Stage::New, [peer.id].into())),
            }
        }
        Ok(())
    }

    /// The state after a command.
    fn after(mut self, command: &Command, own_id: u64, sizes: &Sizes) -> Result<Reference, Refusal> {
        match command {
            Command::Identify(_) => self.has_id = true,
            Command::Tidy(_) => {
                self.has_id = true;
                self.prefixes.retain(|(_, stage, _)| *stage != Stage::Forgotten);
                self.prefixes.iter_mut().for_each(|(_, stage, _)| *stage = Stage::Active);
            }
            Command::Link { .. } if !self.has_id => return Err(Refusal::Busy),
            Command::Link { peer, .. } if peer.id == own_id => return Err(Refusal::Itself),
            Command::Link { peer, prefixes } => self.link(peer, prefixes, sizes)?,
            Command::Unlink { name, prefix } => {
                let id = self.peers.get(name).ok_or(Refusal::NotLinked)?.id;
                let named = self
                    .prefixes
                    .iter_mut()
                    .filter(|(it, ..)| prefix.as_ref().is_none_or(|prefix| it == prefix));
                if named.filter_map(|(.., ids)| ids.take(&id)).count() == 0 {
                    return Err(Refusal::NotLinked);
                }
            }
            Command::Forget(prefix) => match self.prefixes.iter_mut().find(|(it, ..)| it == prefix) {
                None => return Err(Refusal::NotReplicated),
                Some((_, stage, ids)) if ids.is_empty() => *stage = Stage::Forgotten,
                Some(_) => return Err(Refusal::StillLinked),
            },
            _ => unreachable!("no operator sends {command:?}"),
        }
        self.peers.retain(|_, peer| self.prefixes.iter().any(|(.., ids)| ids.contains(&peer.id)));
        if self.peers.len() > sizes.links_max { Err(Refusal::TooLarge) } else { Ok(self) }
    }

    fn of(state: &geo::State) -> Reference {
        let prefix = |space: &geo::Space| {
            let stage = match space.phase {
                Phase::Active => Stage::Active,
                Phase::Forgetting => Stage::Forgotten,
                _ => Stage::New,
            };
            let ids = BTreeSet::from_iter(space.links.iter().map(|link| link.peer));
            assert_eq!(ids.len(), space.links.len(), "a prefix has two links to one cluster");
            (space.prefix.clone(), stage, ids)
        };
        let peers = BTreeMap::from_iter(state.peers.iter().map(|peer| (peer.name.clone(), peer.clone())));
        assert_eq!(peers.len(), state.peers.len(), "two links have one name");
        Reference { has_id: state.id != 0, peers, prefixes: state.spaces.iter().map(prefix).collect() }
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    region: Region,
    reference: Reference,
    /// Every id of the cluster, and every origin that a prefix has had.
    origins: BTreeSet<u64>,
    steps_left: u8,
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

impl State {
    fn perform(&mut self, step: &str) -> Result<(), Anomaly> {
        let before = self.region.state();
        let command = match Vec::from_iter(step.split(' '))[..] {
            ["identify"] => Command::Identify(1),
            ["tidy"] => Command::Tidy(1),
            ["link", name, id, ref prefixes @ ..] => Command::Link {
                peer: Peer::new(
                    name.to_owned(),
                    id.parse().unwrap_or(before.id),
                    vec![prefixes.len().to_string()],
                ),
                prefixes: prefixes
                    .iter()
                    .map(|it| it.replace("long", &"l".repeat(257)).as_str().into())
                    .collect(),
            },
            ["unlink", name, ref prefix @ ..] => {
                Command::Unlink { name: name.to_owned(), prefix: prefix.first().map(|it| (*it).into()) }
            }
            ["forget", prefix] => Command::Forget(prefix.into()),
            _ => {
                self.region = self.region.restored();
                self.reference.has_id = false;
                self.reference.peers.clear();
                self.reference.prefixes.iter_mut().for_each(|(.., ids)| ids.clear());
                return Ok(());
            }
        };
        let expected =
            self.reference.clone().after(&command, before.id, &self.region.machine().engine().sizes());
        let reply = self.region.execute::<Shipped>(&command, &mut Writes::new())?;
        let after = self.region.state();
        let wanted = match (&expected, &command) {
            (Err(refusal), _) => Reply::Refused(refusal.clone()),
            (_, Command::Identify(_)) => Reply::Id(after.id),
            _ => Reply::Done,
        };
        ensure!(links_match, reply.as_ref() == Some(&wanted), "the reply is {reply:?}, not {wanted:?}");
        ensure!(links_match, [0, after.id].contains(&before.id), "the id has changed");
        match expected {
            Ok(reference) => self.reference = reference,
            Err(Refusal::TooLarge) if step.starts_with("link r") => self.shown = Some("too_many_links"),
            Err(Refusal::TooLarge) if step.ends_with('c') => self.shown = Some("too_many_prefixes"),
            Err(Refusal::NameTaken(_)) => self.shown = Some("name_is_taken"),
            Err(_) => {}
        }
        let is_new = before.id == after.id || self.origins.insert(after.id) || before.spaces.is_empty();
        ensure!(origins_are_unique, is_new, "a restored cluster has an old id");
        for space in &after.spaces {
            let old = before.space(&space.prefix).filter(|_| before.id == after.id).map(|it| it.origin);
            let is_valid = old.map_or_else(|| self.origins.insert(space.origin), |old| old == space.origin);
            ensure!(origins_are_unique, is_valid, "{:?} gets the origin {}", space.prefix, space.origin);
        }
        Ok(())
    }

    fn audit(&self, batch: &Batch) -> Result<(), Anomaly> {
        let state = self.region.state();
        let view = self.region.machine().engine();
        let Reference { has_id, prefixes, .. } = &self.reference;
        let found = Reference::of(&state);
        ensure!(links_match, found == self.reference, "the cluster has {found:?}, not {:?}", self.reference);
        let is_due = prefixes.iter().any(|(_, stage, _)| !has_id || *stage != Stage::Active);
        ensure!(
            links_match,
            state.is_tidy_due::<Shipped>() == is_due,
            "tidying is not due exactly if it has work"
        );
        let is_replicating = geo::State::is_replicating(view).expect(IN_MEMORY);
        ensure!(links_match, is_replicating != prefixes.is_empty(), "writes get a clock: {is_replicating}");
        for name in PREFIXES {
            let known = prefixes.iter().find(|(prefix, ..)| **prefix == *name.as_bytes());
            for (source, target) in [(state.id, 1), (state.id, 2), (state.id ^ 1, 1)] {
                let mut pull = batch.pull.clone();
                pull.source = source;
                pull.target = target;
                pull.prefix = name.into();
                let linked = known.filter(|(.., ids)| ids.contains(&target)).map(|(_, stage, _)| *stage);
                let expected = match linked {
                    _ if source != state.id => Some(Refusal::OtherCluster),
                    None => Some(Refusal::NotLinked),
                    Some(stage) => (stage != Stage::Active).then_some(Refusal::Busy),
                };
                let found = geo::read_batch::<Shipped>(view, &pull).expect(IN_MEMORY).err();
                ensure!(
                    only_links_are_served,
                    found == expected,
                    "{pull:?} gets {found:?}, not {expected:?}"
                );
                let pulls = state.pull(target, name.as_bytes()).is_some();
                ensure!(
                    only_links_are_served,
                    pulls == (linked == Some(Stage::Active)),
                    "it pulls {name}: {pulls}"
                );
            }
            let replicated = prefixes
                .iter()
                .find(|(it, stage, _)| name.as_bytes().starts_with(it) && *stage != Stage::Forgotten);
            for text in [
                "put _ lease 1",
                "txn put _ lease 1, put z lease 1",
                "txn get z else (put _ lease 1)",
                "new put _",
            ] {
                let found = state.leased_prefix(&script::command(&text.replace('_', name), ""));
                let expected = replicated.filter(|_| text.contains("lease")).map(|(prefix, ..)| prefix);
                ensure!(leases_stay_outside, found == expected, "`{text}` of {name} is within {found:?}");
            }
        }
        Ok(())
    }
}

pub(super) struct LinksModel {
    length: u8,
    alphabet: Vec<String>,
    batch: Batch,
    counters: Counters,
}

impl LinksModel {
    pub(super) fn new(length: u8) -> LinksModel {
        LinksModel {
            length,
            alphabet: script::expand(ALPHABET),
            batch: batch(),
            counters: Counters::default(),
        }
    }

    /// The checks that need no state.
    fn check_once(&self) -> Result<(), Anomaly> {
        for command in one_command_of_each_kind().iter().skip(1) {
            let reply = Region::default().execute::<Shipped>(command, &mut Writes::new())?;
            ensure!(
                links_match,
                reply == Some(Reply::Refused(Refusal::LevelTooLow)),
                "level 1 answers {reply:?}"
            );
        }
        let mut batch = self.batch.clone();
        let limit = CLOCK_AHEAD_MAX.as_micros() as u64;
        batch.clock = 2 * limit;
        let held_back = [limit - 1, limit, 4 * limit].map(|now| batch.is_too_far_ahead(now));
        ensure!(
            clocks_stay_close,
            held_back == [true, false, false],
            "batches are held back as {held_back:?}"
        );
        Ok(())
    }
}

impl Model for LinksModel {
    type State = State;
    /// A position in the alphabet.
    type Action = usize;

    fn init_states(&self) -> Vec<State> {
        let region = Region::raised_with_sizes(sizes(|sizes| {
            sizes.prefixes_max = 2;
            sizes.links_max = 2;
        }));
        let reference = Reference::default();
        let origins = BTreeSet::new();
        let violation = checked(|| self.check_once());
        vec![State { region, reference, origins, steps_left: self.length, shown: None, violation }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<usize>) {
        if self.counters.expand() && state.violation.is_none() && state.steps_left > 0 {
            actions.extend(0..self.alphabet.len());
        }
    }

    /// A step without an effect leads to no state, unless it shows a witness.
    fn next_state(&self, state: &State, step: usize) -> Option<State> {
        let mut next = state.clone();
        let mut has_effect = false;
        next.violation = checked(|| {
            next.perform(&self.alphabet[step])?;
            has_effect = next.reference != state.reference || next.region.state() != state.region.state();
            if has_effect { next.audit(&self.batch) } else { Ok(()) }
        });
        next.steps_left = if has_effect { state.steps_left - 1 } else { 0 };
        (has_effect || next.shown.is_some() || next.violation.is_some()).then(|| {
            self.counters.count(usize::from(has_effect));
            next
        })
    }

    fn format_action(&self, step: &usize) -> String {
        format!("`{}`", self.alphabet[*step])
    }

    fn properties(&self) -> Vec<Property<LinksModel>> {
        let mut properties = invariants! {
            links_match origins_are_unique only_links_are_served leases_stay_outside clocks_stay_close
            refusals_have_no_effect no_panic
        };
        properties.extend(shown!(too_many_links too_many_prefixes name_is_taken));
        properties
    }
}

impl Explored for LinksModel {
    const KINDS: &'static [&'static str] = &["refused", "step"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
