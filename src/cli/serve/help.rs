//! The help of `dkv serve`, and the version that a program named `etcd` prints.

use clap::Arg;

use crate::proto::ETCD_VERSION;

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
pub(in crate::cli) fn etcd_version() -> String {
    format!("etcd Version: {ETCD_VERSION}\ndkv Version: {}\n", env!("CARGO_PKG_VERSION"))
}
