//! What other tests need of the released fixtures. Only this file imports from `release`.

use std::fs;

use super::Dkv;
pub(crate) use crate::release::stored::expected;
pub(crate) use crate::release::{assert_keys_remain, items};
use crate::release::{program::Program, stored};

/// Recreates the stored directories of release 0.1.0 in the working directory of `dkv`.
pub(crate) fn unpack(dkv: &Dkv) {
    // `release` unpacks only into a directory of its own. Both directories are on the same file system.
    let name = dkv.scratch.path().file_name().expect("the directory has a name").to_string_lossy();
    let unpacked = Program::current(&name);
    stored::unpack(&unpacked);
    for entry in fs::read_dir(unpacked.path("")).expect("the directory exists") {
        let entry = entry.expect("the directory is readable");
        fs::rename(entry.path(), dkv.scratch.path().join(entry.file_name())).expect("the name is free");
    }
}
