//! Every history of one data directory: starts with any flags, a crash before any write, and lost files.
//!
//! No start may lose data, or make two clusters of one. The files of a recovery and of the log have crash tests of their
//! own, so each changes in one step here.

use dkv::host::admission::{Identity, Incarnation, Record};
use dkv::policy::directory::{self, Entry, Files, Flags, ForceMarker, Ignored, Peers, Refusal};
use dkv::raft::{Bytes, Configuration, Durable, NodeId, Term};

use super::choices::{Checked, Choices, Counted, explore, for_all};
use super::fixtures::id;

/// The member in the cluster that `--initial-cluster` lists, and in the one that the default flags describe.
const LISTED: Identity = Identity { cluster: 1, member: NodeId(2) };
const DEFAULT: Identity = Identity { cluster: 2, member: NodeId(1) };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    Crashed,
    LogIsMissing,
    HasReplicas,
}

/// What a member has promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Content {
    Nothing,
    Vote,
    Writes,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Log {
    content: Content,
    configuration: Configuration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Directory {
    record: Option<Record>,
    log: Option<Log>,
    /// The content of a recovery that has passed its commit point.
    recovered: Option<Content>,
    is_sharded: bool,
    is_joining: bool,
    force: Option<ForceMarker>,
    /// How many more writes the current start survives.
    writes_left: u8,
    /// Whether the current start has committed a recovery.
    has_recovered: bool,
}

fn record_of(identity: Identity) -> Record {
    Record { identity, start: Incarnation::default(), others: [].into() }
}

fn three_voters() -> Configuration {
    Configuration::of_voters([1, 2, 3].map(NodeId))
}

impl Directory {
    fn write(&mut self, change: impl FnOnce(&mut Directory)) -> Result<(), Stop> {
        let mut changed = self.clone();
        change(&mut changed);
        if changed != *self {
            changed.writes_left = self.writes_left.checked_sub(1).ok_or(Stop::Crashed)?;
            *self = changed;
        }
        Ok(())
    }

    fn content(&self) -> Content {
        self.recovered.or(self.log.as_ref().map(|log| log.content)).unwrap_or(Content::Nothing)
    }

    fn identity(&self) -> Option<Identity> {
        self.record.as_ref().map(|record| record.identity)
    }

    fn was_admitted(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.start.generation > 0)
    }

    fn is_unused(&self) -> bool {
        directory::is_unused(self.record.as_ref(), || {
            let mut durable = Durable::<Bytes>::empty();
            match self.log.as_ref()?.content {
                Content::Nothing => {}
                Content::Vote => durable.hard_state.term = Term(1),
                Content::Writes => {
                    durable.snapshot.last = id(5);
                    durable.purged = id(5);
                }
            }
            Some(durable)
        })
    }

    /// The steps of a start, in the order in which the server takes them. `entry` gets the outcome of the first.
    fn start(&mut self, start: Start, entry: &mut Option<Entry>) -> Result<(), Refusal<Stop>> {
        let Start { flags, has_shards_flag, joins_shards } = start;
        let flags = Flags { is_restart: flags.is_restart || self.has_member(), ..flags };
        let flagged = if flags.lists_members { LISTED } else { DEFAULT };
        let (identity, is_sharded) = match entry.insert(directory::prepare(self, flags)?) {
            Entry::Resume(record) => (record.identity, self.is_sharded),
            Entry::Bootstrap => (flagged, has_shards_flag),
            Entry::Join => (LISTED, joins_shards),
        };
        directory::mark_sharded(self, is_sharded, has_shards_flag)?;
        if self.log.is_none() {
            let members = (1..=if identity == LISTED { 3 } else { 1 }).map(NodeId);
            let genesis = directory::genesis(self.record.is_some(), flags.bootstraps, members)
                .ok_or(Stop::LogIsMissing)?;
            let configuration = Configuration::clone(&genesis.snapshot.configuration);
            self.write(|it| it.log = Some(Log { content: Content::Nothing, configuration }))?;
        }
        let mut record = self.record.clone().unwrap_or(record_of(identity));
        self.write(|it| it.record = Some(record.clone()))?;
        record.start.generation = 1;
        self.write(|it| it.record = Some(record))?;
        Ok(self.set_joining(false)?)
    }
}

impl Files for Directory {
    type Survivor = Content;
    type Error = Stop;

    fn finish(&mut self) -> Result<(), Stop> {
        if let Some(content) = self.recovered {
            // The new id differs from the old one. Two ids are enough for that.
            let cluster = if self.identity().is_some_and(|old| old.cluster == 3) { 4 } else { 3 };
            self.write(|it| {
                it.recovered = None;
                it.record = Some(record_of(Identity { cluster, member: NodeId(1) }));
                it.log = Some(Log { content, configuration: Configuration::of_voters([NodeId(1)]) });
            })?;
        }
        if self.is_unused() {
            self.write(|it| it.record = None)?;
            self.write(|it| it.log = None)?;
        }
        Ok(())
    }

    fn record(&self) -> Result<Option<Record>, Stop> {
        Ok(self.record.clone())
    }

    fn has_member(&self) -> bool {
        self.recovered.is_some() || ((self.record.is_some() || self.log.is_some()) && !self.is_unused())
    }

    fn configuration(&self) -> Result<Configuration, Stop> {
        self.read_survivor().map(|(_, configuration)| configuration)
    }

    fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    fn set_sharded(&mut self, is_sharded: bool) -> Result<(), Stop> {
        if !is_sharded && self.content() == Content::Writes {
            return Err(Stop::HasReplicas);
        }
        self.write(|it| it.is_sharded = is_sharded)
    }

    fn is_joining(&self) -> Result<bool, Stop> {
        Ok(self.is_joining)
    }

    fn set_joining(&mut self, is_joining: bool) -> Result<(), Stop> {
        self.write(|it| it.is_joining = is_joining)
    }

    fn force_marker(&self) -> Result<Option<ForceMarker>, Stop> {
        Ok(self.force)
    }

    fn set_force_marker(&mut self, marker: Option<ForceMarker>) -> Result<(), Stop> {
        self.write(|it| it.force = marker)
    }

    fn read_survivor(&self) -> Result<(Content, Configuration), Stop> {
        self.log.clone().map(|log| (log.content, log.configuration)).ok_or(Stop::LogIsMissing)
    }

    fn recover(&mut self, content: Content) -> Result<(), Stop> {
        self.write(|it| it.recovered = Some(content))?;
        self.has_recovered = true;
        self.finish()
    }

    fn warn(&mut self, _: Ignored) {}
}

#[derive(Clone, Copy)]
struct Start {
    flags: Flags,
    has_shards_flag: bool,
    /// Whether the cluster that it may join is sharded.
    joins_shards: bool,
}

/// A directory, and what its operator has asked for so far.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    directory: Directory,
    is_etcd: bool,
    is_running: bool,
    /// Whether `--force-new-cluster` has had its turn, and every start since has had the flag.
    force_is_spent: bool,
    /// Whether the flag must act: the directory has served without it, and nothing has acted on it since.
    force_is_due: bool,
    /// Whether the latest flags that named a cluster were those of a join that is not complete.
    is_joining: bool,
}

impl State {
    fn start(&mut self, choices: &mut Choices) -> Checked {
        let bootstraps = choices.flip("bootstraps");
        let lists_members = !bootstraps || choices.flip("lists members");
        let flags = Flags {
            bootstraps,
            lists_members,
            is_alone: !lists_members,
            forces: choices.flip("forces"),
            is_restart: !self.directory.has_member() && choices.flip("is emptied during the start"),
            stands_in_for_etcd: self.is_etcd,
        };
        let has_shards_flag = choices.flip("has --shards");
        let start =
            Start { flags, has_shards_flag, joins_shards: !bootstraps && choices.flip("joins shards") };
        let before = self.directory.clone();
        self.directory.writes_left =
            choices.pick("crashes after writes", &[u8::MAX, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
        let mut entry = None;
        let outcome = self.directory.start(start, &mut entry);
        self.is_running = outcome.is_ok();

        self.check_safety(&before, start, entry.as_ref())?;
        if outcome == Err(Refusal::Failed(Stop::Crashed)) {
            let succeeds = |directory: &Directory| {
                Directory { writes_left: u8::MAX, ..directory.clone() }.start(start, &mut None).is_ok()
            };
            ensure!(!succeeds(&before) || succeeds(&self.directory), "a crash makes the same flags fail");
        } else {
            let is_intact = before.was_admitted() && before.log.is_some() && before.recovered.is_none();
            let is_new = before == Directory::default() && !flags.is_restart;
            let must_start = (is_intact || is_new) && !flags.forces && !has_shards_flag;
            ensure!(!must_start || outcome.is_ok(), "an ordinary start fails with {outcome:?}");
        }

        let has_acted = std::mem::take(&mut self.directory.has_recovered) || entry.is_some();
        self.force_is_spent = flags.forces && (self.force_is_spent || has_acted);
        self.force_is_due = if flags.forces { self.force_is_due && !has_acted } else { self.is_running };
        self.is_joining = entry.map_or(self.is_joining, |entry| entry == Entry::Join) && !self.is_running;
        self.directory.writes_left = 0;
        Ok(())
    }

    fn check_safety(&self, before: &Directory, start: Start, entry: Option<&Entry>) -> Checked {
        let Start { flags, has_shards_flag, joins_shards } = start;
        let after = &self.directory;
        ensure!(after.content() >= before.content(), "a start loses {:?}", before.content());
        let has_promised = before.was_admitted() || before.content() > Content::Nothing;
        let has_peers = before.log.as_ref().is_some_and(|log| log.configuration.members().count() > 1);
        if after.has_recovered {
            ensure!(flags.forces && !self.force_is_spent, "a forgotten flag splits the cluster");
            ensure!(!before.is_sharded, "a recovery leaves the other groups behind");
        } else if has_promised && before.record.is_some() && before.recovered.is_none() {
            let is_same = after.identity() == before.identity() && after.is_sharded == before.is_sharded;
            ensure!(is_same && after.log == before.log, "a member becomes {after:?}");
            let is_ignored = flags.forces && self.force_is_due && has_peers && self.is_running;
            ensure!(!is_ignored, "--force-new-cluster has no effect");
        }
        let lacks_log = before.record.is_some() && before.log.is_none();
        ensure!(!lacks_log || after.log.is_none(), "a member that has lost its log gets a new one");
        ensure!(!flags.is_restart || entry.is_none(), "the flags of a restart create a member");

        let voters = after.log.as_ref().map_or(0, |log| log.configuration.voters.len());
        match entry {
            Some(Entry::Join) => {
                ensure!(!flags.bootstraps, "an initial member joins");
                ensure!(
                    after.content() == Content::Nothing && voters == 0,
                    "a member joins with {:?}",
                    after.log
                );
                ensure!(
                    !self.is_running || after.is_sharded == joins_shards,
                    "a newcomer has the wrong mark"
                );
            }
            Some(Entry::Bootstrap) => {
                ensure!(
                    !has_promised || (flags.is_alone && voters == 1),
                    "an unknown log meets other members"
                );
                let is_meant = flags.lists_members || !(self.is_etcd && self.is_joining);
                ensure!(
                    flags.bootstraps && is_meant,
                    "a member that was to join bootstraps a second cluster"
                );
                ensure!(
                    !self.is_running || after.is_sharded == has_shards_flag,
                    "a founder has the wrong mark"
                );
                ensure!(!self.is_running || has_promised || voters > 0, "a new cluster has no voters");
            }
            Some(Entry::Resume(_)) => {
                ensure!(has_promised || lacks_log, "a member that was never admitted keeps its old flags");
            }
            None => {}
        }
        ensure!(!(self.is_running && has_shards_flag) || after.is_sharded, "--shards is ignored");
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Start,
    Promise(Content),
    /// Other members join, or a newcomer learns of them.
    Grow,
    LoseRecord,
    LoseLog,
    /// `rm -r DIRECTORY/*`, which leaves the hidden files.
    Wipe,
}

pub(super) fn starts() -> Counted {
    use Action::*;
    let log = Log { content: Content::Writes, configuration: three_voters() };
    let restored = Directory { record: Some(record_of(LISTED)), log: Some(log), ..Directory::default() };
    let initial = [Directory::default(), restored].into_iter().flat_map(|directory| {
        [false, true].map(|is_etcd| State { directory: directory.clone(), is_etcd, ..State::default() })
    });
    let actions = [Start, Promise(Content::Vote), Promise(Content::Writes), Grow, LoseRecord, LoseLog, Wipe];
    explore(initial, usize::MAX, |state, choices| {
        let directory = &mut state.directory;
        match (choices.pick("action", &actions), &mut directory.log) {
            (Start, _) => return state.start(choices),
            (Promise(content), Some(log)) if state.is_running => log.content = log.content.max(content),
            (Grow, Some(log)) if state.is_running => {
                *log = Log { content: Content::Writes, configuration: three_voters() }
            }
            (LoseRecord, _) if directory.recovered.is_none() => directory.record = None,
            (LoseLog, log) if directory.recovered.is_none() => *log = None,
            (Wipe, _) => {
                *directory = Directory {
                    is_joining: directory.is_joining,
                    force: directory.force,
                    ..Directory::default()
                }
            }
            _ => {}
        }
        let is_intact = directory.record.is_some() && directory.log.is_some();
        state.is_running &= is_intact;
        state.force_is_due &= is_intact;
        Ok(())
    })
}

/// A member that resumes takes from its flags only what belongs to its own cluster.
pub(super) fn resumes() -> Counted {
    for_all(|choices| {
        let mut record = record_of(LISTED);
        let met = choices.pick("has met", &[&[][..], &[2], &[1], &[2, 3]]);
        record.others.extend(met.iter().map(|id| (NodeId(*id), Incarnation::default())));
        let cluster = choices.pick("cluster in the flags", &[1, 2]);
        let flagged = Identity { cluster, member: NodeId(choices.pick("member in the flags", &[1, 2])) };
        let bootstraps = choices.flip("bootstraps");
        let lacks_address = choices.flip("lacks an address");
        let stored = choices.pick("stored members", &[0, 1, 2, 3]);

        let peers = directory::resume(&record, flagged, bootstraps, lacks_address, stored);
        let is_unreachable = lacks_address && flagged != LISTED && met.iter().any(|id| *id != 2);
        ensure!(peers.is_none() == is_unreachable, "the peers are {peers:?}");
        let is_founder = bootstraps && flagged == LISTED;
        let is_right = peers.is_none_or(|peers| match peers {
            Peers::Initial => is_founder,
            Peers::Stored => !is_founder && stored > 1,
            Peers::Positions => !is_founder && stored <= 1 && flagged.member == LISTED.member,
            Peers::Logged => stored <= 1 && flagged.member != LISTED.member,
        });
        ensure!(is_right, "the peers are {peers:?}");
        Ok(())
    })
}
