//! An in-memory disk that loses unsynced data in a crash, and injects faults.
//!
//! A crash keeps all synced data and any subset of the sectors of later writes. It keeps the directory entries of the last
//! [`sync_names`](super::Disk::sync_names) and a prefix of the later changes, as journaling file systems do.
//!
//! Every operation that changes the disk has a number. A test can count the operations of a workload and then fail each of
//! them in turn with [`SimulatedDisk::fail_at`].
//!
//! Left out: time. The disk is never slow or stuck.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Disk, DiskFile};
use crate::core::random::Random;

/// What a disk writes as a whole.
const SECTOR_BYTES: usize = 512;

/// A disk fault to inject with [`SimulatedDisk::fail_at`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// This operation and all later ones fail until [`SimulatedDisk::crash`]. The crash may keep part of a
    /// failed write.
    PowerLoss,
    /// Only this operation fails, and it has no effect. As on Linux, a failed sync leaves the file's
    /// unsynced writes readable until the next crash, but no later sync stores them.
    Broken,
    /// Writes that extend a file fail from this operation until [`SimulatedDisk::free`].
    Full,
    /// From this operation on, syncs report success but persist nothing. No guarantee holds on such a disk.
    /// Tests use it to show what breaks.
    Lie,
}

/// An in-memory [`Disk`] with fault injection. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// By number, which is what names name.
    files: Vec<Content>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// What was made of the names since they were synced.
    unsynced_names: Vec<NameChange>,
    operations: u64,
    fault: Option<(u64, Fault)>,
    is_off: bool,
    is_full: bool,
    /// The most bytes that all named files may have.
    capacity_bytes: Option<usize>,
    is_lying: bool,
}

#[derive(Clone, Debug)]
enum NameChange {
    Add(String, usize),
    Rename(String, String),
    Remove(String),
}

#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

/// An open file of a [`SimulatedDisk`].
#[derive(Debug)]
pub struct SimulatedFile {
    disk: SimulatedDisk,
    number: usize,
}

impl SimulatedDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> SimulatedDisk {
        SimulatedDisk::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// The number of writes, syncs and directory changes so far.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Injects `fault` at the operation with this number, counting from 1. Replaces any fault set earlier.
    pub fn fail_at(&self, operation: u64, fault: Fault) {
        self.state().fault = Some((operation, fault));
    }

    /// Refuses writes that would take the named files beyond this size.
    #[cfg(test)]
    pub(crate) fn limit_to(&self, capacity_bytes: usize) {
        self.state().capacity_bytes = Some(capacity_bytes);
    }

    /// Ends a [`Fault::Full`].
    pub fn free(&self) {
        self.state().is_full = false;
    }

    /// Simulates a power failure and a reboot. `random` decides which unsynced changes survive. Do not use
    /// files that were open before.
    pub fn crash(&self, random: &mut Random) {
        let mut state = self.state();
        for content in &mut state.files {
            content.write_back(random);
            content.unsynced.clear();
        }
        let changes = std::mem::take(&mut state.unsynced_names);
        let kept = random.below(changes.len() as u64 + 1) as usize;
        let mut names = state.durable_names.clone();
        changes.into_iter().take(kept).for_each(|change| change.apply(&mut names));
        state.durable_names.clone_from(&names);
        for (number, content) in state.files.iter_mut().enumerate() {
            if names.values().any(|named| *named == number) {
                content.bytes.clone_from(&content.durable);
            } else {
                *content = Content::default();
            }
        }
        state.names = names;
        state.is_off = false;
        state.is_lying = false;
        state.fault = None;
    }

    /// Makes some unsynced writes durable, as the kernel may at any time.
    #[cfg(feature = "std")]
    pub(crate) fn write_back(&self, random: &mut Random) {
        for content in &mut self.state().files {
            content.write_back(random);
        }
    }

    /// Drops some clean pages from the cache. The writes that a failed sync has discarded are then no longer readable.
    #[cfg(feature = "std")]
    pub(crate) fn evict(&self, random: &mut Random) {
        const PAGE_BYTES: usize = 4096;
        let State { files, names, .. } = &mut *self.state();
        for number in names.values() {
            let content = &mut files[*number];
            if !content.unsynced.is_empty() {
                continue;
            }
            for (number, page) in content.bytes.chunks_mut(PAGE_BYTES).enumerate() {
                if random.chance(500) {
                    continue;
                }
                let stored = content.durable.get(number * PAGE_BYTES..).unwrap_or_default();
                let length = stored.len().min(page.len());
                page[..length].copy_from_slice(&stored[..length]);
                page[length..].fill(0);
            }
        }
    }

    /// Silently corrupts the durable content of a file, for example with a bit flip or a misdirected write.
    ///
    /// # Panics
    /// The file does not exist.
    pub fn damage(&self, name: &str, damage: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let number = state.names[name];
        let content = &mut state.files[number];
        damage(&mut content.durable);
        content.bytes.clone_from(&content.durable);
    }
}

impl Content {
    /// Stores all, none or some of the sectors of each unsynced write.
    fn write_back(&mut self, random: &mut Random) {
        for (offset, bytes) in &self.unsynced {
            let kept = random.below(3);
            for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                if kept == 0 || (kept == 1 && random.chance(500)) {
                    write(&mut self.durable, offset + number * SECTOR_BYTES, sector);
                }
            }
        }
    }
}

impl NameChange {
    fn apply(self, names: &mut BTreeMap<String, usize>) {
        match self {
            NameChange::Add(name, number) => {
                names.insert(name, number);
            }
            NameChange::Rename(from, to) => {
                let number = names.remove(&from).expect("a file is renamed after it was made");
                names.insert(to, number);
            }
            NameChange::Remove(name) => {
                names.remove(&name);
            }
        }
    }
}

fn write(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

fn broken(what: &str) -> io::Error {
    io::Error::other(format!("simulated: {what}"))
}

impl State {
    /// Fails if a file cannot grow to this length.
    fn require_space(&self, number: usize, length_bytes: usize) -> io::Result<()> {
        let added_bytes = length_bytes.saturating_sub(self.files[number].bytes.len());
        let used_bytes = || self.names.values().map(|number| self.files[*number].bytes.len()).sum::<usize>();
        let is_too_large = self.capacity_bytes.is_some_and(|capacity| used_bytes() + added_bytes > capacity);
        if added_bytes > 0 && (self.is_full || is_too_large) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// An operation begins. Returns how it fails, if it does but is to do something all the same.
    fn begin(&mut self) -> io::Result<Option<Fault>> {
        if self.is_off {
            return Err(broken("the power is off"));
        }
        self.operations += 1;
        match self.fault {
            Some((at, fault)) if at == self.operations => {
                match fault {
                    Fault::PowerLoss => self.is_off = true,
                    Fault::Full => self.is_full = true,
                    Fault::Lie => self.is_lying = true,
                    Fault::Broken => {}
                }
                Ok(Some(fault))
            }
            _ => Ok(None),
        }
    }

    fn change_names(&mut self, change: NameChange) -> io::Result<()> {
        match self.begin()? {
            Some(Fault::Broken) => return Err(broken("the directory cannot be changed")),
            fault => {
                self.unsynced_names.push(change.clone());
                change.apply(&mut self.names);
                if fault == Some(Fault::PowerLoss) {
                    return Err(broken("power failure"));
                }
            }
        }
        Ok(())
    }

    fn number(&self, name: &str) -> io::Result<usize> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("simulated: no file {name}"));
        self.names.get(name).copied().ok_or_else(missing)
    }
}

impl Disk for SimulatedDisk {
    type File = SimulatedFile;

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<SimulatedFile> {
        let number = self.state().number(name)?;
        Ok(SimulatedFile { disk: self.clone(), number })
    }

    fn create(&self, name: &str) -> io::Result<SimulatedFile> {
        let mut state = self.state();
        let number = state.files.len();
        state.files.push(Content::default());
        state.change_names(NameChange::Add(name.to_owned(), number))?;
        Ok(SimulatedFile { disk: self.clone(), number })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.number(from)?;
        state.change_names(NameChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.number(name)?;
        state.change_names(NameChange::Remove(name.to_owned()))
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.state();
        if let Some(Fault::PowerLoss | Fault::Broken) = state.begin()? {
            return Err(broken("a directory sync failed"));
        }
        if state.is_lying {
            return Ok(());
        }
        state.unsynced_names.clear();
        state.durable_names = state.names.clone();
        Ok(())
    }
}

impl DiskFile for SimulatedFile {
    fn length_bytes(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.number].bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let state = self.disk.state();
        let content = &state.files[self.number].bytes;
        let found = usize::try_from(offset).ok().and_then(|from| content.get(from..from + bytes.len()));
        bytes.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let fault = state.begin()?;
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
        state.require_space(self.number, offset + bytes.len())?;
        let content = &mut state.files[self.number];
        if fault == Some(Fault::Broken) {
            return Err(broken("a write failed"));
        }
        write(&mut content.bytes, offset, bytes);
        content.unsynced.push((offset, bytes.to_vec()));
        if fault == Some(Fault::PowerLoss) { Err(broken("power failure")) } else { Ok(()) }
    }

    /// The new length is durable at once. A failed call has no effect.
    fn set_length(&mut self, length_bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        if let Some(Fault::PowerLoss | Fault::Broken) = state.begin()? {
            return Err(broken("the length cannot be changed"));
        }
        let length = usize::try_from(length_bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        state.require_space(self.number, length)?;
        let content = &mut state.files[self.number];
        content.bytes.resize(length, 0);
        content.durable.resize(length, 0);
        content
            .unsynced
            .iter_mut()
            .for_each(|(offset, bytes)| bytes.truncate(length.saturating_sub(*offset)));
        content.unsynced.retain(|(_, bytes)| !bytes.is_empty());
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut state = self.disk.state();
        let fault = state.begin()?;
        if state.is_lying {
            return Ok(());
        }
        let content = &mut state.files[self.number];
        match fault {
            Some(Fault::PowerLoss) => return Err(broken("power failure")),
            Some(Fault::Broken) => {
                content.unsynced.clear();
                return Err(broken("a sync failed"));
            }
            _ => {}
        }
        for (offset, bytes) in std::mem::take(&mut content.unsynced) {
            write(&mut content.durable, offset, &bytes);
        }
        Ok(())
    }
}
