//! A small tmpfs for one member's data directory, which the nemesis can fill.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Enough for three WAL segments and the snapshots.
const CAPACITY_BYTES: u64 = 56 << 20;

/// The same with a store, which may grow to 32 MiB beyond its content, and with a second store during a copy.
const CAPACITY_WITH_STORE_BYTES: u64 = 128 << 20;

/// What bursts of large writes may add to the log: 64 MiB behind a snapshot, as much after it, and the unused ends of
/// two segments.
const BURSTS_BYTES: u64 = 160 << 20;

/// The ballast is written in chunks of this size.
const CHUNK_BYTES: usize = 1 << 20;

/// A mounted file system. Dropping it unmounts it.
pub(super) struct SmallDisk {
    pub(super) path: PathBuf,
    /// The capacity before the first burst.
    capacity_bytes: u64,
}

impl SmallDisk {
    /// Mounts the file system at `path`. Returns `None` if this user may not mount.
    pub(super) fn mount(path: &Path, has_store: bool) -> Option<SmallDisk> {
        let capacity_bytes = if has_store { CAPACITY_WITH_STORE_BYTES } else { CAPACITY_BYTES };
        fs::create_dir_all(path).ok()?;
        mount_tmpfs(path, &format!("size={capacity_bytes}")).ok()?;
        Some(SmallDisk { path: path.to_owned(), capacity_bytes })
    }

    /// Adds the space that bursts need, once. A member whose log outgrows its disk waits for an operator.
    pub(super) fn grow_for_bursts(&self) -> io::Result<()> {
        mount_tmpfs(&self.path, &format!("remount,size={}", self.capacity_bytes + BURSTS_BYTES))
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Uses up the free space.
    pub(super) fn fill(&self) {
        let Ok(mut ballast) = File::create(self.ballast()) else { return };
        let chunk = vec![1; CHUNK_BYTES];
        // A write is meant to fail, when the disk is full.
        let bytes_max = self.capacity_bytes + BURSTS_BYTES;
        (0..bytes_max).step_by(CHUNK_BYTES).try_for_each(|_| ballast.write_all(&chunk)).ok();
    }

    /// Releases the space that `fill` took.
    pub(super) fn free(&self) {
        fs::remove_file(self.ballast()).ok();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.path);
    }
}

fn mount_tmpfs(path: &Path, options: &str) -> io::Result<()> {
    let mut mount = Command::new("mount");
    let output = mount.args(["-t", "tmpfs", "-o", options, "dkv-torture"]).arg(path).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Unmounts a small disk, even if a member still uses it.
pub(super) fn unmount(path: &Path) {
    Command::new("umount").arg("--lazy").arg(path).status().ok();
}
