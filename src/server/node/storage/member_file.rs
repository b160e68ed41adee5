//! The file `member`: which member of which cluster a directory belongs to, and the incarnations that it knows.
//!
//! It keeps a member from starting with another member's log. [`host::admission`](crate::core::host::admission) explains
//! the incarnations. Its magic number changes with the feature level, so that older releases refuse the directory.

use std::collections::BTreeMap;
use std::io;

use crate::core::codec::{DecodeError, Reader, Writer};
/// The name in release 0.1.0.
#[doc(hidden)]
pub use crate::core::host::admission::Incarnation as Start;
pub use crate::core::host::admission::{Identity, Incarnation, Record};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::shard::GroupId;
use crate::server::node::storage::corruption::{Corruption, Kind, PUT_BACK, USE_ITS_VERSION, other_version};
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::two_slot::{TwoSlotFile, is_half_damaged};

const FILE: &str = "member";
/// The magic number at each feature level.
const MAGICS: [&[u8; 8]; Level::LATEST.0 as usize] = [b"DKVMEMB2", b"DKVMEMB3", b"DKVMEMB4", b"DKVMEMB5"];

/// An open `member` file.
pub(crate) struct Found<F> {
    pub(crate) file: TwoSlotFile<F>,
    pub(crate) record: Record,
    /// The feature level that the file demands of a build.
    pub(crate) level: Level,
}

/// The message for a directory that has a log but no `member` file.
pub const GONE: &str =
    "the file `member` is missing: it identifies the data directory, and peers refuse a member without it";

impl Record {
    pub(crate) fn to_bytes(&self, level: Level) -> Vec<u8> {
        let Record { identity: Identity { cluster, member }, start, others } = self;
        let mut bytes = MAGICS[usize::from(level.number()) - 1].to_vec();
        bytes.put_u64(*cluster);
        put_start(*member, start, &mut bytes);
        for (member, start) in others {
            put_start(*member, start, &mut bytes);
        }
        bytes
    }

    fn of(bytes: &[u8]) -> Result<Record, DecodeError> {
        let mut reader = Reader::new(bytes);
        if level_of(reader.take(MAGICS[0].len())?).is_none() {
            return Err(DecodeError::new(0, "not a member file: wrong magic number"));
        }
        let cluster = reader.u64()?;
        let (member, start) = start(&mut reader)?;
        let mut others = BTreeMap::new();
        while reader.remaining() > 0 {
            let (member, start) = self::start(&mut reader)?;
            others.insert(member, start);
        }
        Ok(Record { identity: Identity { cluster, member }, start, others })
    }

    /// Durably writes the `member` file, replacing any existing one.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn write(&self, disk: &impl Disk) -> io::Result<()> {
        create(disk, self, Level::FIRST).map(drop)
    }

    /// Reads the `member` file. Returns `None` if the directory has none.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn read(disk: &impl Disk) -> io::Result<Option<Record>> {
        Ok(read(disk)?.map(|found| found.record))
    }

    /// Whether one of the two slots is corrupt, so that the file may lack its latest change.
    #[must_use]
    pub fn may_be_older(disk: &impl Disk) -> bool {
        is_half_damaged(disk, FILE).unwrap_or_default()
    }
}

fn level_of(content: &[u8]) -> Option<Level> {
    (1..).zip(MAGICS).find(|(_, magic)| content.starts_with(*magic)).map(|(number, _)| Level(number))
}

fn put_start(member: NodeId, start: &Incarnation, out: &mut Vec<u8>) {
    out.put_u64(member.0);
    out.put_u64(start.directory);
    out.put_u64(start.generation);
    out.put_u64(start.token);
}

fn start(reader: &mut Reader<'_>) -> Result<(NodeId, Incarnation), DecodeError> {
    let member = NodeId(reader.u64()?);
    Ok((member, Incarnation { directory: reader.u64()?, generation: reader.u64()?, token: reader.u64()? }))
}

/// Creates the file, durably.
pub(crate) fn create<D: Disk>(disk: &D, record: &Record, level: Level) -> io::Result<Found<D::File>> {
    Ok(Found {
        file: TwoSlotFile::create(disk, FILE, &record.to_bytes(level))?,
        record: record.clone(),
        level,
    })
}

/// Opens the file for writing, if it exists. Its record is durable then.
pub(crate) fn open<D: Disk>(disk: &D) -> io::Result<Option<Found<D::File>>> {
    let Some(mut found) = read(disk)? else { return Ok(None) };
    found.file.make_durable(&found.record.to_bytes(found.level))?;
    Ok(Some(found))
}

fn read<D: Disk>(disk: &D) -> io::Result<Option<Found<D::File>>> {
    let Some((file, content)) = TwoSlotFile::open(disk, FILE)? else { return Ok(None) };
    let level = level_of(&content);
    // Each level has its own version, so only a version that belongs to no known level is unsupported.
    if level.is_none()
        && let Some(version) = other_version(&content, MAGICS[0])
    {
        let reason = format!("unsupported format version {version}");
        return Err(damage(Kind::OtherVersion, 0, reason, USE_ITS_VERSION));
    }
    let record = Record::of(&content)
        .map_err(|error| damage(Kind::Altered, error.offset as u64, error.reason.to_owned(), PUT_BACK))?;
    let level = level.expect("a record is decoded only after a known magic number");
    Ok(Some(Found { file, record, level }))
}

fn damage(kind: Kind, offset_bytes: u64, reason: String, remedy: &'static str) -> io::Error {
    Corruption { kind, file: FILE.to_owned(), offset_bytes, reason, remedy }.into()
}

impl Identity {
    /// Checks that a directory with this record belongs to this member.
    ///
    /// # Errors
    /// It belongs to another member.
    pub(crate) fn owns(self, record: &Record) -> io::Result<()> {
        let found = record.identity;
        if found == self {
            return Ok(());
        }
        let reason = if found.cluster == self.cluster {
            format!(
                "the data directory belongs to member {:x}, not to member {:x}: check --name and --data-dir",
                found.member, self.member
            )
        } else {
            "the data directory belongs to another cluster: check --data-dir, --initial-cluster and \
             --initial-cluster-token"
                .to_owned()
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

/// The cluster id of a data group.
pub(crate) fn group_cluster(meta: u64, group: GroupId) -> u64 {
    meta ^ u64::from(group.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::random::Random;
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

    /// The next update overwrites the other slot, which has the only durable record until then.
    #[test]
    fn a_record_that_a_start_has_read_survives_although_its_sync_had_failed() {
        let disk = SimulatedDisk::new();
        let mut record = Record::new(Identity { cluster: 1, member: NodeId(1) }, 1);
        let mut file = create(&disk, &record, Level::FIRST).expect("the disk works").file;
        record.start.generation = 1;
        disk.fail_at(disk.operations() + 2, Fault::Broken);
        file.set(&record.to_bytes(Level::FIRST)).expect_err("the sync fails");

        let found = open(&disk).expect("the disk works").expect("the file exists");
        assert_eq!(found.record, record, "the cache has the record");
        disk.crash(&mut Random::new(0));
        assert_eq!(Record::read(&disk).expect("the disk works"), Some(record));
    }
}
