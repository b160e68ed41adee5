//! A file system that a test can fill.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::directory::Scratch;
use crate::programs::{has_all, program, skip};

/// A small file system in memory, unmounted when this goes.
pub(crate) struct SmallDisk(pub(crate) Scratch);

impl SmallDisk {
    /// Skips the test if it may not mount one.
    pub(crate) fn new(megabytes: u32) -> Option<SmallDisk> {
        if !has_all(&["mount", "umount"]) {
            return None;
        }
        // Several tests have one at the same time.
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let place = Scratch::new(&format!("small-{}", NUMBER.fetch_add(1, Ordering::Relaxed)));
        let size = format!("size={megabytes}m");
        let mut mount = program("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "dkv-test"]).arg(&place.0).output();
        if !mounted.expect("mount runs").status.success() {
            skip("needs root, to mount a small disk");
            return None;
        }
        Some(SmallDisk(place))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(program("umount").arg("--lazy").arg(&self.0.0).status());
    }
}
