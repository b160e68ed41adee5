//! A file system that a test can fill.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use super::Scratch;
use super::programs::{has_all, program, skip};

/// A small file system in memory. Dropping it unmounts it.
pub(crate) struct SmallDisk(Scratch);

impl SmallDisk {
    /// Skips the test if it may not mount one.
    pub(crate) fn new(megabytes: u32) -> Option<SmallDisk> {
        if !has_all(&["mount", "umount"]) {
            return None;
        }
        // Several tests have one at the same time.
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let mount_point = Scratch::new(&format!("small-{}", NUMBER.fetch_add(1, Ordering::Relaxed)));
        let size = format!("size={megabytes}m");
        let mut mount = program("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "dkv-test"]).arg(mount_point.path()).output();
        if !mounted.expect("mount runs").status.success() {
            skip("needs root, to mount a small disk");
            return None;
        }
        Some(SmallDisk(mount_point))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Fills the disk with a file, except for so many MiB. The next call replaces that file.
    pub(crate) fn leave_free(&self, mib: u64) {
        let mut ballast = File::create(self.join("ballast")).expect("the disk works");
        let block = vec![1; 1 << 20];
        while ballast.write_all(&block).is_ok() {}
        let length_bytes = ballast.metadata().expect("the disk works").len();
        let kept_bytes = length_bytes.checked_sub(mib << 20).expect("the disk has that much space");
        ballast.set_len(kept_bytes).expect("the disk works");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(program("umount").arg("--lazy").arg(self.path()).status());
    }
}
