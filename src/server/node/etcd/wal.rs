//! Summarizes etcd's write-ahead log. dkv applies none of its entries.
//!
//! ```text
//! file    frame…, then zeros
//! frame   length:7  padding:1  record  padding
//! ```
//!
//! The length is little-endian, and the padding is in the low three bits of its byte. A record is a protobuf message.
//! Its checksum is the CRC-32C of the data of all records so far. The first record of a file has the sum to continue.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use prost::Message;

use crate::core::raft::NodeId;

const FRAME_HEADER_BYTES: u64 = 8;

// The kinds of record.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const HARD_STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

// The kinds of entry.
const NORMAL: u64 = 0;
const MEMBER_CHANGE: u64 = 1;

// The kinds of member change.
const ADD_VOTER: u64 = 0;
const REMOVE: u64 = 1;
const ADD_LEARNER: u64 = 3;

#[derive(Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

#[derive(Message)]
struct MemberChange {
    #[prost(uint64, tag = "2")]
    kind: u64,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(bytes = "vec", tag = "4")]
    json: Vec<u8>,
}

/// The requests that change nothing that dkv keeps. etcd 3.4 does not record in its database that it has applied them.
#[derive(Message)]
struct HarmlessRequest {
    /// A member publishes its name through the v2 store at each start.
    #[prost(bytes = "vec", optional, tag = "2")]
    v2: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1012")]
    login: Option<Vec<u8>>,
}

impl Entry {
    /// Whether the entry may change the database. To miss a write would lose it, so any unknown entry counts.
    fn may_write(&self) -> bool {
        if self.kind != NORMAL {
            return true;
        }
        if self.data.is_empty() {
            return false;
        }
        let Ok(request) = decode::<HarmlessRequest>(&self.data) else { return true };
        request.v2.is_none() && request.login.is_none()
    }
}

/// What a log says about its member.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub(super) cluster: u64,
    pub(super) member: u64,
    pub(super) last_index: u64,
    pub(super) last_term: u64,
    /// No later entry changes the database.
    pub(super) last_write: u64,
    /// How many entries add the first voters. It is 0 if the start of the log is purged.
    pub(super) initial_entries: u64,
    /// The members that the log adds and does not remove, each with its description in JSON.
    pub(super) added: BTreeMap<NodeId, Vec<u8>>,
}

impl Log {
    /// Reads the log in a directory, if that has one.
    pub(super) fn read(directory: &Path) -> io::Result<Option<Log>> {
        let paths = files(directory)?;
        if paths.is_empty() {
            return Ok(None);
        }
        let mut log = Log::default();
        let mut sum = None;
        for path in &paths {
            log.read_path(path, &mut sum)
                .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        }
        if log.member == 0 || log.cluster == 0 {
            return Err(damaged("it names no member"));
        }
        Ok(Some(log))
    }

    fn read_path(&mut self, path: &Path, sum: &mut Option<u32>) -> io::Result<()> {
        let file = File::open(path)?;
        let length_bytes = file.metadata()?.len();
        self.read_file(BufReader::new(file), length_bytes, sum)
    }

    /// `sum` is the checksum of the earlier files.
    fn read_file(&mut self, file: impl Read, length_bytes: u64, sum: &mut Option<u32>) -> io::Result<()> {
        let mut file = file.take(length_bytes);
        while let Some(record) = next_record(&mut file)? {
            let expected = match *sum {
                Some(sum) => crc32c::crc32c_append(sum, &record.data),
                // The files before the first one are purged, so its first sum cannot be checked.
                None => record.checksum,
            };
            if record.checksum != expected {
                return Err(damaged("a checksum is wrong"));
            }
            *sum = Some(expected);
            self.add(&record)?;
        }
        Ok(())
    }

    fn add(&mut self, record: &Record) -> io::Result<()> {
        match record.kind {
            METADATA => {
                let metadata: Metadata = decode(&record.data)?;
                self.member = metadata.member;
                self.cluster = metadata.cluster;
            }
            ENTRY => self.add_entry(&decode(&record.data)?)?,
            SNAPSHOT => {
                let Snapshot { index, term } = decode(&record.data)?;
                // The leader has sent this snapshot in place of entries.
                if index > self.last_index {
                    self.last_index = index;
                    self.last_term = term;
                    self.last_write = index;
                }
            }
            HARD_STATE | CHECKSUM => {}
            _ => return Err(damaged("a record has an unknown type")),
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: &Entry) -> io::Result<()> {
        let previous = entry.index.saturating_sub(1);
        if entry.may_write() {
            self.last_write = entry.index;
        } else if previous != self.last_index {
            // The entry follows purged ones, or replaces the end of the log. The one before it may be a write.
            self.last_write = previous;
        }
        self.last_index = entry.index;
        self.last_term = entry.term;

        if entry.kind == MEMBER_CHANGE {
            let MemberChange { kind, member, json } = decode(&entry.data)?;
            // The first leader has term 2, so only a bootstrap or a restore writes entries of term 1.
            if kind == ADD_VOTER && entry.term == 1 && previous == self.initial_entries {
                self.initial_entries = entry.index;
            }
            match kind {
                // A promotion is a second addition, without addresses.
                ADD_VOTER | ADD_LEARNER => _ = self.added.entry(NodeId(member)).or_insert(json),
                REMOVE => _ = self.added.remove(&NodeId(member)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// The files of a log in their order. A name begins with a sequence number of fixed width.
pub(super) fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn next_record(file: &mut io::Take<impl Read>) -> io::Result<Option<Record>> {
    let truncated = || damaged("a record is truncated");
    match file.limit() {
        0 => return Ok(None),
        1..FRAME_HEADER_BYTES => return Err(truncated()),
        _ => {}
    }
    let mut header = [0; FRAME_HEADER_BYTES as usize];
    file.read_exact(&mut header)?;
    let padding_bytes = u64::from(header[7] & 7);
    header[7] = 0;
    let record_bytes = u64::from_le_bytes(header);
    // The preallocated rest of the file begins here.
    if record_bytes == 0 {
        return Ok(None);
    }
    if record_bytes + padding_bytes > file.limit() {
        return Err(truncated());
    }
    let mut frame = vec![0; (record_bytes + padding_bytes) as usize];
    file.read_exact(&mut frame)?;
    decode(&frame[..record_bytes as usize]).map(Some)
}

fn decode<M: Message + Default>(bytes: &[u8]) -> io::Result<M> {
    M::decode(bytes).map_err(damaged)
}

fn damaged(reason: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the write-ahead log is damaged: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(entries: &[Entry]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut checksum = 7;
        let entries = entries.iter().map(|entry| (ENTRY, entry.encode_to_vec()));
        for (kind, data) in [(CHECKSUM, Vec::new())].into_iter().chain(entries) {
            checksum = crc32c::crc32c_append(checksum, &data);
            let record = Record { kind, checksum, data }.encode_to_vec();
            bytes.extend((record.len() as u64).to_le_bytes());
            bytes.extend(record);
        }
        bytes
    }

    fn read(bytes: &[u8]) -> io::Result<Log> {
        let mut log = Log::default();
        log.read_file(bytes, bytes.len() as u64, &mut None).map(|()| log)
    }

    fn empty(index: u64) -> Entry {
        Entry { kind: NORMAL, term: 2, index, data: Vec::new() }
    }

    fn put(index: u64) -> Entry {
        Entry { data: vec![4 << 3 | 2, 0], ..empty(index) }
    }

    #[test]
    fn an_entry_that_is_not_known_to_be_harmless_counts_as_a_write() -> io::Result<()> {
        let last_write = |entries: &[Entry]| read(&file_of(entries)).map(|log| log.last_write);
        let publication = Entry { data: vec![2 << 3 | 2, 0], ..empty(3) };
        assert_eq!(last_write(&[put(1), empty(2), publication])?, 1);
        assert_eq!(last_write(&[put(1), Entry { data: vec![0xff], ..empty(2) }])?, 2);
        assert_eq!(last_write(&[empty(90), empty(91)])?, 89, "the purged entries are unknown");
        assert_eq!(last_write(&[put(1), put(2), put(3), empty(2)])?, 1);
        Ok(())
    }

    #[test]
    fn damage_to_the_last_write_never_hides_it() {
        let start = file_of(&[put(1)]).len();
        let whole = file_of(&[put(1), put(2)]);
        for at in start + 1..whole.len() {
            assert!(read(&whole[..at]).is_err(), "cut at {at}");
            let mut flipped = whole.clone();
            flipped[at] ^= 0x10;
            assert!(read(&flipped).ok().is_none_or(|log| log.last_write == 2), "flipped at {at}");
        }
    }
}
