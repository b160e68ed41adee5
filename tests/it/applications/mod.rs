//! Runs unmodified etcd applications against dkv: Kubernetes, `etcdctl` and two client libraries.
//!
//! `.ci/install` puts Kubernetes and the libraries into `.tools`.

mod cluster;
mod control_plane;
mod deployment;
mod etcdctl;
mod kubeadm;
mod kubernetes;
mod libraries;
mod migration;
pub(crate) mod process;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ports::skip;

/// The directory of a tool that `.ci/install` has installed. Reports a skipped test if the tool is missing.
fn installed(tool: &str) -> Option<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(".tools").join(tool);
    if !directory.join("installed").exists() {
        skip(&format!("an application test needs .tools/{tool}: run .ci/install"));
        return None;
    }
    Some(directory)
}

/// Whether a program is on the path. Reports a skipped test if it is not.
pub(crate) fn has_program(program: &str) -> bool {
    let found = Command::new(program).arg("--help").output().is_ok();
    if !found {
        skip(&format!("an application test needs `{program}`: run .ci/install"));
    }
    found
}
