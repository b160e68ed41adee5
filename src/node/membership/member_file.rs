//! Whose directory it is, and whom the member has met.
//!
//! The file `member` says of which member of which cluster a directory is, so that nobody starts with another's log and
//! breaks what that one has promised. It counts how often the member has started from it, and keeps with which directory
//! each of the others last came: `roll` says what that is good for.

use std::collections::BTreeMap;
use std::io;

use crate::codec::{DecodeError, Reader, Writer};
use crate::node::storage::corruption::{Damage, Kind, PUT_BACK, USE_ITS_VERSION, other_version};
use crate::node::storage::disk::Disk;
use crate::node::storage::two_slot::{Register, is_half_damaged};
use crate::raft::NodeId;

const FILE: &str = "member";
const MAGIC: &[u8; 8] = b"DKVMEMB2";

/// What is wrong with a directory that has a log and no such file.
pub const GONE: &str = "the file `member` is gone, which says whose directory it is: the others refuse a member that comes without it";

/// A member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster; members of different ones do not talk to each other.
    pub cluster: u64,
    /// The member.
    pub member: NodeId,
}

/// A start of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// From which directory: a number drawn when that was made.
    pub directory: u64,
    /// How many starts from that directory there were, this one included.
    pub generation: u64,
    /// Drawn at the start: it tells those apart that were made from a directory and from a copy of it.
    pub token: u64,
}

/// What the file says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Whose directory it is.
    pub identity: Identity,
    /// The latest start from it with which the member took part.
    pub start: Start,
    /// The latest start of each other member that has come since the directory was made; and, under the member's own id, one
    /// with which it does not take part yet.
    pub others: BTreeMap<NodeId, Start>,
}

impl Record {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let Record { identity: Identity { cluster, member }, start, others } = self;
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(*cluster);
        let own = [(member, start)];
        let starts = own.into_iter().chain(others);
        for (member, Start { directory, generation, token }) in starts {
            [member.0, *directory, *generation, *token].into_iter().for_each(|word| bytes.put_u64(word));
        }
        bytes
    }

    fn of(bytes: &[u8]) -> Result<Record, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(DecodeError::new(0, "this is no file of a member"));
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

    /// Makes a directory the member's, in place of whose it was.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn write(&self, disk: &impl Disk) -> io::Result<()> {
        Register::create(disk, FILE, &self.to_bytes()).map(drop)
    }

    /// What a directory says of itself. Nothing if it is nobody's yet.
    ///
    /// # Errors
    /// The file is damaged, or cannot be read.
    pub fn read(disk: &impl Disk) -> io::Result<Option<Record>> {
        Ok(open(disk)?.map(|(_, record)| record))
    }

    /// Whether the file may say what was true before its latest change: it has two places, and one of them is damaged.
    #[must_use]
    pub fn may_be_older(disk: &impl Disk) -> bool {
        is_half_damaged(disk, FILE).unwrap_or_default()
    }
}

fn start(reader: &mut Reader<'_>) -> Result<(NodeId, Start), DecodeError> {
    let member = NodeId(reader.u64()?);
    Ok((member, Start { directory: reader.u64()?, generation: reader.u64()?, token: reader.u64()? }))
}

/// Opens the file to be changed.
pub(crate) fn open<D: Disk>(disk: &D) -> io::Result<Option<(Register<D::File>, Record)>> {
    let damage = |kind, offset_bytes, reason: String, remedy| {
        io::Error::from(Damage { kind, file: FILE.to_owned(), offset_bytes, reason, remedy })
    };
    let Some((register, content)) = Register::open(disk, FILE)? else { return Ok(None) };
    if let Some(version) = other_version(&content, MAGIC) {
        return Err(damage(Kind::OtherVersion, 0, format!("it is of version {version}"), USE_ITS_VERSION));
    }
    let record = Record::of(&content)
        .map_err(|error| damage(Kind::Altered, error.offset as u64, error.reason.to_owned(), PUT_BACK))?;
    Ok(Some((register, record)))
}

impl Identity {
    /// Whether a directory that says this of itself is the member's own.
    ///
    /// # Errors
    /// It is another's.
    pub(crate) fn owns(self, record: &Record) -> io::Result<()> {
        let found = record.identity;
        let reason = match found {
            _ if found == self => return Ok(()),
            Identity { cluster, member } if cluster == self.cluster => {
                format!("the directory is that of member {member:x} and not of {:x}", self.member)
            }
            _ => "the directory is that of a member of another cluster".to_owned(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}
