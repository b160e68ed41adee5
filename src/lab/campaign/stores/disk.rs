//! A disk that injects one fault at a time into a simulated disk or a real directory.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;

use crate::core::random::Random;
use crate::server::node::storage::disk::any::{AnyDisk, AnyFile};
use crate::server::node::storage::disk::simulated::{self, SimulatedDisk};
use crate::server::node::storage::disk::{Disk, DiskFile};

/// A full disk refuses up to this many writes. A member waits for space, so the fault must end by itself.
const REFUSALS_MAX: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process dies before an operation.
    Kill,
    /// The power fails during an operation. On real files this is a kill.
    PowerLoss,
    /// One write, rename or removal fails.
    FailedChange,
    /// One sync fails after it has stored any part of its writes.
    FailedSync,
    /// The same with the error of a full disk, as on a thin volume.
    SyncWithoutSpace,
    /// No file can grow for a while.
    Full,
    FailedRead,
}

impl Fault {
    pub(super) const ALL: [Fault; 7] = [
        Fault::Kill,
        Fault::PowerLoss,
        Fault::FailedChange,
        Fault::FailedSync,
        Fault::SyncWithoutSpace,
        Fault::Full,
        Fault::FailedRead,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kills",
            Fault::PowerLoss => "power_losses",
            Fault::FailedChange => "failed_changes",
            Fault::FailedSync => "failed_syncs",
            Fault::SyncWithoutSpace => "syncs_without_space",
            Fault::Full => "full_disks",
            Fault::FailedRead => "failed_reads",
        }
    }

    fn can_hit(self, operation: Operation) -> bool {
        match self {
            Fault::Kill | Fault::PowerLoss => operation != Operation::Read,
            Fault::FailedChange => matches!(operation, Operation::Change | Operation::Growth),
            Fault::FailedSync | Fault::SyncWithoutSpace => operation == Operation::Sync,
            Fault::Full => operation == Operation::Growth,
            Fault::FailedRead => operation == Operation::Read,
        }
    }

    /// The storage code tells errors apart by their kind and by the system's text, so this one has both.
    fn error(self) -> io::Error {
        let is_full = matches!(self, Fault::Full | Fault::SyncWithoutSpace);
        let cause = io::Error::from(if is_full { Errno::ENOSPC } else { Errno::EIO });
        io::Error::new(cause.kind(), format!("injected {self:?}: {cause}"))
    }

    /// Whether an error passes on that of this fault.
    pub(super) fn has_caused(self, error: &io::Error) -> bool {
        error.to_string().contains(&self.error().to_string())
    }

    pub(super) fn ends_process(self) -> bool {
        matches!(self, Fault::Kill | Fault::PowerLoss)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Change,
    /// A change that makes a file longer.
    Growth,
    Sync,
}

struct State {
    simulated: Option<SimulatedDisk>,
    random: Random,
    /// The next fault, and how many operations pass before it.
    armed: Option<(Fault, u64)>,
    /// How many more writes the full disk refuses.
    refusals: u64,
    /// The faults that the current process has met.
    struck: Vec<Fault>,
}

/// The faults of one run. Clones share them.
#[derive(Clone)]
pub(super) struct Faults(Arc<Mutex<State>>);

impl Faults {
    pub(super) fn new(seed: u64) -> Faults {
        let state = State {
            simulated: None,
            random: Random::new(seed),
            armed: None,
            refusals: 0,
            struck: Vec::new(),
        };
        Faults(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Directs the faults to this disk. `simulated` is the same disk, unless it is real.
    pub(super) fn attach(&self, disk: AnyDisk, simulated: Option<SimulatedDisk>) -> FaultyDisk {
        self.state().simulated = simulated;
        FaultyDisk { disk, faults: self.clone() }
    }

    /// Replaces the next fault.
    pub(super) fn arm(&self, fault: Fault, passing: u64) {
        self.state().armed = Some((fault, passing));
    }

    /// Cancels the next fault, and frees the disk.
    pub(super) fn disarm(&self) {
        let mut state = self.state();
        state.armed = None;
        state.refusals = 0;
    }

    /// The faults that the current process has met.
    pub(super) fn struck(&self) -> Vec<Fault> {
        self.state().struck.clone()
    }

    /// Forgets the faults of a process that has ended, and returns them.
    pub(super) fn take_struck(&self) -> Vec<Fault> {
        let mut state = self.state();
        state.refusals = 0;
        std::mem::take(&mut state.struck)
    }

    /// Performs an operation, unless a fault hits it.
    fn run<T>(&self, operation: Operation, perform: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state();
        if let Some(fault) = state.struck.last().filter(|fault| fault.ends_process()) {
            return Err(fault.error());
        }
        let Some(fault) = state.next_fault(operation) else { return perform() };
        let State { simulated, random, .. } = &mut *state;
        let inner_fault = match fault {
            Fault::PowerLoss => Some(simulated::Fault::PowerLoss),
            Fault::FailedSync | Fault::SyncWithoutSpace => Some(simulated::Fault::Broken),
            Fault::Kill | Fault::FailedChange | Fault::Full | Fault::FailedRead => None,
        };
        // Only the simulated disk knows what such an operation leaves behind.
        if let (Some(disk), Some(inner_fault)) = (simulated, inner_fault) {
            disk.write_back(random);
            disk.fail_at(disk.operations() + 1, inner_fault);
            drop(perform());
        }
        Err(fault.error())
    }
}

impl State {
    fn next_fault(&mut self, operation: Operation) -> Option<Fault> {
        if operation == Operation::Growth && self.refusals > 0 {
            self.refusals -= 1;
            return Some(Fault::Full);
        }
        let (fault, passing) = self.armed.filter(|(fault, _)| fault.can_hit(operation))?;
        if passing > 0 {
            self.armed = Some((fault, passing - 1));
            return None;
        }
        self.armed = None;
        self.struck.push(fault);
        if fault == Fault::Full {
            self.refusals = self.random.below(REFUSALS_MAX);
        }
        Some(fault)
    }
}

#[derive(Clone)]
pub(super) struct FaultyDisk {
    /// The same disk without faults, for the checks.
    pub(super) disk: AnyDisk,
    faults: Faults,
}

pub(super) struct FaultyFile {
    file: AnyFile,
    faults: Faults,
}

impl Disk for FaultyDisk {
    type File = FaultyFile;

    fn names(&self) -> io::Result<Vec<String>> {
        self.faults.run(Operation::Read, || self.disk.names())
    }

    fn open(&self, name: &str) -> io::Result<FaultyFile> {
        let file = self.faults.run(Operation::Read, || self.disk.open(name))?;
        Ok(FaultyFile { file, faults: self.faults.clone() })
    }

    fn create(&self, name: &str) -> io::Result<FaultyFile> {
        let file = self.faults.run(Operation::Growth, || self.disk.create(name))?;
        Ok(FaultyFile { file, faults: self.faults.clone() })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        // The simulated disk does not count the rename of a missing file, so a fault would hit a later operation.
        if !self.disk.names()?.iter().any(|name| name == from) {
            return self.disk.rename(from, to);
        }
        self.faults.run(Operation::Change, || self.disk.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if !self.disk.names()?.iter().any(|found| found == name) {
            return self.disk.remove(name);
        }
        self.faults.run(Operation::Change, || self.disk.remove(name))
    }

    fn sync_names(&self) -> io::Result<()> {
        self.faults.run(Operation::Sync, || self.disk.sync_names())
    }

    fn path(&self) -> Option<PathBuf> {
        self.disk.path()
    }
}

impl FaultyFile {
    /// The kind of a change that reaches up to this offset.
    fn change_up_to(&self, end: u64) -> io::Result<Operation> {
        Ok(if end > self.file.length_bytes()? { Operation::Growth } else { Operation::Change })
    }
}

impl DiskFile for FaultyFile {
    fn length_bytes(&self) -> io::Result<u64> {
        self.file.length_bytes()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.faults.run(Operation::Read, || self.file.read_at(offset, bytes))
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let operation = self.change_up_to(offset + bytes.len() as u64)?;
        self.faults.run(operation, || self.file.write_at(offset, bytes))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.faults.run(Operation::Sync, || self.file.sync())
    }

    fn set_length(&mut self, length_bytes: u64) -> io::Result<()> {
        let operation = self.change_up_to(length_bytes)?;
        self.faults.run(operation, || self.file.set_length(length_bytes))
    }
}
