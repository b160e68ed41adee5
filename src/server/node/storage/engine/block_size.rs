//! The size of the data blocks of an LSM tree, which limits the memory that its tables take.
//!
//! A table's index has the last key of each data block. The library cuts the index into partitions of 4 KiB, and keeps the
//! last key of each partition in memory. With blocks of 4 KiB too, that *top level* has every key of 4 KiB or more. The
//! size of a partition is not a setting, so a store doubles its blocks when the top levels take too much memory.
//!
//! A compaction with smaller blocks would bring the keys back into memory. So the size never shrinks, and an empty file
//! named `block-bytes-SIZE` records it. A rewrite creates a new store, which begins with small blocks.

use std::path::Path;
use std::{fs, io};

use super::options::Options;
use crate::server::node::storage::disk::{create_for_owner, sync_parent};

const FILE_PREFIX: &str = "block-bytes-";

/// The size with which fjall creates a keyspace.
pub(super) const BLOCK_BYTES_MIN: u32 = 4 << 10;

/// A scan and a compaction hold one block of each sorted run, and a read that misses the cache loads a whole one.
const BLOCK_BYTES_MAX: u32 = 1 << 20;

/// The library's size of a partition, and what it adds to a key when it fills one.
const PARTITION_BYTES: u64 = 4 << 10;
const HANDLE_BYTES: u64 = 48;

/// Rows that take one in so many of their bytes in memory get no larger blocks. Keys of up to 100 bytes never take more.
const NEGLIGIBLE_PARTS: u64 = 1 << 10;

/// The lengths of a row in a table.
#[derive(Clone, Copy)]
pub(super) struct RowSize {
    pub(super) key_bytes: u64,
    pub(super) value_bytes: u64,
}

/// The expected size of the top level of a table with these rows.
fn top_level_bytes(rows: impl Iterator<Item = RowSize>, block_bytes: u32) -> u64 {
    let block_bytes = u64::from(block_bytes);
    let mut scaled_bytes = 0;
    for RowSize { key_bytes, value_bytes } in rows {
        // A row ends a block as often as it fills one, and its key then ends a partition as often as it fills one.
        let in_block = (key_bytes + value_bytes).min(block_bytes);
        let in_partition = (key_bytes + HANDLE_BYTES).min(PARTITION_BYTES);
        scaled_bytes += key_bytes * in_block * in_partition;
    }
    scaled_bytes / (block_bytes * PARTITION_BYTES)
}

/// How much memory the top levels may take before blocks of this size are doubled. It rises in equal steps from a quarter
/// of the cache to half of it, so that each size is tried before the next.
fn allowed_bytes(block_bytes: u32, cache_bytes: u64) -> u64 {
    let quarter = cache_bytes.max(Options::CACHE_BYTES_MIN) / 4;
    let doublings = u64::from((block_bytes / BLOCK_BYTES_MIN).ilog2());
    let doublings_max = u64::from((BLOCK_BYTES_MAX / BLOCK_BYTES_MIN).ilog2());
    quarter + quarter * doublings / doublings_max
}

/// The size of the blocks for a flush of these rows, in a store whose top levels take `used_bytes`.
pub(super) fn choose(
    mut block_bytes: u32,
    used_bytes: u64,
    cache_bytes: u64,
    rows: impl Iterator<Item = RowSize> + Clone,
) -> u32 {
    let flushed_bytes: u64 = rows.clone().map(|row| row.key_bytes + row.value_bytes).sum();
    while block_bytes < BLOCK_BYTES_MAX {
        let added_bytes = top_level_bytes(rows.clone(), block_bytes);
        let fits = used_bytes + added_bytes <= allowed_bytes(block_bytes, cache_bytes);
        if fits || added_bytes <= flushed_bytes / NEGLIGIBLE_PARTS {
            break;
        }
        block_bytes *= 2;
    }
    block_bytes
}

/// The largest size that a store has recorded.
pub(super) fn read(store: &Path) -> io::Result<u32> {
    let mut largest = BLOCK_BYTES_MIN;
    for entry in fs::read_dir(store)? {
        let name = entry?.file_name();
        let Some(number) = name.to_str().and_then(|name| name.strip_prefix(FILE_PREFIX)) else { continue };
        let Ok(block_bytes) = number.parse::<u32>() else { continue };
        if block_bytes.is_power_of_two() && block_bytes <= BLOCK_BYTES_MAX {
            largest = largest.max(block_bytes);
        }
    }
    Ok(largest)
}

/// Records a size durably.
pub(super) fn record(store: &Path, block_bytes: u32) -> io::Result<()> {
    let path = store.join(format!("{FILE_PREFIX}{block_bytes}"));
    create_for_owner(&path)?;
    sync_parent(&path)
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const CACHE_BYTES: u64 = 16 << 20;

    /// The choice for a flush of 2 MiB.
    fn chosen(key_bytes: u64, used_bytes: u64) -> u32 {
        let count = (2 << 20) / (key_bytes + 32);
        let rows = iter::repeat_n(RowSize { key_bytes, value_bytes: 32 }, count as usize);
        choose(BLOCK_BYTES_MIN, used_bytes, CACHE_BYTES, rows)
    }

    #[test]
    fn short_keys_keep_small_blocks_in_any_store() {
        assert_eq!(chosen(100, 1 << 40), BLOCK_BYTES_MIN);
    }

    #[test]
    fn long_keys_get_only_the_blocks_that_the_memory_needs() {
        assert_eq!(chosen(16_000, 0), BLOCK_BYTES_MIN);
        assert_eq!(chosen(16_000, CACHE_BYTES / 4), 32 << 10);
        assert_eq!(chosen(16_000, CACHE_BYTES), BLOCK_BYTES_MAX);
        assert_eq!(chosen(1000, CACHE_BYTES), 256 << 10);
    }
}
