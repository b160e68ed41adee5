//! The flags that choose a member's engine and its memory.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use crate::server::node::disk::{Directory, Disk};
use crate::server::node::quota::{Memory, MemoryPlan};
use crate::server::node::server::Extras;
use crate::server::node::storage::layout::store_of;
use crate::server::node::{EngineKind, EngineOptions};

pub(crate) const UNUSED_CACHE: &str = "ignoring --cache-bytes: the memory engine keeps all keys in memory. Pass --engine \
     disk, or limit the keys with --quota-backend-bytes";

const NOT_A_SIZE: &str = "expected a number of bytes, or a size such as 256MiB, 1.5GiB or 8GB";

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
    /// The memory that this member may use, such as 512MiB; at least 128MiB. All budgets follow from it. A lower
    /// limit of the container applies instead [default: the limit of the container, or the memory of the machine]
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

/// Parses a number of bytes, with an optional unit. A fraction such as `0.1GiB` is rounded down to whole bytes.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = &text[..text.len() - unit.len()];
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
        return Err(NOT_A_SIZE);
    }
    let unit_bytes = unit_bytes(unit.trim_start())?;
    // In `1.000`, the dot may separate thousands.
    if unit_bytes == 1 && number.contains('.') {
        return Err("a fraction needs a unit larger than a byte, as in 1.5GiB");
    }

    let bytes = whole.parse::<u64>().ok().and_then(|whole| whole.checked_mul(unit_bytes));
    let bytes = bytes.and_then(|bytes| bytes.checked_add(fraction_of(unit_bytes, fraction)));
    let bytes = bytes.ok_or("the size is too large: it must be less than 2^64 bytes")?;
    // Several flags take 0 for "off" or "the default", so rounding must not produce it.
    if bytes == 0 && fraction.bytes().any(|digit| digit != b'0') {
        return Err("the size is less than one byte");
    }
    Ok(bytes)
}

fn unit_bytes(unit: &str) -> Result<u64, &'static str> {
    match unit.to_ascii_lowercase().as_str() {
        "" | "b" => Ok(1),
        "kib" | "ki" => Ok(1 << 10),
        "mib" | "mi" => Ok(1 << 20),
        "gib" | "gi" => Ok(1 << 30),
        "tib" | "ti" => Ok(1 << 40),
        "kb" => Ok(1_000),
        "mb" => Ok(1_000_000),
        "gb" => Ok(1_000_000_000),
        "tb" => Ok(1_000_000_000_000),
        // Kubernetes reads these as powers of 1000, and Docker and systemd as powers of 1024.
        "k" | "m" | "g" | "t" => Err("the unit is ambiguous: write it in full, such as GiB or GB"),
        _ => Err(NOT_A_SIZE),
    }
}

/// Multiplies `bytes` by `0.DIGITS`, and rounds down. This is long multiplication from the last digit. The carry stays
/// below `bytes`, so the result is exact for any number of digits.
fn fraction_of(bytes: u64, digits: &str) -> u64 {
    digits.bytes().rfold(0, |carry, digit| (u64::from(digit - b'0') * bytes + carry) / 10)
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
        extras.memory = Arc::new(Memory::new(self.memory_limit));
        extras.has_default_cache = self.cache_bytes.is_none();
        let plan = extras.memory.plan();
        extras.engine.kept_flush_bytes = plan.kept_flush_bytes();
        let cache_bytes = self.cache_bytes.unwrap_or(plan.cache_bytes());
        let extras = extras.archive_bytes(self.archive_bytes.unwrap_or(Extras::ARCHIVE_BYTES));
        Ok(extras.engine(engine).cache_bytes(cache_bytes).direct_io(self.direct_io))
    }

    pub(crate) fn names_engine(&self) -> bool {
        self.engine.is_some()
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
        for text in ["", "MiB", "-1", "8G", "1 parsec", "99999999999999GiB"] {
            assert!(size(text).is_err(), "{text}");
        }
        assert!(cache_size("1023KiB").is_err());
    }

    #[test]
    fn a_fraction_is_exact_and_rounded_down() {
        for (text, bytes) in [
            ("1.5GiB", 3 << 29),
            ("1.50 gi", 3 << 29),
            ("0.1GiB", 107_374_182),
            ("4.35MB", 4_350_000),
            ("0.0KiB", 0),
            ("0.0009765625KiB", 1),
            ("16777215.99999999999999999999999999999999999999999TiB", u64::MAX),
            ("18446744073709551.615KB", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn the_error_for_a_size_names_its_cause() {
        for (texts, cause) in [
            (".GiB 1.GiB .5GiB 1.2.3GiB 1,5GiB -1.5GiB 1e3MiB 1.5µB", NOT_A_SIZE),
            ("1.5 1.000 1.5B", "a fraction needs a unit"),
            ("1.5G", "ambiguous"),
            ("0.0009765624KiB", "less than one byte"),
            ("18446744073709551616 16777216TiB 18446744073709551.616KB", "too large"),
        ] {
            for text in texts.split(' ') {
                assert!(size(text).is_err_and(|error| error.contains(cause)), "{text}: {:?}", size(text));
            }
        }
    }
}
