//! The error for a file that a member cannot use: the file, the offset, the evidence and the remedy.

use std::fmt;
use std::io;

use nix::errno::Errno;

/// The remedy for a member that may have forgotten a promise.
pub const REPLACE: &str = "This member may have lost votes or acknowledged entries: \
     start it with --replace and an empty data directory";

/// The same if its own files are damaged.
pub(crate) const REPLACE_OR_SALVAGE: &str = "This member may have lost votes or acknowledged entries: \
     start it with --replace and an empty data directory. If no other member is left, \
     `dkv recover --force-new-cluster --salvage` keeps what precedes the damage";

/// The remedy for a log that has lost its end.
pub(crate) const GO_ON_WITHOUT: &str = "This member has lost entries: start it with --replace and an empty data directory. \
     If no other member is left, `dkv recover --force-new-cluster --salvage` starts a new cluster from the remaining data";

/// The remedy for a file whose content exists nowhere else in the directory.
pub(crate) const PUT_BACK: &str = "Restore a copy of the file, or start this member with --replace and an empty data \
     directory. If no other member is left, `dkv recover --force-new-cluster --salvage` keeps what is intact";

/// The remedy for a store that the log cannot rebuild.
pub(crate) const REPLACE_STORE: &str = "Start this member with --replace and an empty data directory. If no other member \
     is left, restore a backup, or try `dkv recover --force-new-cluster --salvage`";

/// The remedy for a file of a later version.
pub(crate) const USE_ITS_VERSION: &str = "Use the version of dkv that wrote it, or a later one";

/// Whether a message includes one of these errors of the operating system. Engines and the host pass errors on as text.
pub(crate) fn mentions(message: &str, errors: &[Errno]) -> bool {
    errors.iter().any(|error| message.contains(&io::Error::from(*error).to_string()))
}

/// The errors of a full disk.
pub(crate) const NO_SPACE: &[Errno] = &[Errno::ENOSPC, Errno::EDQUOT];

/// The errors of a device that has failed, and of a file system that has stopped or found itself inconsistent.
pub(crate) const DEVICE_FAILED: &[Errno] = &[
    Errno::EIO,
    Errno::EBADMSG,
    #[cfg(target_os = "linux")]
    Errno::EUCLEAN,
    #[cfg(target_os = "linux")]
    Errno::ENODATA,
    #[cfg(target_os = "linux")]
    Errno::ENOLINK,
];

/// The remedy for those. The data is usually intact after a check of the file system.
pub(crate) const CHECK_DEVICE: &str = "Keep the data directory. Look for the cause in the kernel's log, unmount and \
     check the file system, and start the member again. Replace the member only if the error remains";

/// The remedy to append to an error of the device. It is empty for other errors, and for those that have it.
pub(crate) fn device_remedy(error: &impl fmt::Display) -> String {
    let message = error.to_string();
    let is_lacking = mentions(&message, DEVICE_FAILED) && !message.contains(CHECK_DEVICE);
    if is_lacking { format!(". {CHECK_DEVICE}") } else { String::new() }
}

/// The remedy if a message reports a lack of resources or rights, or a failed device. The files may be intact then.
pub(crate) fn system_remedy(message: &str) -> Option<&'static str> {
    resource_remedy(message).or_else(|| mentions(message, DEVICE_FAILED).then_some(CHECK_DEVICE))
}

/// The remedy if a message reports a lack of resources or rights, which says nothing about the content of a file. A
/// reader that can do without a damaged file must not give it up for these, but may for a bad sector.
pub(crate) fn resource_remedy(message: &str) -> Option<&'static str> {
    let remedies: [(&[Errno], _); 7] = [
        (
            &[Errno::EMFILE, Errno::ENFILE],
            "Keep the data directory, and raise the open-file limit (ulimit -n)",
        ),
        (&[Errno::ENOMEM], "Keep the data directory, and give the process more memory"),
        (&[Errno::EAGAIN], "Keep the data directory, and raise the limits on threads and memory"),
        (NO_SPACE, "Keep the data directory, and free space on its disk"),
        (&[Errno::EFBIG], "Keep the data directory, and raise the file size limit (ulimit -f)"),
        (
            &[Errno::EACCES, Errno::EPERM],
            "Keep the data directory, and check the owner and permissions of its files",
        ),
        (
            &[Errno::EROFS],
            "Keep the data directory, and mount its file system for writing. If the kernel has made it \
             read-only after an error, check it first",
        ),
    ];
    remedies.into_iter().find(|(errors, _)| mentions(message, errors)).map(|(_, remedy)| remedy)
}

/// What has happened to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It does not hold what was written.
    Altered,
    /// It is gone, or one before it is.
    Missing,
    /// It is of another log.
    Foreign,
    /// Another version of dkv wrote it.
    OtherVersion,
}

/// Durable data is missing, has changed, or has an unknown format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// What has happened.
    pub kind: Kind,
    /// The name of the file.
    pub file: String,
    /// The offset in the file.
    pub offset_bytes: u64,
    /// The evidence.
    pub reason: String,
    /// What to do.
    pub remedy: &'static str,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Corruption { file, offset_bytes, reason, remedy, .. } = self;
        write!(f, "cannot use {file} (byte {offset_bytes}): {reason}. Nothing was changed. {remedy}")
    }
}

impl std::error::Error for Corruption {}

impl From<Corruption> for io::Error {
    fn from(damage: Corruption) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, damage)
    }
}

/// A part of a directory that a salvage cannot use.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Damage {
    pub(crate) file: String,
    pub(crate) offset_bytes: u64,
    /// The size of the part if it is one of the log's batches, and otherwise 0.
    pub(crate) length_bytes: u64,
    pub(crate) reason: String,
}

impl Damage {
    pub(crate) fn of_file(file: String, reason: &str) -> Damage {
        Damage { file, offset_bytes: 0, length_bytes: 0, reason: reason.to_owned() }
    }

    /// The damage that this error of a file shows.
    ///
    /// # Errors
    /// The cause lies outside the file, which may be intact. Doing without it could lose data for no reason.
    pub(crate) fn of_error(file: &str, error: io::Error) -> io::Result<Damage> {
        let reason = error.to_string();
        if resource_remedy(&reason).is_some() || error.kind() == io::ErrorKind::WouldBlock {
            return Err(io::Error::new(error.kind(), format!("cannot read {file}: {reason}")));
        }
        Ok(Damage::of_file(file.to_owned(), &reason))
    }
}

impl From<Corruption> for Damage {
    fn from(Corruption { file, offset_bytes, reason, .. }: Corruption) -> Damage {
        Damage { file, offset_bytes, length_bytes: 0, reason }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (byte {}): {}", self.file, self.offset_bytes, self.reason)
    }
}

/// The version of `file`, if it has the kind of the magic number `known` but another version. The digits at the end of
/// a magic number are its version.
pub(crate) fn other_version(file: &[u8], known: &[u8; 8]) -> Option<String> {
    let digits = known.iter().filter(|byte| byte.is_ascii_digit()).count();
    let (kind, version) = known.split_at(known.len() - digits);
    let found = file.strip_prefix(kind)?.get(..digits)?;
    let is_other = found != version && found.iter().all(u8::is_ascii_digit);
    is_other.then(|| found.iter().copied().map(char::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_salvage_does_without_a_bad_sector_but_waits_for_resources() {
        assert!(Damage::of_error("store", Errno::EIO.into()).is_ok());
        assert!(Damage::of_error("store", Errno::EMFILE.into()).is_err());
    }

    #[test]
    fn an_error_of_the_device_gets_its_remedy_once() {
        let error = io::Error::from(Errno::EIO);
        let message = format!("{error}{}", device_remedy(&error));
        assert!(message.ends_with(CHECK_DEVICE), "{message}");
        assert_eq!(device_remedy(&message), "");
    }
}
