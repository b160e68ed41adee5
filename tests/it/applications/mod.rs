//! Runs unmodified etcd applications against dkv: Kubernetes, `etcdctl` and client libraries.
//!
//! `.ci/install` puts Kubernetes and the libraries into `.tools`.

mod cluster;
mod control_plane;
mod dashboard;
mod deployment;
mod disturbances;
mod etcdctl;
mod kubeadm;
mod kubernetes;
mod libraries;
mod migration;
pub(crate) mod process;

use std::path::{Path, PathBuf};

use crate::ports::skip;
use crate::programs::on_path;

/// The directory of a tool that `.ci/install` has installed. Reports a skipped test if the tool is missing.
pub(crate) fn installed(tool: &str) -> Option<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(".tools").join(tool);
    if !directory.join("installed").exists() {
        skip(&format!("an application test needs .tools/{tool}: run .ci/install"));
        return None;
    }
    Some(directory)
}

/// Whether a program is on the path. Reports a skipped test if it is not.
pub(crate) fn has_program(program: &str) -> bool {
    let found = on_path(program).arg("--help").output().is_ok();
    if !found {
        skip(&format!("an application test needs `{program}`: run .ci/install"));
    }
    found
}
