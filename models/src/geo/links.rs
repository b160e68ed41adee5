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

use crate::checker::exhaust::{Counters, Exhaustible};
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

/// The first batch of a new link between two regions.
fn batch() -> Batch {
    let mut regions = [(); 2].map(|()| Region::raised());
    let run = |region: &mut Region, command| drop(region.execute::<Shipped>(&command, &mut Writes::new()));
    for (at, region) in regions.iter_mut().enumerate() {
        run(region, Command::Identify(at as u64));
    }
    for at in 0..2 {
        let link = regions[1 - at].link(1 - at);
        run(&mut regions[at], link);
        run(&mut regions[at], Command::Tidy(0));
    }
    regions[0].news::<Shipped>(&regions[1]).expect("a new link has a batch")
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

/// A prefix is new until the next tidying, which also removes a forgotten one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    New,
    Active,
    Forgotten,
}

/// A replicated prefix.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Prefix {
    key: Key,
    stage: Stage,
    /// The ids of the clusters that it is linked to.
    links: BTreeSet<u64>,
}

/// What the cluster must know of its links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Reference {
    has_id: bool,
    peers: BTreeMap<String, Peer>,
    /// Oldest first.
    prefixes: Vec<Prefix>,
}

impl Reference {
    /// Links these prefixes to a peer.
    fn link(&mut self, peer: &Peer, keys: &[Key], sizes: &Sizes) -> Result<(), Refusal> {
        // A cluster can be linked under only one name.
        if let Some(twin) = self.peers.values().find(|it| it.id == peer.id && it.name != peer.name) {
            return Err(Refusal::LinkedAs(twin.name.clone()));
        }

        // A name may pass to another cluster, but only together with all the prefixes that it has.
        let replaced = self.peers.insert(peer.name.clone(), peer.clone());
        if let Some(old) = replaced.filter(|old| old.id != peer.id) {
            for prefix in &mut self.prefixes {
                let was_linked = prefix.links.remove(&old.id);
                if was_linked && !keys.contains(&prefix.key) {
                    return Err(Refusal::NameTaken(prefix.key.clone()));
                }
            }
        }

        for key in keys {
            let is_too_large = self.prefixes.len() == sizes.prefixes_max || key.len() > 256;
            let overlaps = |old: &Prefix| old.key.starts_with(key) || key.starts_with(&old.key);
            match self.prefixes.iter_mut().find(|old| overlaps(old)) {
                // Tidying must remove the forgotten prefix first.
                Some(old) if old.stage == Stage::Forgotten => return Err(Refusal::Busy),
                Some(old) if old.key == *key => _ = old.links.insert(peer.id),
                Some(old) => return Err(Refusal::Overlaps(old.key.clone())),
                None if is_too_large => return Err(Refusal::TooLarge),
                None => self.prefixes.push(Prefix {
                    key: key.clone(),
                    stage: Stage::New,
                    links: [peer.id].into(),
                }),
            }
        }
        Ok(())
    }

    /// Ends the link to a peer for one prefix, or for all.
    fn unlink(&mut self, name: &str, key: Option<&Key>) -> Result<(), Refusal> {
        let id = self.peers.get(name).ok_or(Refusal::NotLinked)?.id;
        let mut was_linked = false;
        for prefix in &mut self.prefixes {
            if key.is_none_or(|key| prefix.key == *key) {
                was_linked |= prefix.links.remove(&id);
            }
        }
        if was_linked { Ok(()) } else { Err(Refusal::NotLinked) }
    }

    /// The state after a command, or the reason why the cluster must refuse it.
    fn after(mut self, command: &Command, own_id: u64, sizes: &Sizes) -> Result<Reference, Refusal> {
        match command {
            Command::Identify(_) => self.has_id = true,
            Command::Tidy(_) => {
                self.has_id = true;
                self.prefixes.retain(|prefix| prefix.stage != Stage::Forgotten);
                for prefix in &mut self.prefixes {
                    prefix.stage = Stage::Active;
                }
            }
            Command::Link { .. } if !self.has_id => return Err(Refusal::Busy),
            Command::Link { peer, .. } if peer.id == own_id => return Err(Refusal::Itself),
            Command::Link { peer, prefixes } => self.link(peer, prefixes, sizes)?,
            Command::Unlink { name, prefix } => self.unlink(name, prefix.as_ref())?,
            Command::Forget(key) => match self.prefixes.iter_mut().find(|prefix| prefix.key == *key) {
                None => return Err(Refusal::NotReplicated),
                Some(prefix) if prefix.links.is_empty() => prefix.stage = Stage::Forgotten,
                Some(_) => return Err(Refusal::StillLinked),
            },
            _ => unreachable!("no operator sends {command:?}"),
        }

        // A peer goes with its last prefix.
        self.peers.retain(|_, peer| self.prefixes.iter().any(|prefix| prefix.links.contains(&peer.id)));
        if self.peers.len() > sizes.links_max { Err(Refusal::TooLarge) } else { Ok(self) }
    }

    /// The production state in the form of the reference.
    fn of(state: &geo::State) -> Reference {
        let prefix = |space: &geo::Space| {
            let stage = match space.phase {
                Phase::Active => Stage::Active,
                Phase::Forgetting => Stage::Forgotten,
                _ => Stage::New,
            };
            let ids = BTreeSet::from_iter(space.links.iter().map(|link| link.peer));
            assert_eq!(ids.len(), space.links.len(), "a prefix has two links to one cluster");
            Prefix { key: space.prefix.clone(), stage, links: ids }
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
    /// The witness that the last step has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

/// Parses any step of the alphabet but `restore`.
fn parse(step: &str, own_id: u64) -> Command {
    match Vec::from_iter(step.split(' '))[..] {
        ["identify"] => Command::Identify(1),
        ["tidy"] => Command::Tidy(1),
        ["link", name, id, ref prefixes @ ..] => {
            // The address varies with the command, so that a second link to a peer can change it.
            let addresses = vec![prefixes.len().to_string()];
            let peer = Peer::new(name.to_owned(), id.parse().unwrap_or(own_id), addresses);
            let prefixes = prefixes.iter().map(|it| it.replace("long", &"l".repeat(257)).as_str().into());
            Command::Link { peer, prefixes: prefixes.collect() }
        }
        ["unlink", name, ref prefix @ ..] => {
            Command::Unlink { name: name.to_owned(), prefix: prefix.first().map(|it| (*it).into()) }
        }
        ["forget", prefix] => Command::Forget(prefix.into()),
        _ => panic!("unknown step {step:?}"),
    }
}

impl State {
    /// A restored cluster keeps its prefixes, and loses its id and all its links.
    fn restore(&mut self) {
        self.region = self.region.restored();
        self.reference.has_id = false;
        self.reference.peers.clear();
        for prefix in &mut self.reference.prefixes {
            prefix.links.clear();
        }
    }

    /// Applies a step to the cluster and to the reference, and compares their replies.
    fn perform(&mut self, step: &str) -> Result<(), Anomaly> {
        if step == "restore" {
            self.restore();
            return Ok(());
        }

        let before = self.region.state();
        let command = parse(step, before.id);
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

        // Once a cluster has an id, no command changes it.
        ensure!(links_match, [0, after.id].contains(&before.id), "the id has changed");
        match expected {
            Ok(reference) => self.reference = reference,
            Err(Refusal::TooLarge) if step.starts_with("link r") => self.shown = Some("too_many_links"),
            Err(Refusal::TooLarge) if step.ends_with('c') => self.shown = Some("too_many_prefixes"),
            Err(Refusal::NameTaken(_)) => self.shown = Some("name_is_taken"),
            Err(_) => {}
        }
        self.check_origins(&before, &after)
    }

    /// A new id or origin must differ from all earlier ones, or a peer would take new writes for ones that it has
    /// merged. A prefix keeps its origin for as long as the cluster keeps its id.
    fn check_origins(&mut self, before: &geo::State, after: &geo::State) -> Result<(), Anomaly> {
        let is_new = before.id == after.id || self.origins.insert(after.id) || before.spaces.is_empty();
        ensure!(origins_are_unique, is_new, "a restored cluster has an old id");
        for space in &after.spaces {
            let old = before.space(&space.prefix).filter(|_| before.id == after.id).map(|it| it.origin);
            let is_valid = match old {
                Some(old) => old == space.origin,
                None => self.origins.insert(space.origin),
            };
            ensure!(origins_are_unique, is_valid, "{:?} gets the origin {}", space.prefix, space.origin);
        }
        Ok(())
    }

    /// Compares everything that the cluster derives from its links with the reference.
    fn audit(&self, batch: &Batch) -> Result<(), Anomaly> {
        let state = self.region.state();
        let Reference { has_id, prefixes, .. } = &self.reference;
        let found = Reference::of(&state);
        ensure!(links_match, found == self.reference, "the cluster has {found:?}, not {:?}", self.reference);

        // Tidying gives a restored cluster its id, activates new prefixes and removes forgotten ones.
        let is_due = prefixes.iter().any(|prefix| !has_id || prefix.stage != Stage::Active);
        ensure!(
            links_match,
            state.is_tidy_due::<Shipped>() == is_due,
            "tidying must be due exactly if it has work"
        );
        let is_replicating = geo::State::is_replicating(self.region.machine().engine()).expect(IN_MEMORY);
        ensure!(links_match, is_replicating != prefixes.is_empty(), "writes get a clock: {is_replicating}");

        for name in PREFIXES {
            self.check_pulls(&state, name, batch)?;
            self.check_leases(&state, name)?;
        }
        Ok(())
    }

    /// The cluster serves and sends pulls for the prefix `name` only over an active link. `batch` supplies a pull to
    /// vary.
    fn check_pulls(&self, state: &geo::State, name: &str, batch: &Batch) -> Result<(), Anomaly> {
        let view = self.region.machine().engine();
        let known = self.reference.prefixes.iter().find(|prefix| *prefix.key == *name.as_bytes());
        // The third pull is meant for another cluster.
        for (source, target) in [(state.id, 1), (state.id, 2), (state.id ^ 1, 1)] {
            let mut pull = batch.pull.clone();
            pull.source = source;
            pull.target = target;
            pull.prefix = name.into();

            let linked = known.filter(|prefix| prefix.links.contains(&target)).map(|prefix| prefix.stage);
            let expected = match linked {
                _ if source != state.id => Some(Refusal::OtherCluster),
                None => Some(Refusal::NotLinked),
                Some(Stage::Active) => None,
                Some(Stage::New | Stage::Forgotten) => Some(Refusal::Busy),
            };
            let found = geo::read_batch::<Shipped>(view, &pull).expect(IN_MEMORY).err();
            ensure!(only_links_are_served, found == expected, "{pull:?} gets {found:?}, not {expected:?}");

            let pulls = state.pull(target, name.as_bytes()).is_some();
            ensure!(
                only_links_are_served,
                pulls == (linked == Some(Stage::Active)),
                "the cluster pulls {name}: {pulls}"
            );
        }
        Ok(())
    }

    /// Leases are not replicated. So the cluster must detect a put with a lease under a replicated prefix, wherever in
    /// a command that put is.
    fn check_leases(&self, state: &geo::State, key: &str) -> Result<(), Anomaly> {
        let covers_key =
            |prefix: &&Prefix| key.as_bytes().starts_with(&prefix.key) && prefix.stage != Stage::Forgotten;
        let replicated = self.reference.prefixes.iter().find(covers_key);
        for text in [
            "put _ lease 1",
            "txn put _ lease 1, put z lease 1",
            "txn get z else (put _ lease 1)",
            "new put _",
        ] {
            let found = state.leased_prefix(&script::command(&text.replace('_', key), ""));
            let expected = replicated.filter(|_| text.contains("lease")).map(|prefix| &prefix.key);
            ensure!(leases_stay_outside, found == expected, "`{text}` of {key} is within {found:?}");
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
        // Level 1 refuses every command of links. The first one is skipped, as it only wraps an ordinary write.
        for command in one_command_of_each_kind().iter().skip(1) {
            let reply = Region::default().execute::<Shipped>(command, &mut Writes::new())?;
            ensure!(
                links_match,
                reply == Some(Reply::Refused(Refusal::LevelTooLow)),
                "level 1 answers {reply:?}"
            );
        }

        // A batch waits exactly while its clock is more than the limit ahead of ours.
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
        if !has_effect && next.shown.is_none() && next.violation.is_none() {
            return None;
        }

        // A state that only shows a witness has the successors of its predecessor, so the search ends there.
        next.steps_left = if has_effect { state.steps_left - 1 } else { 0 };
        self.counters.count(usize::from(has_effect));
        Some(next)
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

impl Exhaustible for LinksModel {
    const KINDS: &'static [&'static str] = &["refused", "step"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
