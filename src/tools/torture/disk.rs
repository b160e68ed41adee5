//! A small tmpfs for one member's data directory, which the nemesis can fill.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Enough for three WAL segments and the snapshots.
const CAPACITY_BYTES: u64 = 56 << 20;

/// The same with a store, which may grow to 32 MiB beyond its content, and with a second store during a copy.
const CAPACITY_WITH_STORE_BYTES: u64 = 128 << 20;

/// The ballast is written in chunks of this size.
const CHUNK_BYTES: usize = 1 << 20;

/// A mounted file system. Dropping it unmounts it.
pub(super) struct SmallDisk {
    pub(super) path: PathBuf,
}

impl SmallDisk {
    /// Mounts the file system at `path`. Returns `None` if this user may not mount.
    pub(super) fn mount(path: &Path, has_store: bool) -> Option<SmallDisk> {
        let capacity_bytes = if has_store { CAPACITY_WITH_STORE_BYTES } else { CAPACITY_BYTES };
        fs::create_dir_all(path).ok()?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={capacity_bytes}"), "dkv-torture"]).arg(path);
        let status = mount.stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success()).then(|| SmallDisk { path: path.to_owned() })
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Uses up the free space.
    pub(super) fn fill(&self) {
        let Ok(mut ballast) = File::create(self.ballast()) else { return };
        let chunk = vec![1; CHUNK_BYTES];
        // A write is meant to fail, when the disk is full.
        (0..CAPACITY_WITH_STORE_BYTES).step_by(CHUNK_BYTES).try_for_each(|_| ballast.write_all(&chunk)).ok();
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

/// Unmounts a small disk, even if a member still uses it.
pub(super) fn unmount(path: &Path) {
    Command::new("umount").arg("--lazy").arg(path).status().ok();
}
