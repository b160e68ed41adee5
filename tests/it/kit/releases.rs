//! What other tests need of the released fixtures. Only this file imports from `release`.

use std::fs;
use std::path::Path;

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

/// Recreates in `directory` a fjall store that release 0.1.2 wrote, without its member's log.
pub(crate) fn unpack_fjall_store(directory: &Path) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.1.2/members");
    let read = |name: &str| fs::read(folder.join(name)).expect("the fixture is readable");
    let sizes: serde_json::Value = serde_json::from_slice(&read("sizes.json")).expect("the sizes are JSON");
    let sizes = sizes.as_object().expect("the sizes are an object");
    // The files of this store have no holes. They only lack their trailing zeros.
    for (name, size) in sizes.iter().filter(|(name, _)| name.starts_with("c/store-")) {
        let path = directory.join(&name["c/".len()..]);
        let written = match size.as_u64() {
            None => fs::create_dir_all(&path),
            Some(size) => fs::write(&path, read(name))
                .and_then(|()| fs::OpenOptions::new().write(true).open(&path)?.set_len(size)),
        };
        written.expect("the directory is writable");
    }
}
