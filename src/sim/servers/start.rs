//! How a simulated server starts from its directory. This is the counterpart of `node::group::Restored`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::marker::PhantomData;
use core::time::Duration;

use super::call::region_name;
use super::commands::needs_level_2;
use super::copier::Channels;
use super::engine::{Content, Engine, IN_MEMORY, meta};
use super::properties::{Property, Violation};
use super::repairs::Observer;
use super::server::{Directory, Process};
use super::snapshots::SnapshotFaults;
use super::stores::{Files, Flusher, State};
use super::{Audit, Release, Settings, Situation};
use crate::core::apply::{ApplyLoop, Flushable, replay};
use crate::core::auth::WatchGuard;
use crate::core::checkpoint::copy::Image;
use crate::core::codec::kv::ApplyError;
use crate::core::host::admission::{Admission, LogPosition};
use crate::core::host::metadata::Metadata;
use crate::core::host::turn::Waiters;
use crate::core::host::{Config, Effect, Host, Input, Output, Rules};
use crate::core::machine::Level;
use crate::core::machine::watch::Watchers;
use crate::core::raft::{Bytes, Index, NodeId, Raft};
use crate::core::replica::{Effects, Replica};
use crate::core::requests::quota::Quota;
use crate::core::state_machine::{self, StateMachine};
use crate::core::storage::conversion::Conversion;
use crate::core::storage::copier::Copier;
use crate::core::storage::store::{self, Refusal};

/// What a start needs besides the directory.
pub(super) struct Start<'a, E> {
    pub(super) id: NodeId,
    pub(super) settings: &'a Settings,
    /// An empty engine in memory.
    pub(super) empty: &'a Engine<E>,
    pub(super) release: Release,
    /// An old release ignores this.
    pub(super) is_on_disk: bool,
    pub(super) random: u64,
}

/// A process that no peer has admitted yet, the effects of its start, and its host's first input.
pub(super) type Started<E, H, M> = (Process<E, H, M>, Vec<Effect>, Option<Input>);

/// An engine, with its flusher if it is on disk, and with its image if it has started from one.
type Opened<E> = (Engine<E>, Option<Flusher>, Option<Image<Content>>);

fn metadata(id: NodeId, url: Option<&str>) -> Metadata {
    let url = url.map_or_else(|| format!("http://member-{}", id.0), Into::into);
    Metadata { name: format!("m{}", id.0), peer_urls: vec![url.clone()], told: url, ..Metadata::default() }
}

impl<E: Flushable> Start<'_, E> {
    fn is_on_disk(&self) -> bool {
        self.is_on_disk && self.release != Release::Old
    }

    /// Returns `None` if the member cannot use the directory. The caller must then discard the changes to it.
    pub(super) fn on<H: Rules, M: state_machine::Rules>(
        &self,
        directory: &mut Directory,
        audit: &mut impl Audit,
    ) -> Result<Option<Started<E, H, M>>, Violation> {
        let Start { settings, random, .. } = *self;
        let Some((engine, flusher, image)) = self.open_engine::<M>(directory, audit)? else {
            return Ok(None);
        };
        if let Some(segments) = &mut directory.segments {
            // An operator may have deleted a file of the archive.
            segments.reopen((random % 32) as usize);
        }
        let durable = directory.disk.synced();
        let mut store = StateMachine::<_, M>::open(engine);

        // An old release can neither replay an entry of level 2, nor open a snapshot of that level.
        let is_old = self.release == Release::Old;
        if is_old && durable.committed_up_to(directory.applied).any(needs_level_2) {
            return Ok(None);
        }
        let roster = replay(&mut store, durable, directory.applied, |_| Ok::<_, ApplyError>(()))
            .expect("simulated commands are valid");
        if is_old && meta(store.engine()).level > Level::FIRST {
            return Ok(None);
        }

        let report = store.take_report().expect(IN_MEMORY);
        let (admission, incarnation) =
            Admission::begin(directory.record.clone(), directory.positions.clone(), random);
        let Settings { flush_bytes, thresholds, is_recorded, .. } = *settings;
        let (replica, effects) = self.replica(directory, store.applied().index);
        let replay = is_recorded.then(|| Box::new(self.replica(directory, store.applied().index).0));
        let config = Config { timers: directory.timers.clone(), ..self.config(incarnation.generation) };
        let mut output = Output { journal: is_recorded.then(Vec::new), ..Output::default() };
        let mut process = Process {
            host: Host::start(Duration::ZERO, config, replica, effects, roster.clone(), &mut output),
            replay,
            waiters: Waiters::default(),
            admission,
            incarnation,
            position: LogPosition::by(durable),
            clock: Duration::ZERO,
            published: flusher.as_ref().map(|_| store.engine().clone()),
            apply: ApplyLoop::with_size_step(store, roster, flush_bytes, thresholds.size_step_bytes),
            flush_bytes,
            works_per_batch: settings.works_per_batch,
            awaits_flush: false,
            flusher,
            image,
            copier: Copier::default(),
            copy_channels: Channels::default(),
            conversion: Conversion::default(),
            quota: Quota {
                own_bytes: self.quota_bytes(),
                smallest_bytes: u64::MAX,
                compacts_history: settings.retention.bytes.is_some(),
            },
            over_quota: Vec::new(),
            fetch: None,
            watchers: Watchers::default(),
            guard: WatchGuard::default(),
            has_watch_work: false,
            apply_work: VecDeque::new(),
            snapshots: VecDeque::new(),
            reservation: None,
            is_disk_full: false,
            waiting: BTreeSet::new(),
            snapshot_faults: SnapshotFaults::default(),
            alerts: BTreeSet::new(),
            connections: BTreeSet::new(),
            seen: BTreeMap::new(),
            observer: Observer::default(),
        };
        directory.runs += 1;
        let effects = process.check_recording(output)?;
        Ok(Some((process, effects, report.map(Input::Machine))))
    }

    /// Bootstraps or restores the replica from the synced log. The store has applied the entries up to `applied`.
    fn replica<A: Clone + Ord>(
        &self,
        directory: &Directory,
        applied: Index,
    ) -> (Replica<Bytes, A, Raft>, Effects<Bytes, A>) {
        let &Settings { limits, snapshots, members, .. } = self.settings;
        let durable = directory.disk.synced();

        // Only the first start of an initial member bootstraps. Any other start restores what the log has.
        if self.id.0 <= members && directory.runs == 0 {
            Replica::bootstrap(self.id, limits, snapshots, durable)
        } else {
            Replica::restore(self.id, limits, snapshots, durable, applied)
        }
    }

    fn config(&self, generation: u64) -> Config {
        let Start { id, settings, release, .. } = *self;
        let initial_members = settings.initial_members().filter(|_| id.0 <= settings.members);
        Config {
            initial_members: initial_members.map(|id| (id, metadata(id, None))).collect(),
            ids_per_generation: settings.ids_per_generation,
            forwards_max: settings.forwards_max,
            max_level: settings.max_level(release),
            retention: settings.retention,
            is_on_disk: self.is_on_disk(),
            archive_bytes: settings.archive_bytes,
            is_spare: settings.is_spare(id) && release != Release::Old,
            is_sharded: settings.is_sharded,
            region: settings.region(id).filter(|_| release != Release::Old).map(region_name),
            capacity: settings.capacity_of(id).filter(|_| matches!(release, Release::Held | Release::Latest)),
            commit_delay: settings.commit_delay,
            thresholds: settings.thresholds,
            ..Config::new(
                settings.timeouts,
                generation,
                self.random,
                metadata(id, settings.peer_urls.get(&id).copied()),
            )
        }
    }

    /// Opens the configured engine at or after the log's snapshot. Returns `None` if the store exceeds the quota in memory.
    fn open_engine<M: state_machine::Rules>(
        &self,
        Directory { disk, stores, .. }: &mut Directory,
        audit: &mut impl Audit,
    ) -> Result<Option<Opened<E>>, Violation> {
        let Start { id, empty, .. } = *self;
        let log = disk.synced().clone();
        let is_on_disk = self.is_on_disk();
        let engine =
            if is_on_disk { store::Engine::OnDisk } else { store::Engine::InMemory(self.quota_bytes()) };
        let mut files =
            Files { id, is_on_disk, empty, disk, stores, has_converted: false, rules: PhantomData::<M> };
        let lineage = match store::open(&mut files, &log, engine) {
            Ok(State::Stored(lineage)) => lineage,
            Ok(State::Loaded(engine)) => return Ok(Some((engine, None, None))),
            Err(Refusal::TooLarge(..)) => return Ok(None),
            Err(Refusal::Failed(violation)) => return Err(violation),
            Err(refusal) => {
                let detail = format!("with a log from {} to {}: {refusal:?}", log.snapshot.last, log.last());
                return Err(Property::StoreSurvives.violated(format!("{id} cannot start {detail}")));
            }
        };
        if files.has_converted {
            audit.see(Situation::EngineConverted);
        }

        let lineage = stores.reopen(id, lineage);
        let content = Arc::clone(&stores.get(lineage).content);
        if !is_on_disk {
            let applied = content.head.position.applied.index;
            let engine = Engine::of_image(empty, Arc::unwrap_or_clone(content));
            let image = Image::new(Content::of(&engine), applied, lineage);
            return Ok(Some((engine, None, Some(image))));
        }
        let flusher = Flusher::new(lineage, self.settings.kept_rows_max, stores);
        Ok(Some((Engine::on_disk(empty, content, lineage), Some(flusher), None)))
    }

    fn quota_bytes(&self) -> u64 {
        self.settings.capacity_of(self.id).map_or(u64::MAX, |capacity| capacity.quota_bytes)
    }
}
