//! A file system that a test can fill.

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
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(program("umount").arg("--lazy").arg(self.path()).status());
    }
}
