//! A file of a member that cannot be used: which one, where, how that shows, and what can be done.

use std::fmt;
use std::io;

/// What there is to do about a member that does not remember what it promised.
pub const REPLACE: &str = "This member may have promised something that it does not remember: remove it from the \
                                  cluster and let a new one join in its place, with an empty directory";

/// What there is to do about a log that has lost its end.
pub(crate) const GO_ON_WITHOUT: &str = "This member does not remember what it had: remove it from the cluster and let a new \
                                        one join in its place, with an empty directory. If no others are left, `dkv recover` \
                                        begins a new cluster with what is there";

/// What there is to do about a file whose content is nowhere else in the directory.
pub(crate) const PUT_BACK: &str = "Put back a copy of the file, or remove this member from the cluster and let a new one \
                                   join in its place, with an empty directory";

/// What there is to do about the files of a later version.
pub(crate) const USE_ITS_VERSION: &str = "Use the version of dkv that wrote it, or a later one";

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

/// Something that was durable is not there any more, or not what it was, or nothing that this program knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// What has happened.
    pub kind: Kind,
    /// In which file.
    pub file: String,
    /// At which byte of it.
    pub offset_bytes: u64,
    /// How that shows.
    pub reason: String,
    /// What to do.
    pub remedy: &'static str,
}

/// The name in release 0.1.0.
pub use self::Corruption as Damage;

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Corruption { file, offset_bytes, reason, remedy, .. } = self;
        write!(
            f,
            "{file} cannot be used, as byte {offset_bytes} shows: {reason}. Nothing was changed. {remedy}"
        )
    }
}

impl std::error::Error for Corruption {}

impl From<Corruption> for io::Error {
    fn from(damage: Corruption) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, damage)
    }
}

/// The first bytes of a file say what it is and, in the digits at their end, in which version. Returns that of `file` if
/// it is of the same kind as what begins with `known`, but of another version.
pub(crate) fn other_version(file: &[u8], known: &[u8; 8]) -> Option<String> {
    let digits = known.iter().filter(|byte| byte.is_ascii_digit()).count();
    let (kind, version) = known.split_at(known.len() - digits);
    let found = file.strip_prefix(kind)?.get(..digits)?;
    let is_other = found != version && found.iter().all(u8::is_ascii_digit);
    is_other.then(|| found.iter().copied().map(char::from).collect())
}
