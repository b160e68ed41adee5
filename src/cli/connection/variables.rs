//! The `DKV_*` variables of the client commands, and those that were probably meant to be one.

use std::env;
use std::ffi::OsString;
use std::path::Path;

use clap::Command;

use super::{FLAGS, SOURCE_FLAGS, find_flag};
use crate::cli::output::warn;
use crate::server::tls::text::bare;

/// What other programs call these settings.
const SYNONYMS: [(&str, &str); 3] = [("timeout", "command-timeout"), ("pwd", "password"), ("ctx", "context")];

pub(super) fn variable(flag: &str) -> String {
    format!("DKV_{flag}").replace('-', "_").to_uppercase()
}

/// Whether the client commands read this variable.
pub(in crate::cli) fn contains(name: &str) -> bool {
    FLAGS.iter().chain(&SOURCE_FLAGS).any(|flag| variable(flag) == name)
}

/// The value of a flag's variable, without what an environment file leaves around it. An empty one is not set.
pub(in crate::cli) fn value(flag: &str) -> Option<OsString> {
    let value = env::var_os(variable(flag))?;
    // The name of a file may really have quotes or spaces.
    let Some(text) = value.to_str().filter(|text| !Path::new(text).exists()) else { return Some(value) };
    Some(bare(text)).filter(|text| !text.is_empty()).map(OsString::from)
}

/// A variable that nothing reads, and the flag whose variable it resembles.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{name:?} is not a variable of dkv: did you mean {}?", variable(flag))]
pub(super) struct Misspelt {
    name: String,
    pub(super) flag: &'static str,
}

/// Finds only names near a known one, because Kubernetes sets many such as `DKV_PORT` for a service named `dkv`.
pub(super) fn misspelt(root: &Command) -> Vec<Misspelt> {
    let is_for_server = |name: &str| {
        let flag = name.trim_start_matches("DKV_").replace('_', "-").to_lowercase();
        root.find_subcommand("serve").is_some_and(|serve| find_flag(serve, &flag).is_some())
    };
    let set = env::vars_os().filter(|(_, value)| !value.is_empty());
    let names = set.map(|(name, _)| name.to_string_lossy().into_owned());
    let near = names.filter_map(|name| Some(Misspelt { flag: resembled_flag(&name)?, name }));
    near.filter(|found| !contains(&found.name) && !is_for_server(&found.name)).collect()
}

fn resembled_flag(name: &str) -> Option<&'static str> {
    let letters = |text: &str| text.replace(|it: char| !it.is_ascii_alphanumeric(), "").to_lowercase();
    let name = letters(name);
    let name = name.strip_prefix("dkvctl").or(name.strip_prefix("dkv"))?;
    let stem = ["file", "path", "name"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
    let near = FLAGS.into_iter().chain(SOURCE_FLAGS).filter_map(|flag| {
        let known = letters(flag);
        let distance = strsim::osa_distance(stem, &known);
        let is_shortened = stem.len() >= 2 && known.starts_with(stem);
        (is_shortened || distance <= if known.len() < 8 { 1 } else { 2 }).then_some((distance, flag))
    });
    let synonym = SYNONYMS.iter().find(|(other, _)| *other == name);
    synonym.map(|(_, flag)| *flag).or(near.min().map(|(_, flag)| flag))
}

/// dkv does not follow these variables, because during a migration they name the etcd cluster.
pub(super) fn warn_of_etcdctl() {
    for (name, value) in env::vars_os() {
        let Some(name) = name.to_str().and_then(|name| name.strip_prefix("ETCDCTL_")) else { continue };
        let own = format!("DKV_{name}");
        if value.is_empty() || (name == "API" && value == "3") {
            continue;
        }
        if !contains(&own) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv has no such variable"));
        } else if env::var_os(&own) != Some(value) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv reads {own}"));
        }
    }
}
