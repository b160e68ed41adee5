//! The marks of a data directory that is being filled.
//!
//! A restore or a conversion durably creates its mark before any long work, and removes it when all other files are
//! durable. No member starts from a marked directory: it would serve a part of the data, or bootstrap an empty cluster.

use std::io;

use super::disk::Disk;
use super::layout::{CONVERTING, RESTORING};
use super::member_file::Record;

/// The work that has begun to fill a directory. It may still be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}. {}", self.reason(), self.remedy())]
pub(crate) enum Unfinished {
    Restore,
    Conversion,
}

impl Unfinished {
    pub(super) const ALL: [Unfinished; 2] = [Unfinished::Restore, Unfinished::Conversion];

    /// The work that a directory is marked with.
    pub(crate) fn find(disk: &impl Disk) -> io::Result<Option<Unfinished>> {
        let names = disk.names()?;
        let is_marked = |work: &Unfinished| names.iter().any(|name| name == work.mark());
        let Some(work) = Unfinished::ALL.into_iter().find(is_marked) else { return Ok(None) };
        // An earlier release ignores the mark. A member that it has started there may have writes that must stay.
        let has_started = Record::read(disk)?.is_some_and(|record| record.start.generation > 0);
        Ok((!has_started).then_some(work))
    }

    /// Fails if the directory is marked. The error wraps an [`Unfinished`].
    pub(crate) fn refuse(disk: &impl Disk) -> io::Result<()> {
        match Unfinished::find(disk)? {
            Some(work) => Err(io::Error::new(io::ErrorKind::InvalidData, work)),
            None => Ok(()),
        }
    }

    /// The name of the file that marks the directory.
    pub(crate) fn mark(self) -> &'static str {
        match self {
            Unfinished::Restore => RESTORING,
            Unfinished::Conversion => CONVERTING,
        }
    }

    pub(crate) fn reason(self) -> &'static str {
        match self {
            Unfinished::Restore => "a restore into this directory did not finish",
            Unfinished::Conversion => "the conversion of etcd's data into this directory did not finish",
        }
    }

    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Unfinished::Restore => {
                "Unless it is still running, run the same restore command again. To do without the backup, empty the \
                 directory"
            }
            Unfinished::Conversion => {
                "Start `dkv serve` with etcd's data directory, the parent of this one, as --data-dir"
            }
        }
    }
}
