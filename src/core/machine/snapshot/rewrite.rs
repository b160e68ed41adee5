//! Rewrites a snapshot for a new cluster, item by item.

use alloc::vec::Vec;

use super::{END, Item, KEY, put_head, put_row, read_items, write_snapshot};
use crate::core::codec::{DecodeError, Wire, Writer};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::history::is_obsolete;
use crate::core::machine::{Level, Meta, Shipped, Table, Tables};

/// Streams what [`write_snapshot`] would write for a store that has the `key_count` keys and the rows of the snapshot
/// in `more`. The position, the sessions, the members and the rows of the `Meta` table come from `head`, which holds
/// nothing else.
pub(crate) fn rewrite_snapshot<E: From<DecodeError> + From<EngineError>>(
    more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>,
    head: &impl Tables,
    key_count: usize,
    piece_bytes: usize,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let meta = Meta::of(head)?;
    let mut piece = Vec::new();
    // From level 2 on, each item has a tag. A snapshot of level 1 counts its keys instead.
    let is_tagged = meta.level > Level::FIRST;
    if is_tagged {
        put_head(head, &mut piece);
    } else {
        write_snapshot::<Shipped, E>(head, piece_bytes, |bytes| {
            piece.extend_from_slice(bytes);
            Ok(())
        })?;
        // A snapshot without keys ends with their count.
        piece.truncate(piece.len() - size_of::<u32>());
        piece.put_count(key_count);
    }

    read_items(more, |item| {
        match item {
            Item::Head(_) => {}
            Item::Key(kv) => {
                if is_tagged {
                    piece.put_u8(KEY);
                }
                kv.encode(&mut piece);
            }
            Item::Row(table, key, row) => {
                // `head` replaces or removes each row of this table. Its bounds decide which rows of the history stay.
                let row = if table == Table::Meta { head.row(table, &key)? } else { Some(row) };
                if let Some(row) = row.filter(|row| !is_obsolete::<Shipped>(&meta, table, &key, &row.words)) {
                    put_row(table, &key, &row, &mut piece);
                }
            }
        }
        if piece.len() >= piece_bytes {
            take(&piece)?;
            piece.clear();
        }
        Ok(())
    })?;
    if is_tagged {
        piece.put_u8(END);
    }
    take(&piece)
}

/// Streams the snapshot of `head` with those keys of the snapshot in `more` that `keeps` accepts. `head` is at level 2,
/// and has rows only in the `Meta` table.
pub(crate) fn extract_snapshot<E: From<DecodeError> + From<EngineError>>(
    more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>,
    head: &impl Tables,
    keeps: impl Fn(&Key) -> bool,
    piece_bytes: usize,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut piece = Vec::new();
    put_head(head, &mut piece);
    read_items(more, |item| {
        if let Item::Key(kv) = item
            && keeps(&kv.key)
        {
            piece.put_u8(KEY);
            kv.encode(&mut piece);
        }
        if piece.len() >= piece_bytes {
            take(&piece)?;
            piece.clear();
        }
        Ok(())
    })?;
    for found in head.rows(Table::Meta, "".into()) {
        let (key, row) = found?;
        put_row(Table::Meta, &key, &row, &mut piece);
    }
    piece.put_u8(END);
    take(&piece)
}
