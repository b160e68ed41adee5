//! The installed etcd, and a command of its `etcdctl`.

use std::process::Output;

use super::Member;
use super::programs::{has, program, skip};

/// The version of etcd: major, minor and patch.
pub(crate) type Version = [u32; 3];

/// The release whose differences from dkv the tests assert. A later patch release may have fewer.
pub(crate) const REFERENCE: Version = [3, 5, 30];

/// The version of the installed etcd. Skips the test if there is none.
pub(crate) fn etcd_version() -> Option<Version> {
    if !has("etcd") {
        return None;
    }
    let output = program("etcd").arg("--version").output().expect("etcd runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok());
    Some([(); 3].map(|()| numbers.next().unwrap_or_else(|| panic!("no version in {text:?}"))))
}

/// Like [`etcd_version`], and also skips the test unless etcd is the [`REFERENCE`] or a later patch release.
pub(crate) fn comparable_etcd() -> Option<Version> {
    let version = etcd_version()?;
    if version >= REFERENCE && version[..2] == REFERENCE[..2] {
        return Some(version);
    }
    let [found, needed] =
        [version, REFERENCE].map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
    skip(&format!("needs etcd {needed} or a later patch, not {found}: run .ci/install"));
    None
}

/// Runs `etcdctl defrag`. The test must have asked for `etcdctl`.
pub(crate) fn defragment(member: &Member) -> Output {
    let arguments = ["--command-timeout=120s", "--endpoints", &member.address, "defrag"];
    program("etcdctl").env("ETCDCTL_API", "3").args(arguments).output().expect("the program starts")
}
