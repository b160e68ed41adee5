//! Writes a store as a snapshot of etcd, with the buckets that [`snapshot`](super::snapshot) describes.
//!
//! etcd stores each record under the revision that wrote it. So the bucket `key` begins with the records that have
//! survived the compaction, sorted by revision in a temporary store, and continues with one row for each event.

use std::fs::File;
use std::io;

use prost::Message;

use super::bolt::writer::Writer;
use super::extension;
use crate::core::auth::Accounts;
use crate::core::kv::{KeyRange, Record, Revision};
use crate::core::machine::{
    ChangeId, Lease, Meta, Row, RowChange, Table, Tables, changes, commit_rows, index_at, range_at,
};
use crate::server::node::StoredEngine;
use crate::server::node::backup::Progress;
use crate::server::proto::{self, StoredLease};

/// The table of the temporary store whose keys are a revision and the key that it wrote. Any table but `Meta` would do.
const BY_REVISION: Table = Table::Feed;

/// The buckets that `etcdutl snapshot restore` and etcd fill.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// Writes a database into an empty file, and returns its size. The hashes in `accounts` are written as they are. `sorter`
/// is an empty store.
///
/// The progress is that of sorting, and of writing.
pub(crate) fn write(
    store: &impl Tables,
    accounts: &Accounts,
    mut sorter: StoredEngine,
    file: &File,
    [sorting, writing]: [Progress<'_>; 2],
) -> io::Result<u64> {
    let meta = Meta::of(store)?;
    let mut database = Writer::new(file)?;
    sort_survivors(store, &meta, &mut sorter, sorting)?;
    write_keys(&mut database, store, &meta, &sorter, writing)?;
    for lease in Lease::all(store) {
        let Lease { id, ttl_seconds, .. } = lease?;
        database.put(&id.0.to_be_bytes(), StoredLease { id: id.0, ttl_seconds }.encode_to_vec())?;
    }
    database.end_bucket("lease")?;
    if let Some(compacted) = meta.compacted {
        database.put(b"finishedCompactRev", row_key(compacted, 0))?;
        database.put(b"scheduledCompactRev", row_key(compacted, 0))?;
    }
    database.end_bucket("meta")?;
    write_accounts(&mut database, accounts)?;
    EMPTY_BUCKETS.into_iter().try_for_each(|name| database.end_bucket(name))?;
    extension::write(&mut database, store)?;
    database.finish()
}

/// Writes a database without keys into an empty file.
pub(super) fn write_empty(file: &File) -> io::Result<()> {
    let mut database = Writer::new(file)?;
    // RKE2 refuses a database that has applied no entry.
    database.put(b"consistent_index", 1_u64.to_be_bytes().into())?;
    database.end_bucket("meta")?;
    for name in ["key", "lease"].into_iter().chain(EMPTY_BUCKETS) {
        database.end_bucket(name)?;
    }
    write_accounts(&mut database, &Accounts::default())?;
    database.finish().map(drop)
}

fn row_key(revision: Revision, sequence: u64) -> Vec<u8> {
    [&revision.0.to_be_bytes()[..], b"_", &sequence.to_be_bytes()].concat()
}

/// Lists the records that can be read but have no event any more.
fn sort_survivors(
    store: &impl Tables,
    meta: &Meta,
    sorter: &mut StoredEngine,
    progress: Progress<'_>,
) -> io::Result<()> {
    let Some(compacted) = meta.compacted else { return Ok(()) };
    let all = KeyRange::all();
    let mut done_bytes = 0;
    for found in index_at(store, &all, compacted) {
        let (key, row) = found?;
        if row.mod_revision() < meta.first_event {
            let sort_key = [&row.mod_revision().0.to_be_bytes()[..], &key[..]].concat();
            commit_rows(
                sorter,
                vec![RowChange::new(BY_REVISION, sort_key[..].into(), Some(Row::default()))],
            )?;
        }
        done_bytes += (key.len() + row.value_bytes()) as u64;
        progress(done_bytes, store.usage().total_bytes());
    }
    Ok(())
}

fn write_keys(
    database: &mut Writer<'_>,
    store: &impl Tables,
    meta: &Meta,
    sorter: &StoredEngine,
    progress: Progress<'_>,
) -> io::Result<()> {
    let mut last = Revision::FIRST;
    let mut sequence = 0;
    let mut put = |revision: Revision, key: &[u8], record: Option<Record>| {
        sequence = if revision == last { sequence + 1 } else { 0 };
        last = revision;
        let mut row_key = row_key(revision, sequence);
        if record.is_none() {
            row_key.push(b't');
        }
        progress(database.size_bytes(), store.usage().total_bytes().max(database.size_bytes()));
        database.put(&row_key, key_value(key, record).encode_to_vec())
    };
    for found in sorter.rows(BY_REVISION, "".into()) {
        let (sort_key, _) = found?;
        let key = KeyRange::One(sort_key[size_of::<u64>()..].into());
        for kv in range_at(store, &key, meta.compacted.unwrap_or_default()) {
            let kv = kv?;
            put(kv.record.mod_revision, &kv.key, Some(kv.record))?;
        }
    }
    for change in changes(store, ChangeId::first_of(meta.first_event)) {
        let event = change?.event(store, |_| false)?;
        put(event.revision, &event.key, event.record)?;
    }
    // `etcdutl` takes the revision from the last row. Its `--bump-revision` leaves such an empty row too.
    let latest = store.position().revision;
    if last < latest {
        database.put(&row_key(latest, 0), Vec::new())?;
    }
    database.end_bucket("key")
}

/// The row of a delete has only the key.
fn key_value(key: &[u8], record: Option<Record>) -> proto::KeyValue {
    let deleted = proto::KeyValue { key: key.to_vec(), ..proto::KeyValue::default() };
    let Some(record) = record else { return deleted };
    proto::KeyValue {
        create_revision: record.create_revision.0.cast_signed(),
        mod_revision: record.mod_revision.0.cast_signed(),
        version: record.version.cast_signed(),
        value: record.value.to_vec(),
        lease: record.lease.0,
        ..deleted
    }
}

fn write_accounts(
    database: &mut Writer<'_>,
    Accounts { summary, roles, users }: &Accounts,
) -> io::Result<()> {
    database.put(b"authEnabled", vec![summary.is_enabled.into()])?;
    database.put(b"authRevision", (summary.revision + 1).to_be_bytes().into())?;
    database.end_bucket("auth")?;
    for (name, user) in users {
        let stored = proto::User {
            name: name.as_bytes().into(),
            password: user.password.as_ref().map(|hash| hash.bytes.to_vec()).unwrap_or_default(),
            roles: user.roles.iter().cloned().collect(),
            options: Some(proto::UserAddOptions { no_password: user.password.is_none() }),
        };
        database.put(name.as_bytes(), stored.encode_to_vec())?;
    }
    database.end_bucket("authUsers")?;
    for (name, permissions) in roles {
        let key_permission = permissions.iter().map(|permission| proto::Permission {
            perm_type: permission.access as i32,
            key: permission.key.to_vec(),
            range_end: permission.range_end.to_vec(),
        });
        let stored = proto::Role { name: name.as_bytes().into(), key_permission: key_permission.collect() };
        database.put(name.as_bytes(), stored.encode_to_vec())?;
    }
    database.end_bucket("authRoles")
}
