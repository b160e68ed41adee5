//! dkv under the name of etcd.

use std::path::Path;
use std::process::Command;

use super::programs::program;

/// dkv, through a link named `etcd` in `directory`, where it also runs.
pub(crate) fn dkv_as_etcd(directory: &Path) -> Command {
    let link = directory.join("etcd");
    if !link.exists() {
        std::os::unix::fs::symlink(super::dkv_path(), &link).expect("the directory is writable");
    }
    let mut command = program(link);
    // Cargo passes a `DKV_*` variable of the build script to tests, and a member logs unknown ones.
    command.current_dir(directory).env_clear();
    command
}
