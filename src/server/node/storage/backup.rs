//! Backups: the store at one revision, in a file that can be verified by itself.
//!
//! ```text
//! snapshot file, as in a member's directory
//! zeros, so that the next field ends at a multiple of 512
//! "DKVSAVE1"  cluster u64  length of the snapshot file u64
//! SHA-256 of all before it
//! ```
//!
//! etcd's clients save the stream unchanged, and accept it if its length is a multiple of 512 plus 32. The metadata is at
//! the end because the length is unknown until the whole store has been streamed.
//!
//! Left out: compression and incremental backups.

use std::io;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use crate::core::codec::packet::snapshot_file;
use crate::core::codec::{Crc32c, Reader, Wire, Writer};
use crate::core::kv::{Batch, Engine, EngineError, Key, KeyRange, KeyValue, SESSION_TTL_ENTRIES, View};
use crate::core::machine::{
    self, Item, RowChange, Shipped, Table, TableEngine, Tables, extract_snapshot, read_items,
    rewrite_snapshot, write_snapshot,
};
use crate::core::raft::{Configuration, EntryId};
use crate::server::node::storage::disk::DiskFile;
use crate::server::node::storage::engine::SharedEngine;
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Head, More, Put, state};

const MAGIC: &[u8; 8] = b"DKVSAVE1";

/// The size of the fields between the padding and the hash.
const TRAILER_BYTES: u64 = 24;
const HASH_BYTES: u64 = 32;

/// The length without the hash is a multiple of this.
const BLOCK_BYTES: u64 = 512;

/// The magic number of bbolt, etcd's database, on little-endian machines. It follows the first page's header.
const ETCD_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const ETCD_MAGIC_OFFSET: u64 = 16;

/// The contents of a backup.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The id of the cluster that was backed up.
    pub cluster: u64,
    /// The configuration of that cluster.
    pub configuration: Configuration,
    /// The store.
    pub state: SharedEngine,
}

/// Encodes `view` as a backup and passes it to `take` in chunks.
///
/// # Errors
/// The engine or `take` failed.
pub fn write<E: From<EngineError>>(
    view: &SharedEngine,
    cluster: u64,
    configuration: &Configuration,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let [trailer, hash] = write_content(view, cluster, configuration, &mut take)?;
    take(&trailer)?;
    take(&hash)
}

/// As [`write`], but returns the last two chunks: the trailer and the SHA-256.
pub(crate) fn write_content<E: From<EngineError>>(
    view: &impl Tables,
    cluster: u64,
    configuration: &Configuration,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<[Vec<u8>; 2], E> {
    let mut length_bytes = 0;
    let mut hash = Sha256::new();
    let mut put = |chunk: &[u8]| {
        length_bytes += chunk.len() as u64;
        hash.update(chunk);
        take(chunk)
    };
    put(&snapshot_file(view.position().applied, configuration, &[]))?;
    write_snapshot::<Shipped, E>(view, CHUNK_BYTES, &mut put)?;
    let used = (length_bytes + TRAILER_BYTES) % BLOCK_BYTES;
    let mut end = vec![0; ((BLOCK_BYTES - used) % BLOCK_BYTES) as usize];
    end.extend_from_slice(MAGIC);
    end.put_u64(cluster);
    end.put_u64(length_bytes);
    assert!(has_sha256(length_bytes + end.len() as u64 + HASH_BYTES), "etcd's clients accept this length");
    hash.update(&end);
    Ok([end, hash.finalize().to_vec()])
}

/// The length of a backup without its SHA-256. A store in memory is encoded once for this.
///
/// A store on disk may take minutes to read, so the result is an upper bound then. The size of a store allows more for
/// each key and row than their encoding takes.
pub(crate) fn content_bytes(view: &SharedEngine, configuration: &Configuration) -> Result<u64, EngineError> {
    let mut length_bytes = snapshot_file(view.position().applied, configuration, &[]).len() as u64;
    if view.is_on_disk() {
        return Ok(length_bytes + view.size_bytes() + CHUNK_BYTES as u64);
    }
    write_snapshot::<Shipped, EngineError>(view, CHUNK_BYTES, |chunk| {
        length_bytes += chunk.len() as u64;
        Ok(())
    })?;
    Ok((length_bytes + TRAILER_BYTES).next_multiple_of(BLOCK_BYTES))
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Reads and verifies a backup. The whole store is in memory afterwards.
///
/// # Errors
/// The file is truncated, corrupt, not a backup of dkv, or unreadable.
pub fn read(file: &impl DiskFile) -> io::Result<Backup> {
    let frame = open(file, &mut |_, _| ())?;
    let snapshot = frame.decode(file, &mut |_, _| (), |more| machine::Snapshot::read(more))?;
    frame.check_last(snapshot.position().applied)?;
    let mut state = SharedEngine::new(SESSION_TTL_ENTRIES);
    snapshot.install::<Shipped>(&mut state)?;
    Ok(Backup { cluster: frame.cluster, configuration: frame.configuration, state })
}

/// Is told how many bytes of a pass over a file are done, and how many there are.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// The time between two lines about long work.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A [`Progress`] that passes a text such as "3 of 8 MiB" to `report` from time to time.
pub(crate) fn throttled(report: impl Fn(&str)) -> impl FnMut(u64, u64) {
    let mut reported_at = Instant::now();
    move |done_bytes, total_bytes| {
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            report(&format!("{} of {} MiB", done_bytes >> 20, total_bytes >> 20));
        }
    }
}

/// What surrounds the store in a backup whose SHA-256 is right.
pub(crate) struct Frame {
    pub(crate) cluster: u64,
    pub(crate) configuration: Configuration,
    last: EntryId,
    /// Where the store begins and ends in the file.
    from: u64,
    until: u64,
}

/// What is known of a backup's store after one pass over it.
pub(crate) struct Summary {
    /// The store. It may lack its keys, its history and its leases.
    pub(crate) head: SharedEngine,
    pub(crate) keys: usize,
    pub(crate) leases: usize,
    /// The [`hash`] of the store.
    pub(crate) hash: u32,
}

impl Frame {
    /// Verifies the store in bounded memory.
    pub(crate) fn summarize(&self, file: &impl DiskFile, progress: Progress<'_>) -> io::Result<Summary> {
        let mut head = SharedEngine::new(SESSION_TTL_ENTRIES);
        let mut keys = 0;
        let mut leases = 0;
        let mut hasher = Hasher::new();
        let take = |item| {
            match item {
                Item::Head(snapshot) => head.replace(snapshot)?,
                Item::Key(kv) => {
                    keys += 1;
                    hasher.add(&kv);
                }
                Item::Row(Table::Meta, key, row) => {
                    let position = head.position();
                    head.commit_all(
                        Batch { changes: [], sessions: Vec::new(), note: None, position },
                        vec![RowChange::new(Table::Meta, key, Some(row))],
                    )?;
                }
                Item::Row(table, ..) => leases += usize::from(table == Table::Leases),
            }
            Ok(())
        };
        self.decode(file, progress, |more| read_items(more, take))?;
        self.check_last(head.position().applied)?;
        Ok(Summary { head, keys, leases, hash: hasher.sum.finish() })
    }

    /// Streams the snapshot of the store that `summary` describes. The caller may have changed its head.
    pub(crate) fn rewrite(
        &self,
        file: &impl DiskFile,
        summary: &Summary,
        progress: Progress<'_>,
        put: Put<'_>,
    ) -> io::Result<()> {
        self.decode(file, progress, |more| {
            rewrite_snapshot(more, &summary.head, summary.keys, CHUNK_BYTES, put)
        })
    }

    /// Streams the snapshot of `head` with the keys of the backup that `keeps` accepts.
    pub(crate) fn extract(
        &self,
        file: &impl DiskFile,
        head: &SharedEngine,
        keeps: &dyn Fn(&Key) -> bool,
        progress: Progress<'_>,
        put: Put<'_>,
    ) -> io::Result<()> {
        self.decode(file, progress, |more| extract_snapshot(more, head, keeps, CHUNK_BYTES, put))
    }

    /// Passes the pieces of the store's snapshot to `read`.
    pub(crate) fn decode<T>(
        &self,
        file: &impl DiskFile,
        progress: Progress<'_>,
        read: impl FnOnce(More<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut at = self.from;
        state(file, self.from, self.until, |more| {
            read(&mut |bytes| {
                progress(at, self.until);
                at = self.until.min(at + CHUNK_BYTES as u64);
                more(bytes)
            })
        })
    }

    fn check_last(&self, applied: EntryId) -> io::Result<()> {
        if applied == self.last {
            return Ok(());
        }
        Err(invalid("the backup is corrupt: its header and its store name different last entries"))
    }
}

/// Whether a file of this length can end with a SHA-256. etcd's snapshots follow the same rule.
pub(crate) fn has_sha256(length_bytes: u64) -> bool {
    length_bytes >= BLOCK_BYTES && length_bytes % BLOCK_BYTES == HASH_BYTES
}

/// Checks that a file ends with the SHA-256 of the rest.
pub(crate) fn check_sha256(file: &impl DiskFile, progress: Progress<'_>) -> io::Result<()> {
    let hashed_bytes = file.length_bytes()?.saturating_sub(HASH_BYTES);
    let mut expected = [0; HASH_BYTES as usize];
    file.read_at(hashed_bytes, &mut expected)?;
    if sha256(file, hashed_bytes, progress)? != expected {
        return Err(invalid("the backup is corrupt: SHA-256 mismatch"));
    }
    Ok(())
}

/// The SHA-256 of the start of a file.
pub(crate) fn sha256(
    file: &impl DiskFile,
    hashed_bytes: u64,
    progress: Progress<'_>,
) -> io::Result<[u8; HASH_BYTES as usize]> {
    let mut hash = Sha256::new();
    let mut at = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    while at < hashed_bytes {
        let count = (hashed_bytes - at).min(CHUNK_BYTES as u64);
        let chunk = &mut chunk[..count as usize];
        file.read_at(at, chunk)?;
        hash.update(chunk);
        at += count;
        progress(at, hashed_bytes);
    }
    Ok(hash.finalize().into())
}

/// Checks a backup's SHA-256, and reads its header and its trailer.
pub(crate) fn open(file: &impl DiskFile, progress: Progress<'_>) -> io::Result<Frame> {
    let length_bytes = file.length_bytes()?;
    if !has_sha256(length_bytes) {
        return Err(invalid(format!(
            "the file is truncated or is not a backup: {length_bytes} bytes is not a valid length"
        )));
    }
    let hashed_bytes = length_bytes - HASH_BYTES;
    check_sha256(file, progress)?;
    let Some(Trailer { cluster, snapshot_bytes }) = Trailer::read(file, hashed_bytes - TRAILER_BYTES)? else {
        let mut magic = [0; ETCD_MAGIC.len()];
        file.read_at(ETCD_MAGIC_OFFSET, &mut magic)?;
        return Err(invalid(if magic == ETCD_MAGIC {
            "the file is an etcd database: convert it with `dkv snapshot restore`"
        } else {
            "the checksum is valid, but the file is not a backup that this version of dkv can read"
        }));
    };
    let Head { last, configuration, state_offset } = Head::read(file, snapshot_bytes)?;
    Ok(Frame { cluster, configuration, last, from: state_offset, until: snapshot_bytes })
}

/// The fields between the padding and the hash.
struct Trailer {
    cluster: u64,
    snapshot_bytes: u64,
}

impl Trailer {
    /// Reads the trailer at `offset`. Returns `None` if the bytes there are not a trailer.
    fn read(file: &impl DiskFile, offset: u64) -> io::Result<Option<Trailer>> {
        let mut bytes = [0; TRAILER_BYTES as usize];
        file.read_at(offset, &mut bytes)?;
        let Some(fields) = bytes.strip_prefix(MAGIC) else { return Ok(None) };
        let mut reader = Reader::new(fields);
        let cluster = reader.u64()?;
        let snapshot_bytes = reader.u64()?;
        // The snapshot file precedes the trailer, so it cannot be longer than that part of the backup.
        if snapshot_bytes > offset {
            return Ok(None);
        }
        Ok(Some(Trailer { cluster, snapshot_bytes }))
    }
}

/// Computes a CRC-32C of all keys, values and their revisions. Sessions and member metadata do not affect it.
///
/// # Errors
/// The engine failed.
pub fn hash(view: &impl View) -> Result<u32, EngineError> {
    hash_of(view.range(&KeyRange::all()))
}

/// The [`hash`] of a store with these keys.
pub(crate) fn hash_of(kvs: impl Iterator<Item = Result<KeyValue, EngineError>>) -> Result<u32, EngineError> {
    let mut hasher = Hasher::new();
    for kv in kvs {
        hasher.add(&kv?);
    }
    Ok(hasher.sum.finish())
}

struct Hasher {
    sum: Crc32c,
    scratch: Vec<u8>,
}

impl Hasher {
    fn new() -> Hasher {
        Hasher { sum: Crc32c::new(), scratch: Vec::new() }
    }

    fn add(&mut self, kv: &KeyValue) {
        self.scratch.clear();
        kv.encode(&mut self.scratch);
        self.sum = self.sum.update(&self.scratch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::codec::kv::apply;
    use crate::core::codec::to_bytes;
    use crate::core::kv::{self, Command, Op, Put, Snapshot, Store};
    use crate::core::raft::{Bytes, Index, NodeId, Term};
    use crate::server::node::storage::disk::Disk;
    use crate::server::node::storage::disk::simulated::{SimulatedDisk, SimulatedFile};

    /// A store of some keys.
    fn store(keys: u64, value_bytes: usize) -> SharedEngine {
        let mut store: Store<SharedEngine> = Store::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        for index in 1..=keys {
            let mut put = Put::new(format!("{index}").as_str(), "");
            put.value = Bytes::from(vec![b'v'; value_bytes]);
            let command = Bytes::from(to_bytes(&Command::new(Op::Put(put))));
            apply(&mut store, EntryId::new(Term(1), Index(index)), &command).expect("it is in memory");
        }
        store.engine().view()
    }

    fn backup(view: &SharedEngine) -> (SimulatedDisk, SimulatedFile) {
        let disk = SimulatedDisk::new();
        let mut file = disk.create("it").expect("the disk works");
        let mut at = 0;
        let members = Configuration::of_voters([1, 2].map(NodeId));
        write::<io::Error>(view, 7, &members, |chunk| {
            file.write_at(at, chunk)?;
            at += chunk.len() as u64;
            Ok(())
        })
        .expect("the disk works");
        file.sync().expect("the disk works");
        (disk, file)
    }

    #[test]
    fn a_backup_holds_the_store_and_is_as_long_as_clients_of_etcd_expect() {
        // One of them is longer than a piece.
        for (keys, value_bytes) in [(0, 0), (1, 0), (3, 100), (3, 171), (9, 300_000)] {
            let view = store(keys, value_bytes);
            let (_, file) = backup(&view);
            assert_eq!(file.length_bytes().expect("it is there") % 512, 32);
            let found = read(&file).expect("it is whole");
            assert_eq!((found.cluster, found.configuration.voters.len()), (7, 2));
            let content = |view| Snapshot::of::<kv::Shipped>(view).expect("it is in memory");
            assert_eq!(content(&found.state), content(&view));
        }
    }

    /// A store at level 2 with history, a compaction and a lease.
    fn store_with_history() -> SharedEngine {
        use crate::core::machine::{Command, Level, Machine, members_digest};
        let lease = kv::LeaseId(5);
        let digest = members_digest(&kv::Members::default());
        let put = |key| Command::Put(Put { lease, ..Put::new(key, "value") });
        let commands = [
            Command::Raise { level: Level::HISTORY, digest },
            Command::Grant { id: lease, ttl_seconds: 60 },
            put("a"),
            put("a"),
            Command::Compact(kv::Revision(3)),
            put("a"),
            put("b"),
        ];
        let mut machine: Machine<SharedEngine> = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        for (index, command) in (1..).zip(commands) {
            let payload = crate::core::raft::Payload::Command(Bytes::from(to_bytes(&command)));
            let entry = crate::core::raft::Entry { id: EntryId::new(Term(1), Index(index)), payload };
            machine.apply_entry(&entry).expect("it is in memory");
        }
        assert_eq!((machine.engine().key_count(), machine.engine().lease_count()), (2, 1));
        machine.engine().view()
    }

    #[test]
    fn streaming_a_backup_gives_the_same_as_loading_it() -> io::Result<()> {
        for view in [store(0, 0), store(3, 100), store(3, 400_000), store_with_history()] {
            let (_, file) = backup(&view);
            let state = read(&file)?.state;
            let frame = open(&file, &mut |_, _| ())?;
            let mut summary = frame.summarize(&file, &mut |_, _| ())?;
            assert_eq!((summary.keys, summary.leases), (state.key_count(), state.lease_count()));
            assert_eq!(summary.hash, hash(&state)?);
            let bumped = (state.skipping_revisions(9), summary.head.skipping_revisions(9));
            for (state, head) in [(state, summary.head.clone()), bumped] {
                let mut loaded = Vec::new();
                let mut streamed = Vec::new();
                write_snapshot::<Shipped, _>(&state, CHUNK_BYTES, |piece| {
                    io::Write::write_all(&mut loaded, piece)
                })?;
                summary.head = head;
                frame.rewrite(&file, &summary, &mut |_, _| (), &mut |piece| {
                    io::Write::write_all(&mut streamed, piece)
                })?;
                assert!(loaded == streamed, "the snapshots differ at {:?}", state.position());
            }
        }
        Ok(())
    }

    #[test]
    fn whatever_happens_to_a_backup_is_noticed() {
        let (disk, file) = backup(&store(3, 100));
        let length = file.length_bytes().expect("it is there") as usize;
        for at in (0..length).step_by(7) {
            disk.damage("it", |bytes| bytes[at] ^= 4);
            let refused = read(&file).expect_err("it is damaged").to_string();
            assert!(refused.contains("SHA-256 mismatch"), "{refused}");
            disk.damage("it", |bytes| bytes[at] ^= 4);
        }
        read(&file).expect("it is whole again");
        disk.damage("it", |bytes| bytes.truncate(length - 512));
        assert!(read(&file).expect_err("it is shorter").to_string().contains("SHA-256 mismatch"));
        disk.damage("it", |bytes| bytes.truncate(100));
        assert!(read(&file).expect_err("it is short").to_string().contains("is truncated"));
    }

    #[test]
    fn the_hash_is_of_keys_and_of_nothing_else() {
        let few = store(3, 10);
        let more = store(4, 10);
        assert_eq!(hash(&few), hash(&store(3, 10)));
        assert_ne!(hash(&few), hash(&more));
        let mut later: Store<SharedEngine> = Store::open(few.clone());
        later.advance(EntryId::new(Term(2), Index(4))).expect("it is in memory");
        assert_eq!(hash(&few), hash(later.engine()), "a no-op changes no key");
    }
}
