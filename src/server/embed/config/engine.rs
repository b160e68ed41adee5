//! The flags that choose a member's engine and its memory.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use crate::server::node::disk::{Directory, Disk};
use crate::server::node::quota::MemoryPlan;
use crate::server::node::server::Extras;
use crate::server::node::storage::layout::store_of;
use crate::server::node::{EngineKind, EngineOptions};

pub(crate) const UNUSED_CACHE: &str = "ignoring --cache-bytes: the memory engine keeps all keys in memory. Pass --engine \
     disk, or limit the keys with --quota-backend-bytes";

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct EngineFlags {
    /// Where to keep the keys: memory, redb (a B-tree on disk), fjall (an LSM tree on disk), or disk, which means
    /// redb; a data directory keeps its engine unless this names another [default: memory]
    #[arg(long, value_name = "ENGINE", value_parser = engine)]
    engine: Option<EngineKind>,
    /// Size of the cache of an engine on disk, such as 64MiB or 2GiB; at least 1MiB. A small --memory-limit lowers
    /// the default [default: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = cache_size)]
    cache_bytes: Option<u64>,
    /// The memory that this member may use, such as 512MiB; at least 128MiB. All budgets follow from it [default: the
    /// limit of the container, or the memory of the machine]
    #[arg(long, value_name = "SIZE", value_parser = memory_size)]
    memory_limit: Option<u64>,
    /// Disk space for purged log entries, from which a follower catches up without copying the store; only on disk;
    /// 0 turns this off [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    archive_bytes: Option<u64>,
    /// Bypass the page cache of the operating system; only for redb
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    direct_io: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("--direct-io needs --engine redb, but the engine is {0}")]
pub(crate) struct NoDirectIo(EngineKind);

/// Parses the name of an engine.
pub(crate) fn engine(text: &str) -> Result<EngineKind, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "memory" => Ok(EngineKind::Memory),
        "redb" | "disk" => Ok(EngineKind::Redb),
        "fjall" => Ok(EngineKind::Fjall),
        _ => Err("expected memory, redb, fjall or disk"),
    }
}

/// Parses a number of bytes, with an optional unit.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let factor: Option<u64> = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "kib" | "ki" => Some(1 << 10),
        "mib" | "mi" => Some(1 << 20),
        "gib" | "gi" => Some(1 << 30),
        "tib" | "ti" => Some(1 << 40),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "tb" => Some(1_000_000_000_000),
        // Kubernetes reads these as powers of 1000, and Docker and systemd as powers of 1024.
        "k" | "m" | "g" | "t" => return Err("the unit is ambiguous: write it in full, such as GiB or GB"),
        _ => None,
    };
    let bytes = digits.parse::<u64>().ok().zip(factor).and_then(|(count, factor)| count.checked_mul(factor));
    bytes.ok_or("expected a whole number of bytes, KiB, MiB or GiB, such as 256MiB")
}

/// Parses a quota, which may also be a negative number, as in etcd.
pub(super) fn quota_size(text: &str) -> Result<i128, &'static str> {
    text.parse().or_else(|_| size(text).map(i128::from))
}

/// Returns a parser for the sizes in a range.
pub(crate) fn size_in<T: TryFrom<u64>>(
    range: impl RangeBounds<u64> + Debug + Clone,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let bytes = size(text)?;
        let fitting = T::try_from(bytes).ok().filter(|_| range.contains(&bytes));
        fitting.ok_or_else(|| format!("{bytes} is not in {range:?}"))
    }
}

/// Parses the size of a cache.
pub(crate) fn cache_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?)
        .filter(|bytes| *bytes >= EngineOptions::CACHE_BYTES_MIN)
        .ok_or("the cache must have at least 1MiB")
}

fn memory_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?)
        .filter(|bytes| *bytes >= MemoryPlan::LIMIT_BYTES_MIN)
        .ok_or("a member needs at least 128MiB")
}

/// The engine that wrote a directory. After an interrupted conversion it is the engine of the older store.
pub(crate) fn stored_engine(disk: &Directory) -> io::Result<EngineKind> {
    let oldest = disk.names()?.iter().filter_map(|name| store_of(name)).min_by_key(|(number, _)| *number);
    Ok(oldest.map_or(EngineKind::Memory, |(_, kind)| kind))
}

/// The same for a path, unless that cannot be listed.
pub(crate) fn engine_at(path: &Path) -> Option<EngineKind> {
    Directory::look_at(path).and_then(|disk| stored_engine(&disk)).ok()
}

impl EngineFlags {
    /// Adds these settings to those of a server with this data directory.
    pub(crate) fn apply(&self, mut extras: Extras, directory: &Path) -> Result<Extras, NoDirectIo> {
        let engine = self.engine.or_else(|| engine_at(directory)).unwrap_or_default();
        if self.direct_io && engine != EngineKind::Redb {
            return Err(NoDirectIo(engine));
        }
        extras.memory = self.memory_limit.map_or(extras.memory, MemoryPlan::new);
        extras.engine.kept_flush_bytes = extras.memory.kept_flush_bytes();
        let cache_bytes = self.cache_bytes.unwrap_or(extras.memory.cache_bytes());
        let extras = extras.archive_bytes(self.archive_bytes.unwrap_or(Extras::ARCHIVE_BYTES));
        Ok(extras.engine(engine).cache_bytes(cache_bytes).direct_io(self.direct_io))
    }

    /// The warning for a flag that has no effect on the chosen engine.
    pub(crate) fn warning(&self, extras: &Extras) -> Option<String> {
        (self.cache_bytes.is_some() && !extras.engine.is_on_disk()).then(|| UNUSED_CACHE.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_optional_units() {
        for (text, bytes) in
            [("7", 7), ("256MiB", 256 << 20), ("2 gib", 2 << 30), ("64Mi", 64 << 20), ("3MB", 3_000_000)]
        {
            assert_eq!(size(text), Ok(bytes));
        }
        for text in ["", "MiB", "-1", "1.5GiB", "8G", "1 parsec", "99999999999999GiB"] {
            assert!(size(text).is_err(), "{text}");
        }
        assert!(cache_size("1023KiB").is_err());
    }
}
