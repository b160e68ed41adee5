//! The help of `dkv serve`, and the version that a program named `etcd` prints.

use std::ffi::OsString;

use clap::Arg;

use super::Arguments;
use crate::cli::settings::{self, Program};
use crate::server::proto::EtcdVersion;

/// The flags that most deployments need. The help lists them first, in this order.
const COMMON: &[&str] = &[
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "join",
    "config-file",
    "engine",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "log-level",
];

pub(in crate::cli) const FOOTER: &str = "Each flag is also a variable, such as DKV_DATA_DIR, and a key of the \
    --config-file.\netcd's other flags are accepted with a notice or refused with an alternative: see docs/reference/etcd-flags.md.";

pub(in crate::cli) fn common_first(flag: Arg) -> Arg {
    let position = COMMON.iter().position(|name| flag.get_long() == Some(name));
    let order = position.unwrap_or(COMMON.len() + flag.get_display_order());
    flag.display_order(order)
}

/// Scripts parse the first line. It has the version of the API, which `/version` reports too.
pub(in crate::cli) fn etcd_version(program: Program, flags: &[OsString]) -> String {
    let others =
        Vec::from_iter(flags.iter().filter(|flag| *flag != "--version" && *flag != "-version").cloned());
    let version = match settings::complete::<Arguments>(program, &others, std::env::vars_os().collect()) {
        Ok((arguments, ..)) => arguments.member.etcd_version(),
        // Installers ask for the version before the files that the settings name exist.
        Err(error) => {
            eprintln!("dkv: this is the default version, because the settings are invalid: {error}");
            EtcdVersion::default()
        }
    };
    format!("etcd Version: {version}\ndkv Version: {}\n", env!("CARGO_PKG_VERSION"))
}
