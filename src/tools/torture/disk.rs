//! A small tmpfs for one member's data directory, which the nemesis can fill.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Enough for three WAL segments and the snapshots.
const CAPACITY_BYTES: u64 = 56 << 20;

/// More than the capacity, so that writing it leaves no free space.
const BALLAST_BYTES: usize = 64 << 20;

/// A mounted file system. Dropping it unmounts it.
pub(super) struct SmallDisk {
    pub(super) path: PathBuf,
}

impl SmallDisk {
    /// Mounts the file system at `path`. Returns `None` if this user may not mount.
    pub(super) fn mount(path: &Path) -> Option<SmallDisk> {
        fs::create_dir_all(path).ok()?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={CAPACITY_BYTES}"), "dkv-torture"]).arg(path);
        let status = mount.stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success()).then(|| SmallDisk { path: path.to_owned() })
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Uses up the free space.
    pub(super) fn fill(&self) {
        // The write is meant to fail, when the disk is full.
        fs::write(self.ballast(), vec![1; BALLAST_BYTES]).ok();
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
