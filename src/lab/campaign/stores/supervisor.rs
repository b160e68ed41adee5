//! A member's directory and its processes: how they end and start, and how a new cluster is made of them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fmt, fs, io, process};

use super::disk::{Fault, Faults, FaultyDisk};
use super::history::History;
use super::member::{Context, Member, Promises};
use super::plan::{Action, Files, Sizes, Step};
use super::space::Demand;
use super::{Property, Situations, Stop};
use crate::core::checkpoint::is_checkpoint;
use crate::core::kv::View;
use crate::core::machine::Level;
use crate::core::raft::{Configuration, Durable, Index, NodeId};
use crate::core::random::Random;
use crate::server::node::storage::backup;
use crate::server::node::storage::bootstrap::{self, BEFORE, NewMember};
use crate::server::node::storage::contents::{Contents, contents};
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::simulated::SimulatedDisk;
use crate::server::node::storage::disk::{Directory, Disk, DiskFile, create_directory_for_owner};
use crate::server::node::storage::engine::{EngineKind, SharedEngine};
use crate::server::node::storage::layout::is_member_file;
use crate::server::node::storage::member_file::{self, Identity, Record};
use crate::server::node::storage::salvage::salvage;
use crate::server::node::storage::wal::{self, Wal};

const ID: NodeId = NodeId(1);

/// Where the files of a directory are.
enum Site {
    Simulated(SimulatedDisk),
    /// A temporary directory, which is removed with this value.
    Real(PathBuf),
}

impl Site {
    /// Creates an empty directory, and directs the faults to it.
    fn create(files: Files, faults: &Faults) -> io::Result<(Site, FaultyDisk)> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        if files == Files::Simulated {
            let simulated = SimulatedDisk::new();
            let disk = faults.attach(AnyDisk::new(simulated.clone()), Some(simulated.clone()));
            return Ok((Site::Simulated(simulated), disk));
        }
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = env::temp_dir().join(format!("dkv-sim-stores-{}-{number}", process::id()));
        create_directory_for_owner(&path)?;
        let site = Site::Real(path.clone());
        Ok((site, faults.attach(AnyDisk::new(Directory::take(&path)?), None)))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Site::Real(path) = self {
            drop(fs::remove_dir_all(path));
        }
    }
}

pub(super) struct Supervisor<'a> {
    /// `None` between two processes. It comes before the site, so that it ends first.
    member: Option<Member>,
    disk: FaultyDisk,
    site: Site,
    files: Files,
    faults: Faults,
    engine: EngineKind,
    demand: Demand,
    context: Context<'a>,
    show: &'a mut dyn FnMut(fmt::Arguments<'_>),
}

impl<'a> Supervisor<'a> {
    /// The directory of a member that was admitted and has no entries yet.
    pub(super) fn new(
        sizes: Sizes,
        files: Files,
        situations: &'a mut Situations,
        show: &'a mut dyn FnMut(fmt::Arguments<'_>),
    ) -> io::Result<Supervisor<'a>> {
        let faults = Faults::new(sizes.history_seed);
        let (site, disk) = Site::create(files, &faults)?;
        let log = Durable::genesis(ID, Configuration::of_voters([ID]));
        Wal::create(&disk, 1, &log, sizes.segment_bytes)?;
        member_file::create(&disk, &Record::new(Identity { cluster: 1, member: ID }, 1), Level::FIRST)?;
        let promises = Promises { cluster: 1, generation: 0, log, unacknowledged: None, recovery: None };
        let history = History::new(sizes.history_seed);
        let context = Context { sizes, history, promises, highest_uncommitted: Index::ZERO, situations };
        let engine = sizes.first_engine;
        Ok(Supervisor {
            member: None,
            disk,
            site,
            files,
            faults,
            engine,
            demand: Demand::default(),
            context,
            show,
        })
    }

    /// Takes a step. A member that is down starts first.
    pub(super) fn step(&mut self, Step { number, action, fault, mut random }: Step) -> Result<(), Stop> {
        (self.show)(format_args!("{number:4} {action:?}"));
        if let Some((fault, passing)) = fault {
            (self.show)(format_args!("     {fault:?} is due after {passing} operations"));
            self.faults.arm(fault, passing);
        }
        if action == Action::Restart {
            self.end_process(&mut random);
        }
        let outcome = self.start_if_down(&mut random);
        self.go_on_after(outcome, true, &mut random)?;
        if self.member.is_none() {
            return Ok(());
        }
        let outcome = self.perform(action, &mut random);
        // These build a whole store or directory, and cannot wait for space.
        let needs_space = matches!(action, Action::ReceiveSnapshot | Action::Restore | Action::Recover);
        self.go_on_after(outcome, needs_space, &mut random)
    }

    /// Cuts the power, and checks that the member works and gives back its space.
    pub(super) fn finish(mut self, mut random: Random) -> Result<(), Stop> {
        (self.show)(format_args!("     the run ends"));
        self.faults.disarm();
        self.end_process(&mut random);
        self.cut_power(&mut random);
        self.start_if_down(&mut random)?;
        self.perform(Action::Shrink, &mut random)
    }

    /// Ends the process if it has failed or was killed. Fails unless a fault explains that.
    fn go_on_after(
        &mut self,
        outcome: Result<(), Stop>,
        needs_space: bool,
        random: &mut Random,
    ) -> Result<(), Stop> {
        let struck = self.faults.struck();
        match outcome {
            Ok(()) if !struck.iter().any(|fault| fault.ends_process()) => return Ok(()),
            Ok(()) => {}
            Err(Stop::Failed(error)) => {
                // A running member waits for space, and must not exit.
                let mut fatal = struck.iter().filter(|fault| **fault != Fault::Full || needs_space);
                let is_explained = fatal.any(|fault| fault.has_caused(&error));
                if !is_explained {
                    return Err(Stop::Failed(error));
                }
                (self.show)(format_args!("     the process fails: {error}"));
            }
            Err(violation) => return Err(violation),
        }
        self.end_process(random);
        Ok(())
    }

    /// Ends the process, and sometimes the machine's cache with it.
    fn end_process(&mut self, random: &mut Random) {
        self.member = None;
        let struck = self.faults.take_struck();
        for fault in &struck {
            self.context.situations.count(fault.name());
        }
        if struck.contains(&Fault::PowerLoss) || random.chance(250) {
            return self.cut_power(random);
        }
        let Site::Simulated(disk) = &self.site else { return };
        if struck.contains(&Fault::FailedSync) {
            self.context.situations.count("restarts_that_kept_the_cache_after_a_failed_sync");
        }
        if random.chance(250) {
            (self.show)(format_args!("     the kernel evicts some pages"));
            disk.evict(random);
        }
    }

    fn cut_power(&mut self, random: &mut Random) {
        if let Site::Simulated(disk) = &self.site {
            (self.show)(format_args!("     the power is cut"));
            disk.crash(random);
            self.context.situations.count("power_cuts");
        }
    }

    fn start_if_down(&mut self, random: &mut Random) -> Result<(), Stop> {
        if self.member.is_some() {
            return Ok(());
        }
        let engine = self.files.engine(random);
        if random.chance(200) && engine != self.engine {
            self.engine = engine;
            self.context.situations.count("changes_of_the_engine");
        }
        (self.show)(format_args!("     a process starts with --engine {}", self.engine));
        self.member = Some(Member::start(&self.disk, self.engine, &mut self.context)?);
        self.context.situations.count(match self.engine {
            EngineKind::Memory => "starts_in_memory",
            EngineKind::Redb => "starts_on_redb",
            EngineKind::Fjall => "starts_on_fjall",
        });
        Ok(())
    }

    fn perform(&mut self, action: Action, random: &mut Random) -> Result<(), Stop> {
        let member = self.member.as_mut().expect("the member runs");
        let context = &mut self.context;
        match action {
            Action::Append => member.append(random.between(1, 8), context)?,
            Action::AppendUncommitted => member.append_uncommitted(random.between(1, 8), context)?,
            Action::Apply => member.apply(random.between(1, 30), context)?,
            Action::Flush => member.flush(context)?,
            Action::Snapshot => member.snapshot(*random.pick(&[0, 0, 2, 10]), context)?,
            Action::Sweep => member.sweep(random.between(1, 100) as usize)?,
            Action::MoveValues => member.move_values(context)?,
            Action::Rewrite => {
                for _ in 0..random.between(1, 6) {
                    member.rewrite(context)?;
                }
            }
            Action::BeginRead => member.begin_read(),
            Action::EndRead => member.end_read(context)?,
            Action::PrepareSpare => member.prepare_spare(context),
            Action::ReclaimLog => _ = member.wal.reclaim()?,
            Action::ReadArchive => member.read_archive(random, context)?,
            Action::UpdateMemberFile => member.update_member_file(context)?,
            Action::ReceiveSnapshot => member.receive_snapshot(random, context)?,
            Action::Copy => member.copy(random, context)?,
            // A process that has met a fault may have left a file, which its successor removes.
            Action::Shrink if self.faults.struck().iter().all(|fault| *fault == Fault::Full) => {
                self.faults.disarm();
                self.demand = member.shrink(context)?;
            }
            Action::Shrink | Action::Restart => {}
            Action::Restore => return self.restore(random),
            Action::Recover => return self.recover(random),
        }
        member.end_step()?;
        self.demand.check(member, context)
    }

    /// Applies the whole log, saves a backup, and ends the process. Returns the state that the backup holds.
    fn stop_with_backup(&mut self, random: &mut Random) -> Result<SharedEngine, Stop> {
        let member = self.member.as_mut().expect("the member runs");
        // This replaces the uncommitted entries, which a recovery would keep.
        member.append(1, &mut self.context)?;
        member.apply(u64::MAX, &mut self.context)?;
        let mut file = SimulatedDisk::new().create("backup")?;
        backup::write(member.machine.engine(), 1, &Configuration::default(), |chunk| {
            file.write_at(file.length_bytes()?, chunk)
        })?;
        self.end_process(random);
        let state = backup::read(&file)?.state;
        self.context.history.check("the backup", &state)?;
        Ok(state)
    }

    /// The only member of the next cluster.
    fn successor<'b>(&self, state: &'b SharedEngine) -> NewMember<'b> {
        let cluster = self.context.promises.cluster + 1;
        NewMember {
            identity: Identity { cluster, member: ID },
            members: [ID].into(),
            state,
            drawn: [cluster, cluster],
            segment_bytes: self.context.sizes.segment_bytes,
        }
    }

    /// Restores a backup into a new directory, and goes on with that one.
    fn restore(&mut self, random: &mut Random) -> Result<(), Stop> {
        let state = self.stop_with_backup(random)?;
        let successor = self.successor(&state);
        (self.site, self.disk) = Site::create(self.files, &self.faults)?;
        while let Err(error) = bootstrap::create_member(&self.disk, &successor) {
            self.go_on_after(Err(error.into()), true, random)?;
            self.context.situations.count("interrupted_restores");
            if self.has_restored_member()? {
                break;
            }
        }
        self.end_process(random);
        let (_, log) = wal::inspect(&self.disk.disk, |_| ()).map_err(io::Error::other)?;
        self.context.promises =
            Promises::of_new_cluster(successor.identity.cluster, state.position().applied, &log)?;
        self.context.situations.count("restores");
        Ok(())
    }

    /// Whether an interrupted restore has passed its commit point. Otherwise it must be refused, or have left nothing.
    fn has_restored_member(&self) -> Result<bool, Stop> {
        let disk = &self.disk.disk;
        match contents(disk)? {
            Contents::Unfinished(_) => Ok(false),
            Contents::Member => {
                // A start would do this before it serves.
                disk.sync_names()?;
                Ok(true)
            }
            Contents::Empty | Contents::Foreign(_) => {
                let mut names = disk.names()?;
                names.retain(|name| is_member_file(name));
                let detail = || format!("an interrupted restore has left {names:?} without its mark");
                Property::PromisesKept.require(names.is_empty(), detail).map(|()| false)
            }
        }
    }

    /// Makes the directory that of a new cluster, as `dkv recover` does.
    fn recover(&mut self, random: &mut Random) -> Result<(), Stop> {
        let member = self.member.as_ref().expect("the member runs");
        let discarded_copies = member.discarded_copies.clone();
        let mut last = self.stop_with_backup(random)?.position().applied;
        // Only a salvage can open a store outside a real directory.
        let can_read = self.files == Files::Real || !is_checkpoint(&self.context.promises.log.snapshot);
        let state = if random.chance(500) && can_read {
            bootstrap::read_survivor(&self.disk)?.state
        } else {
            // It would take a failed read for damage, so it gets none.
            let (survivor, findings) = salvage(&self.disk.disk)?;
            let detail = || format!("the salvage of an intact directory reports {findings:?}");
            // After a power cut the end marker may be missing, and the salvage must then warn of a possible loss.
            let lost_entries = findings.loss.map_or(0, |loss| loss.entries_min);
            Property::PromisesKept.require(lost_entries == 0, detail)?;
            // A power cut may bring back a complete copy. It has committed entries that the log lacks, so the salvage
            // must prefer it.
            if survivor.last > last && discarded_copies.contains(&survivor.last) {
                last = survivor.last;
            }
            survivor.state
        };
        let found = state.position().applied;
        Property::PromisesKept.require(found == last, || format!("a recovery finds {found}, not {last}"))?;
        self.context.history.check("the state that a recovery finds", &state)?;
        if let Site::Real(path) = &self.site {
            drop(fs::remove_dir_all(path.join(BEFORE)));
            create_directory_for_owner(&path.join(BEFORE))?;
        }

        self.context.promises.recovery = Some(last);
        let successor = self.successor(&state);
        bootstrap::replace(&self.disk, &successor).inspect_err(|_| {
            self.context.situations.count("interrupted_recoveries");
        })?;
        self.end_process(random);
        let (_, log) = wal::inspect(&self.disk.disk, |_| ()).map_err(io::Error::other)?;
        self.context.promises = Promises::of_new_cluster(successor.identity.cluster, last, &log)?;
        self.context.situations.count("recoveries");
        Ok(())
    }
}
