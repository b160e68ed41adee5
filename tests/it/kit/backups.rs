//! A backup of a single member, for tests of restores.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{Member, Scratch, succeed_in};

/// The command that restores the file `backup`. It lacks `--data-dir`.
pub(crate) const RESTORE: &str = "snapshot restore backup --initial-cluster-token new";

/// A directory with a stopped member in `old`, and its `backup`.
pub(crate) fn backed_up(name: &str) -> Scratch {
    let scratch = Scratch::new(name);
    let member = Member::alone(&scratch.join("old"), &[]);
    member.put("key", "saved");
    succeed_in(scratch.path(), &format!("snapshot save backup --endpoints {}", member.address));
    scratch
}

/// The names in a directory.
pub(crate) fn names(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).expect("the directory exists").flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}
