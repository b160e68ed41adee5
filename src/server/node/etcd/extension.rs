//! The bucket `dkv`, which holds what etcd has no place for: settings, quotas, rate limits and the state of links.
//!
//! ```text
//! key     position:8, big-endian
//! first   feature level:1  version of the accounts:8  hash of the keys:4
//! others  table:1  key:bytes  words:4×8  bytes
//! ```
//!
//! etcd keeps the bucket through restores, writes and defragmentations, and never updates it. So the rest of a database
//! may be newer. For that reason the hashes of passwords stay in etcd's own bucket, where a new password replaces them.

use std::io;

use super::bolt::writer::Writer as DatabaseWriter;
use super::bolt::{Database, corrupt};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::{
    Level, Meta, QuotaState, RATE_LIMITS_ROW, RateLimit, Row, RowChange, Setting, Table, Tables, commit_rows,
    is_quota_row, recount_quotas,
};
use crate::core::{auth, geo};
use crate::server::node::{StoredEngine, backup};

const BUCKET: &str = "dkv";

const SETTINGS_ROW: &[u8] = b"state/settings";
const LINKS_ROW: &[u8] = b"state/geo";

/// The tables that have rows in the bucket.
const TABLES: [Table; 3] = [Table::Meta, Table::Stamps, Table::Feed];

/// Each restore raises the version of the accounts, which must not overflow.
const ACCOUNTS_VERSION_MAX: u64 = 1 << 62;

fn is_of_links(table: Table, key: &[u8]) -> bool {
    table != Table::Meta || key == LINKS_ROW
}

fn is_kept(table: Table, key: &[u8]) -> bool {
    is_of_links(table, key) || key == SETTINGS_ROW || key == RATE_LIMITS_ROW || is_quota_row(key)
}

/// The first row of the bucket.
struct Header {
    /// The other rows may have encodings of this level.
    level: u8,
    /// A restore ends the tokens of all versions up to this one.
    accounts_version: u64,
    /// The hash of the keys that the stamps describe, or 0 if the store has never been linked.
    keys_hash: u32,
}

pub(super) fn write(database: &mut DatabaseWriter<'_>, store: &impl Tables) -> io::Result<()> {
    let was_linked = geo::State::of(store)? != geo::State::default();
    let mut header = vec![Meta::of(store)?.level.number()];
    header.put_u64(auth::Summary::of(store)?.version);
    header.put_u32(if was_linked { backup::hash(store)? } else { 0 });
    let mut position: u64 = 0;
    database.put(&position.to_be_bytes(), header)?;
    for table in TABLES {
        for found in store.rows(table, "".into()) {
            let (key, row) = found?;
            if is_kept(table, &key) {
                position += 1;
                database.put(&position.to_be_bytes(), encode_row(table, &key, &row))?;
            }
        }
    }
    database.end_bucket(BUCKET)
}

/// Adds the bucket to a store that has the keys of the database. Returns the version of the accounts, or 0 if dkv has not
/// written the database.
pub(super) fn read(database: &Database<'_>, store: &mut StoredEngine) -> io::Result<u64> {
    let mut header: Option<Header> = None;
    let mut keys_hash = None;
    database.for_each_if_any(BUCKET, &mut |_, value| {
        let Some(header) = &header else {
            let first = header.insert(decode_header(value).map_err(corrupt)?);
            return raise_level(store, first.level);
        };
        let (table, key, row) = decode_row(value).map_err(corrupt)?;
        if is_of_links(table, &key) {
            if keys_hash.is_none() {
                keys_hash = Some(backup::hash(store)?);
            }
            // etcd has changed keys without stamping them. The old stamps would hide those changes from a new link.
            if keys_hash != Some(header.keys_hash) {
                return Ok(());
            }
        }
        Ok(commit_rows(store, vec![RowChange::new(table, key, Some(row))])?)
    })?;
    decode_state(store).map_err(|error| corrupt(error.reason))?;
    // etcd may have changed the keys since the usage was stored.
    recount_quotas(store)?;
    Ok(header.map_or(0, |header| header.accounts_version.min(ACCOUNTS_VERSION_MAX)))
}

/// Decodes the rows that a member trusts. A malformed one must fail the conversion, and not the member's start.
///
/// These rows are in memory, so no error here is one of the disk.
fn decode_state(store: &StoredEngine) -> Result<(), EngineError> {
    // The reader of the settings asserts that their row was checked.
    if let Some(row) = store.row(Table::Meta, SETTINGS_ROW)? {
        let malformed = |error| EngineError { reason: format!("the settings are malformed: {error}") };
        from_bytes::<Vec<Setting>>(&row.bytes).map_err(malformed)?;
    }
    QuotaState::all(store)?;
    RateLimit::all(store)?;
    geo::State::of(store)?;
    Ok(())
}

fn raise_level(store: &mut StoredEngine, number: u8) -> io::Result<()> {
    let Some(level) = Level::new(number) else {
        let reason = format!("the snapshot has feature level {number}, which needs a later release of dkv");
        return Err(io::Error::other(reason));
    };
    let mut meta = Meta::of(store)?;
    meta.level = meta.level.max(level);
    Ok(commit_rows(store, vec![meta.to_change()])?)
}

fn decode_header(bytes: &[u8]) -> Result<Header, DecodeError> {
    let mut reader = Reader::new(bytes);
    Ok(Header { level: reader.u8()?, accounts_version: reader.u64()?, keys_hash: reader.u32()? })
}

fn encode_row(table: Table, key: &Key, row: &Row) -> Vec<u8> {
    let mut bytes = vec![table as u8];
    key.encode(&mut bytes);
    for word in row.words {
        bytes.put_u64(word);
    }
    row.bytes.encode(&mut bytes);
    bytes
}

fn decode_row(bytes: &[u8]) -> Result<(Table, Key, Row), DecodeError> {
    let mut reader = Reader::new(bytes);
    let number = reader.u8()?;
    let key = Key::decode(&mut reader)?;
    // Any other row could overwrite the accounts or the history.
    let table = TABLES.into_iter().find(|table| *table as u8 == number && is_kept(*table, &key));
    let table = table.ok_or_else(|| reader.error("the bucket \"dkv\" has an unknown row"))?;
    let words = [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
    Ok((table, key, Row { words, bytes: Wire::decode(&mut reader)? }))
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::core::kv::{Change, Engine, KeyValue, LeaseId, Record, Revision};
    use crate::core::machine::Replay;
    use crate::server::node::etcd::scratch::Scratch;

    /// A store with one key.
    fn store(scratch: &Scratch, value: &str) -> io::Result<StoredEngine> {
        let mut replay = Replay::new(scratch.empty_store(1 << 20)?, None);
        let at = Revision(2);
        let record = Record {
            value: value.into(),
            create_revision: at,
            mod_revision: at,
            version: 1,
            lease: LeaseId::NONE,
        };
        replay.advance(at);
        replay.apply(Change::Put(KeyValue { key: "key".into(), record }))?;
        Ok(replay.finish(|_| ())?.0)
    }

    #[test]
    fn stamps_are_kept_unless_etcd_has_changed_the_keys() -> io::Result<()> {
        let scratch = Scratch::create(&std::env::temp_dir())?;
        let mut source = store(&scratch, "stamped")?;
        raise_level(&mut source, Level::LATEST.number())?;
        let mut links = geo::State::default();
        links.id = 7;
        let row = Row { bytes: crate::core::codec::to_bytes(&links).into(), ..Row::default() };
        let stamp = Row { words: [1, 2, 3, 0], ..Row::default() };
        commit_rows(&mut source, vec![RowChange::new(Table::Meta, LINKS_ROW.into(), Some(row))])?;
        commit_rows(&mut source, vec![RowChange::new(Table::Stamps, "key".into(), Some(stamp.clone()))])?;
        let file = File::create_new(scratch.path.join("db"))?;
        let mut database = DatabaseWriter::new(&file)?;
        write(&mut database, &source.view())?;
        database.finish()?;

        for (value, is_kept) in [("stamped", true), ("changed", false)] {
            let scratch = Scratch::create(&scratch.path)?;
            let mut copy = store(&scratch, value)?;
            read(&Database::open(&file)?, &mut copy)?;
            assert_eq!(Meta::of(&copy)?.level, Level::LATEST);
            assert_eq!(geo::State::of(&copy)? == links, is_kept);
            assert_eq!(copy.row(Table::Stamps, b"key")?, is_kept.then(|| stamp.clone()));
        }
        Ok(())
    }
}
