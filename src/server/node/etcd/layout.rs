//! Where dkv's files are in a data directory of etcd, and whether etcd's files have changed since their conversion.
//!
//! ```text
//! member/snap/db, member/wal/   etcd's files, which dkv only reads
//! MOVED-TO-DKV.txt              says that they are out of date
//! dkv/                          an ordinary data directory of dkv
//! dkv/.from-etcd                the fingerprint of the converted database
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use xxhash_rust::xxh3::xxh3_64;

use super::bolt::Database;
use super::scratch::{self, Scratch};
use super::{export, wal};
use crate::server::node::disk::{
    CONVERTED, create_directory_for_owner, create_for_owner, is_etcd_directory, sync_parent,
};
use crate::server::node::storage::files::{in_file, sync_path};
use crate::server::node::storage::layout::{LOCK, MEMBER};

pub(crate) const DATABASE: &str = "member/snap/db";
pub(crate) const WAL: &str = "member/wal";
pub(crate) const NOTICE: &str = "MOVED-TO-DKV.txt";
pub(crate) const FINGERPRINT: &str = ".from-etcd";

/// The directory of dkv's files, for a path that an operator has given as a data directory.
pub(crate) fn existing_directory(data: PathBuf) -> PathBuf {
    let converted = data.join(CONVERTED);
    // An operator may remove etcd's files after the conversion, so only the fingerprint shows that there was one.
    if converted.join(FINGERPRINT).exists() && !data.join(MEMBER).is_file() { converted } else { data }
}

/// The same for a member that starts, and may have to create that directory.
pub(crate) fn member_directory(data: PathBuf) -> PathBuf {
    let has_notice = data.join(NOTICE).exists() && !data.join(MEMBER).is_file();
    if is_etcd_directory(&data) || needs_placeholder(&data) || has_notice {
        return data.join(CONVERTED);
    }
    existing_directory(data)
}

/// Whether this directory is RKE2's and has no `member`. RKE2 writes these two files before it starts etcd. At each later
/// start, it looks for etcd's log and opens etcd's database, and fails if `member` is a file.
pub(crate) fn needs_placeholder(data: &Path) -> bool {
    let is_used = [MEMBER, LOCK, NOTICE].iter().any(|name| data.join(name).exists());
    !is_used && ["config", "name"].iter().all(|name| data.join(name).is_file())
}

/// Atomically creates etcd's directories, with a database that has no keys.
pub(crate) fn create_placeholder(data: &Path) -> io::Result<()> {
    scratch::remove_leftovers(data)?;
    let staging = Scratch::create(data)?;
    for name in [MEMBER, "member/snap", WAL] {
        let path = staging.path.join(name);
        create_directory_for_owner(&path)?;
        sync_parent(&path)?;
    }
    let path = staging.path.join(DATABASE);
    let database = create_for_owner(&path)?;
    export::write_empty(&database)?;
    database.sync_all()?;
    sync_parent(&path)?;
    fs::rename(staging.path.join(MEMBER), data.join(MEMBER))?;
    sync_parent(&data.join(MEMBER))
}

/// Whether the data directory has a log of its own, besides `wal_directory`.
pub(crate) fn has_other_log(data: &Path, wal_directory: &Path) -> io::Result<bool> {
    let own = data.join(WAL);
    if own.canonicalize().ok() == wal_directory.canonicalize().ok() {
        return Ok(false);
    }
    Ok(!wal::files(&own)?.is_empty())
}

/// Tells one state of etcd's database from another, without reading all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Fingerprint {
    /// Rises with each start of etcd.
    transaction: u64,
    size_bytes: u64,
    /// Only the time shows that the same snapshot was restored again. Archives keep no fraction of a second.
    modified_seconds: u64,
}

/// The content of a fingerprint's file, which is JSON.
#[derive(serde::Serialize, serde::Deserialize)]
struct Recorded {
    #[serde(flatten)]
    fingerprint: Fingerprint,
    /// Release 0.1.3 omits and ignores it.
    checksum: Option<u64>,
}

/// How a database compares with the one that was converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Same,
    /// The whole directory was copied without its times, as `kubeadm upgrade` does.
    Copied,
    Changed,
    /// The database is gone, but the notice is not. That is how scripts wipe a member of etcd.
    Removed,
}

/// Compares etcd's database in a converted data directory with its fingerprint.
pub(crate) fn compare(data: &Path) -> io::Result<Comparison> {
    let path = data.join(DATABASE);
    if !path.try_exists().map_err(in_file(&path))? {
        return Ok(if data.join(NOTICE).exists() { Comparison::Removed } else { Comparison::Same });
    }
    let fingerprint = match File::open(&path).and_then(|database| Fingerprint::of(&database)) {
        Ok(fingerprint) => fingerprint,
        // The system has failed to read the file, which says nothing about its content. No error of the system has one of
        // the two kinds that the parser uses.
        Err(error) if !matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other) => {
            return Err(in_file(&path)(error));
        }
        // Only a database with valid meta pages has a fingerprint, and the conversion fails without one. So a file that
        // has none is not the database that was converted.
        Err(_) => return Ok(Comparison::Changed),
    };
    let recorded = data.join(CONVERTED).join(FINGERPRINT);
    File::open(&recorded).and_then(|file| fingerprint.compare(&file)).map_err(in_file(&recorded))
}

/// Makes the files durable that [`compare`] reads. They may be a fresh copy that is only in the page cache. A power
/// failure would then change them, and the member would refuse to start after it has acknowledged writes.
pub(crate) fn sync_compared(data: &Path) -> io::Result<()> {
    for path in [data.join(DATABASE), data.join(CONVERTED).join(FINGERPRINT)] {
        if path.try_exists().map_err(in_file(&path))? {
            sync_path(&path)?;
        }
    }
    Ok(())
}

/// Whether a file is etcd's database in a directory that dkv has converted.
pub(crate) fn is_outdated(file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    if !file.ends_with(DATABASE) {
        return false;
    }
    let depth = Path::new(DATABASE).components().count();
    file.ancestors().nth(depth).is_some_and(|data| data.join(NOTICE).exists())
}

impl Fingerprint {
    pub(crate) fn of(file: &File) -> io::Result<Fingerprint> {
        let database = Database::open(file)?;
        Ok(Fingerprint {
            transaction: database.transaction(),
            size_bytes: database.size_bytes(),
            modified_seconds: modified_seconds(file)?,
        })
    }

    /// Durably writes the fingerprint. The file gets the database's time, so that it shows when a copy loses the times.
    pub(crate) fn write(&self, mut file: File) -> io::Result<()> {
        let recorded = Recorded { fingerprint: *self, checksum: Some(self.checksum()?) };
        file.write_all(&serde_json::to_vec(&recorded)?)?;
        file.set_modified(UNIX_EPOCH + std::time::Duration::from_secs(self.modified_seconds))?;
        file.sync_all()
    }

    fn checksum(&self) -> io::Result<u64> {
        Ok(xxh3_64(&serde_json::to_vec(self)?))
    }

    /// Compares this fingerprint with the one in a file.
    fn compare(&self, file: &File) -> io::Result<Comparison> {
        let Recorded { fingerprint: recorded, checksum } = serde_json::from_reader(file)?;
        if *self == recorded {
            return Ok(Comparison::Same);
        }
        // The remedies for a changed database discard data, so a corrupt record must not lead to them.
        if checksum.is_some() && checksum != Some(recorded.checksum()?) {
            let reason = "the file is corrupt. Restore a copy of it, or replace this member";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        let has_same_content = *self == Fingerprint { modified_seconds: self.modified_seconds, ..recorded };
        // The fingerprint's own file got the recorded time. A restore leaves that file alone, and a copy of the whole
        // directory changes its time too.
        let has_lost_times = modified_seconds(file)? != recorded.modified_seconds;
        Ok(if has_same_content && has_lost_times { Comparison::Copied } else { Comparison::Changed })
    }
}

fn modified_seconds(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_named_and_does_not_count_as_changed() {
        let data = Scratch::create(&std::env::temp_dir()).expect("the directory is writable");
        create_placeholder(&data.path).expect("the directory is writable");
        fs::create_dir(data.path.join(CONVERTED)).expect("the directory is writable");
        fs::write(data.path.join(CONVERTED).join(FINGERPRINT), "{").expect("the directory is writable");
        let error = compare(&data.path).expect_err("the fingerprint is corrupt").to_string();
        assert!(error.contains(FINGERPRINT), "{error}");

        let altered = r#"{"transaction":7,"size_bytes":1,"modified_seconds":1,"checksum":1}"#;
        fs::write(data.path.join(CONVERTED).join(FINGERPRINT), altered).expect("the directory is writable");
        let error = compare(&data.path).expect_err("the checksum does not match").to_string();
        assert!(error.contains(FINGERPRINT), "{error}");

        // A directory can be opened, but not read. Its entries make it as long as a meta page.
        let database = data.path.join(DATABASE);
        fs::remove_file(&database).expect("the directory is writable");
        fs::create_dir_all(database.join("entry".repeat(50))).expect("the directory is writable");
        for number in 0..8 {
            fs::write(database.join(number.to_string()), "").expect("the directory is writable");
        }
        let error = compare(&data.path).expect_err("the database cannot be read").to_string();
        assert!(error.contains(DATABASE), "{error}");
    }
}
