//! The file beneath redb, with a checksum for every block. redb itself verifies its pages only during a repair.
//!
//! ```text
//! file    group…
//! group   a block of 1024 CRC-32Cs, then those 1024 blocks of 4 KiB
//! ```
//!
//! redb copies on write, so a crash can tear only blocks that no commit refers to yet. Rewriting a block of checksums keeps
//! those of all other blocks. The exception is redb's header in block 0, which is overwritten in place. It fits into
//! one sector. That sector ends with the least length of the file, because redb panics on a truncated one, and with its own
//! checksum.
//!
//! Writes are collected and go to the file in long runs. If the disk is full they stay in memory, and the sync waits for
//! space, because redb cannot go on after an error. A read-only file keeps its writes in memory for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, fs, io};

use super::store::Role;
use crate::core::codec::{Reader, crc32c};
use crate::server::node::storage::disk::any::AnyFile;
use crate::server::node::storage::disk::{DiskFile, is_full};

const BLOCK_BYTES: usize = 4096;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// How many checksums fit into a block.
const GROUP_BLOCKS: u64 = BLOCK / 4;

/// Where block 0 has the least number of blocks, and its own checksum.
const HEADER_LENGTH_AT: usize = 500;
const HEADER_SUM_AT: usize = 508;

/// How many blocks are collected before they are written. So few stay in the processor's cache.
const PENDING_BLOCKS_MAX: usize = 128;

/// The system is told to write a run of this many blocks at once, so that the sync waits for less.
const EAGER_BLOCKS_MIN: usize = 16;

/// How many threads can read at once from a [`DiskFile`] that cannot be shared.
const READERS: usize = 4;

type Block = [u8; BLOCK_BYTES];

/// The handles through which threads read the file.
pub(super) enum Readers {
    /// A local file. No read waits for another.
    Shared(fs::File),
    /// A [`DiskFile`] need not be `Sync`, so each read takes a handle. The number is that of the next one to wait for.
    Pooled(Vec<Mutex<AnyFile>>, AtomicUsize),
}

impl Readers {
    pub(super) fn open(open: impl Fn() -> io::Result<AnyFile>) -> io::Result<Readers> {
        if let Some(file) = open()?.as_local() {
            return file.try_clone().map(Readers::Shared);
        }
        let files = (0..READERS).map(|_| open().map(Mutex::new)).collect::<io::Result<_>>()?;
        Ok(Readers::Pooled(files, AtomicUsize::new(0)))
    }

    fn with<T>(&self, read: impl FnOnce(&dyn DiskFile) -> T) -> T {
        match self {
            Readers::Shared(file) => read(file),
            Readers::Pooled(files, next) => {
                let idle = files.iter().find_map(|file| file.try_lock().ok());
                let file = match idle {
                    Some(file) => file,
                    None => lock(&files[next.fetch_add(1, Ordering::Relaxed) % READERS]),
                };
                read(&*file)
            }
        }
    }
}

pub(super) struct Blocks {
    role: Arc<Role>,
    readers: Readers,
    /// Whether the files bypass the page cache, and so need aligned buffers.
    is_direct: bool,
    /// `None` if the file is read-only.
    writer: Option<Mutex<AnyFile>>,
    state: Mutex<State>,
    first_error: OnceLock<io::Error>,
}

/// No I/O happens under the lock of this state.
#[derive(Default)]
struct State {
    length_blocks: u64,
    /// The blocks that the file does not have yet, by their place in the file.
    pending: BTreeMap<u64, Arc<[u8]>>,
    /// The checksums of each group that was used.
    sums: BTreeMap<u64, Box<Block>>,
    /// The groups whose checksums have changed since the last sync.
    changed: BTreeSet<u64>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The place of a block in the file.
fn place(block: u64) -> u64 {
    block + block / GROUP_BLOCKS + 1
}

/// The place of a group's checksums.
fn sums_place(group: u64) -> u64 {
    group * (GROUP_BLOCKS + 1)
}

/// Where a block's checksum is among those of its group.
fn sum_range(block: u64) -> std::ops::Range<usize> {
    let at = (block % GROUP_BLOCKS) as usize * 4;
    at..at + 4
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the file is truncated")
}

/// An error with the same kind and message.
fn duplicate(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// A buffer of `blocks` blocks at the alignment that direct I/O needs.
fn aligned(buffer: &mut Vec<u8>, blocks: usize) -> &mut [u8] {
    buffer.resize((blocks + 1) * BLOCK_BYTES, 0);
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    &mut buffer[start..start + blocks * BLOCK_BYTES]
}

/// Linux answers this advice by writing dirty pages in the background, and keeps them. A failure shows at the sync.
#[cfg(target_os = "linux")]
fn begin_writeback(file: &fs::File, offset: u64, length_bytes: usize) {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    _ = posix_fadvise(file, offset as _, length_bytes as _, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

#[cfg(not(target_os = "linux"))]
fn begin_writeback(_: &fs::File, _: u64, _: usize) {}

impl Blocks {
    pub(super) fn new(
        role: Arc<Role>,
        readers: Readers,
        writer: Option<AnyFile>,
        is_direct: bool,
    ) -> io::Result<Blocks> {
        let places = readers.with(|file| file.length_bytes())? / BLOCK;
        let state = State { length_blocks: places - places.div_ceil(GROUP_BLOCKS + 1), ..State::default() };
        Ok(Blocks {
            role,
            readers,
            is_direct,
            writer: writer.map(Mutex::new),
            state: Mutex::new(state),
            first_error: OnceLock::new(),
        })
    }

    pub(super) fn length_bytes(&self) -> u64 {
        lock(&self.state).length_blocks * BLOCK
    }

    pub(super) fn disk_bytes(&self) -> io::Result<u64> {
        self.readers.with(|file| file.allocated_bytes())
    }

    /// Remembers the first error that passes.
    pub(super) fn noted(&self, outcome: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &outcome {
            self.first_error.get_or_init(|| duplicate(error));
        }
        outcome
    }

    pub(super) fn first_error(&self) -> Option<io::Error> {
        self.first_error.get().map(duplicate)
    }

    /// The file to write to, unless it is read-only.
    fn writer(&self) -> io::Result<Option<MutexGuard<'_, AnyFile>>> {
        if self.role.is_closed.load(Ordering::Relaxed) {
            return Err(io::Error::other("the store is closed"));
        }
        Ok(self.writer.as_ref().map(lock))
    }

    /// Locks the state, with the checksums of this group in it.
    fn state_with(&self, group: u64) -> io::Result<MutexGuard<'_, State>> {
        let state = lock(&self.state);
        if state.sums.contains_key(&group) {
            return Ok(state);
        }
        drop(state);
        let mut buffer = Vec::new();
        let sums = aligned(&mut buffer, 1);
        match self.readers.with(|file| file.read_at(sums_place(group) * BLOCK, sums)) {
            // A read-only file keeps its new blocks in memory and does not grow, so it may end before this group.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => sums.fill(0),
            outcome => outcome?,
        }
        let mut state = lock(&self.state);
        state
            .sums
            .entry(group)
            .or_insert_with(|| Box::new(Block::try_from(&*sums).expect("it is one block")));
        Ok(state)
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let end = offset + out.len() as u64;
        if end > self.length_bytes() {
            return Err(truncated());
        }
        let is_whole = offset.is_multiple_of(BLOCK) && out.len().is_multiple_of(BLOCK_BYTES);
        if is_whole && !self.is_direct {
            return self.read_blocks(offset / BLOCK, out);
        }
        let first = offset / BLOCK;
        let mut buffer = Vec::new();
        let blocks = aligned(&mut buffer, (end.div_ceil(BLOCK) - first) as usize);
        self.read_blocks(first, blocks)?;
        out.copy_from_slice(&blocks[(offset % BLOCK) as usize..][..out.len()]);
        Ok(())
    }

    fn read_blocks(&self, first: u64, blocks: &mut [u8]) -> io::Result<()> {
        let mut done = 0;
        while done < blocks.len() {
            done += self.read_run(first + (done / BLOCK_BYTES) as u64, &mut blocks[done..])?;
        }
        Ok(())
    }

    /// Reads and verifies as many blocks from `first` on as one read can. Returns the number of bytes.
    fn read_run(&self, first: u64, out: &mut [u8]) -> io::Result<usize> {
        debug_assert!(
            out.len() >= BLOCK_BYTES && out.len().is_multiple_of(BLOCK_BYTES),
            "a run has whole blocks"
        );
        let group = first / GROUP_BLOCKS;
        let state = self.state_with(group)?;
        // The checksums of the next group lie between its blocks and these, so a run ends with its group.
        let mut count = (out.len() as u64 / BLOCK).min(GROUP_BLOCKS - first % GROUP_BLOCKS);
        // The file's copy of a pending block is out of date, so a run also ends before such a block.
        match state.pending.range(place(first)..place(first) + count).next() {
            Some((at, block)) if *at == place(first) => {
                out[..BLOCK_BYTES].copy_from_slice(&block[..]);
                return Ok(BLOCK_BYTES);
            }
            Some((at, _)) => count = at - place(first),
            None => {}
        }
        let sums = state.sums[&group][sum_range(first).start..][..count as usize * 4].to_vec();
        drop(state);

        let out = &mut out[..count as usize * BLOCK_BYTES];
        self.readers.with(|file| file.read_at(place(first) * BLOCK, out))?;
        for ((block, bytes), sum) in (first..).zip(out.chunks_mut(BLOCK_BYTES)).zip(sums.chunks(4)) {
            let is_intact =
                if block == 0 { self.verify_header(bytes)? } else { crc32c(bytes).to_le_bytes() == *sum };
            if !is_intact {
                let reason =
                    format!("the block at byte {} is damaged: checksum mismatch", place(block) * BLOCK);
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
        Ok(out.len())
    }

    /// Returns whether block 0 is intact, and erases the fields that redb has not written.
    ///
    /// # Errors
    /// The file is shorter than the header demands.
    fn verify_header(&self, block: &mut [u8]) -> io::Result<bool> {
        let (header, sum) = block[..HEADER_SUM_AT + 4].split_at(HEADER_SUM_AT);
        let is_intact = crc32c(header).to_le_bytes() == *sum;
        if is_intact {
            let blocks_min = Reader::new(&header[HEADER_LENGTH_AT..]).u64()?;
            if blocks_min * BLOCK > self.length_bytes() {
                return Err(truncated());
            }
        }
        block[HEADER_LENGTH_AT..].fill(0);
        Ok(is_intact)
    }

    /// Block 0: redb's header, the present length of the file, and their checksum.
    fn header_block(&self, header: &[u8]) -> Block {
        let mut block = [0; BLOCK_BYTES];
        block[..header.len()].copy_from_slice(header);
        let length = (self.length_bytes() / BLOCK).to_le_bytes();
        block[HEADER_LENGTH_AT..HEADER_SUM_AT].copy_from_slice(&length);
        let sum = crc32c(&block[..HEADER_SUM_AT]).to_le_bytes();
        block[HEADER_SUM_AT..HEADER_SUM_AT + 4].copy_from_slice(&sum);
        block
    }

    /// Writes whole blocks, or the header.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.writer()?;
        if offset == 0 && bytes.len() <= HEADER_LENGTH_AT {
            let block = self.header_block(bytes);
            lock(&self.state).pending.insert(place(0), Arc::new(block));
            return Ok(());
        }
        let (blocks, rest) = bytes.as_chunks::<BLOCK_BYTES>();
        if offset == 0 || !offset.is_multiple_of(BLOCK) || !rest.is_empty() {
            return Err(io::Error::other(format!("{} bytes at {offset} are not whole blocks", bytes.len())));
        }
        let mut pending = 0;
        for (block, bytes) in (offset / BLOCK..).zip(blocks) {
            let group = block / GROUP_BLOCKS;
            let sum = crc32c(bytes).to_le_bytes();
            let bytes = Arc::from(&bytes[..]);
            let mut state = self.state_with(group)?;
            state.sums.get_mut(&group).expect("they are loaded")[sum_range(block)].copy_from_slice(&sum);
            state.changed.insert(group);
            state.pending.insert(place(block), bytes);
            pending = state.pending.len();
        }
        let Some(file) = &mut file else { return Ok(()) };
        if pending < PENDING_BLOCKS_MAX || self.role.monitor.is_full() {
            return Ok(());
        }
        match self.drain(file) {
            // redb holds locks that readers need, so only the sync may wait.
            Err(error) if is_full(&error) && self.role.is_live() => {
                self.role.monitor.is_full.store(true, Ordering::Relaxed);
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Writes the pending blocks to the file. They stay readable throughout.
    fn drain(&self, file: &mut AnyFile) -> io::Result<()> {
        let pending: Vec<_> =
            lock(&self.state).pending.iter().map(|(at, block)| (*at, Arc::clone(block))).collect();
        let mut buffer = Vec::new();
        let neighbours = pending.chunk_by(|(at, _), (next, _)| at + 1 == *next);
        for run in neighbours.flat_map(|run| run.chunks(PENDING_BLOCKS_MAX)) {
            let (first, _) = run[0];
            let offset = first * BLOCK;
            let bytes = aligned(&mut buffer, run.len());
            for (out, (_, block)) in bytes.chunks_mut(BLOCK_BYTES).zip(run) {
                out.copy_from_slice(block);
            }
            self.role.monitor.pulse.during(|| file.write_at(offset, bytes))?;
            let is_eager = run.len() >= EAGER_BLOCKS_MIN && !self.is_direct;
            if is_eager && let Some(local) = file.as_local() {
                self.role.monitor.pulse.during(|| begin_writeback(local, offset, bytes.len()));
            }
        }
        // Only the holder of the file adds blocks, so all that are pending now have been written.
        lock(&self.state).pending.clear();
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let Some(mut file) = self.writer()? else { return Ok(()) };
        let mut state = lock(&self.state);
        for group in std::mem::take(&mut state.changed) {
            let sums = Arc::from(&state.sums[&group][..]);
            state.pending.insert(sums_place(group), sums);
        }
        drop(state);
        self.role.with_space(|| self.drain(&mut file))?;
        self.role.monitor.pulse.during(|| file.sync())
    }

    pub(super) fn set_length(&self, length_bytes: u64) -> io::Result<()> {
        let blocks = length_bytes.div_ceil(BLOCK);
        let groups = blocks.div_ceil(GROUP_BLOCKS);
        let mut header = [0; HEADER_LENGTH_AT];
        let shrinks = length_bytes < self.length_bytes();
        if shrinks {
            self.read(0, &mut header)?;
        }
        let mut state = lock(&self.state);
        state.length_blocks = blocks;
        state.pending.split_off(&(blocks + groups));
        state.sums.split_off(&groups);
        state.changed.split_off(&groups);
        drop(state);
        // A file that is shorter than its header demands counts as truncated. So the header gets the new length first.
        if shrinks {
            self.write(0, &header)?;
            self.sync()?;
        }
        let Some(mut file) = self.writer()? else { return Ok(()) };
        self.role.with_space(|| file.set_length((blocks + groups) * BLOCK))?;
        // Otherwise a crash could keep later writes but not this length, and leave a length that redb never set.
        self.role.monitor.pulse.during(|| file.sync())
    }
}

impl fmt::Debug for Blocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.role.name)
    }
}
