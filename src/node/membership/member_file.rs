//! The file `member`: which member of which cluster a directory belongs to, and the incarnations that it knows.
//!
//! It keeps a member from starting with another member's log. [`host::admission`](crate::host::admission) explains
//! the incarnations.

use std::collections::BTreeMap;
use std::io;

use crate::codec::{DecodeError, Reader, Writer};
pub use crate::host::admission::{Identity, Incarnation, Incarnation as Start, Record};
use crate::node::storage::corruption::{Corruption, Kind, PUT_BACK, USE_ITS_VERSION, other_version};
use crate::node::storage::disk::Disk;
use crate::node::storage::two_slot::{TwoSlotFile, is_half_damaged};
use crate::raft::NodeId;

const FILE: &str = "member";
const MAGIC: &[u8; 8] = b"DKVMEMB2";

/// The message for a directory that has a log but no `member` file.
pub const GONE: &str =
    "the file `member` is missing: it identifies the data directory, and peers refuse a member without it";

impl Record {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let Record { identity: Identity { cluster, member }, start, others } = self;
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(*cluster);
        let own = [(member, start)];
        let starts = own.into_iter().chain(others);
        for (member, Incarnation { directory, generation, token }) in starts {
            [member.0, *directory, *generation, *token].into_iter().for_each(|word| bytes.put_u64(word));
        }
        bytes
    }

    fn of(bytes: &[u8]) -> Result<Record, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.take(MAGIC.len())? != MAGIC {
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
        create(disk, self).map(drop)
    }

    /// Reads the `member` file. Returns `None` if the directory has none.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn read(disk: &impl Disk) -> io::Result<Option<Record>> {
        Ok(open(disk)?.map(|(_, record)| record))
    }

    /// Whether one of the two slots is corrupt, so that the file may lack its latest change.
    #[must_use]
    pub fn may_be_older(disk: &impl Disk) -> bool {
        is_half_damaged(disk, FILE).unwrap_or_default()
    }
}

fn start(reader: &mut Reader<'_>) -> Result<(NodeId, Incarnation), DecodeError> {
    let member = NodeId(reader.u64()?);
    Ok((member, Incarnation { directory: reader.u64()?, generation: reader.u64()?, token: reader.u64()? }))
}

/// Creates the file, durably.
pub(super) fn create<D: Disk>(disk: &D, record: &Record) -> io::Result<TwoSlotFile<D::File>> {
    TwoSlotFile::create(disk, FILE, &record.to_bytes())
}

/// Opens the file for writing, if it exists.
pub(crate) fn open<D: Disk>(disk: &D) -> io::Result<Option<(TwoSlotFile<D::File>, Record)>> {
    let damage = |kind, offset_bytes, reason: String, remedy| {
        io::Error::from(Corruption { kind, file: FILE.to_owned(), offset_bytes, reason, remedy })
    };
    let Some((register, content)) = TwoSlotFile::open(disk, FILE)? else { return Ok(None) };
    if let Some(version) = other_version(&content, MAGIC) {
        return Err(damage(
            Kind::OtherVersion,
            0,
            format!("unsupported format version {version}"),
            USE_ITS_VERSION,
        ));
    }
    let record = Record::of(&content)
        .map_err(|error| damage(Kind::Altered, error.offset as u64, error.reason.to_owned(), PUT_BACK))?;
    Ok(Some((register, record)))
}

impl Identity {
    /// Checks that a directory with this record belongs to this member.
    ///
    /// # Errors
    /// It belongs to another member.
    pub(crate) fn owns(self, record: &Record) -> io::Result<()> {
        let found = record.identity;
        let reason = match found {
            _ if found == self => return Ok(()),
            Identity { cluster, member } if cluster == self.cluster => {
                format!(
                    "the data directory belongs to member {member:x}, not to member {:x}: check --name \
                     and --data-dir",
                    self.member
                )
            }
            _ => "the data directory belongs to another cluster: check --data-dir, --initial-cluster and \
                 --initial-cluster-token"
                .to_owned(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}
