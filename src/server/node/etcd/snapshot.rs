//! Converts an etcd snapshot into a temporary store on disk. A snapshot is etcd's database followed by its SHA-256.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision:8 `_` sequence:8, and `t` for a delete | `mvccpb.KeyValue` |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | a revision in the same form |
//! | `lease` | the id | [`StoredLease`] |
//! | `auth` | `authEnabled`, `authRevision` | one byte, eight bytes |
//! | `authUsers`, `authRoles` | the name | `authpb.User`, `authpb.Role` |
//! | `dkv` | | see [`extension`] |
//!
//! Numbers are big-endian. The other buckets describe the old cluster's members and alarms, and are not read.

use std::fs::File;
use std::io;

use prost::Message;

use super::bolt::{self, Database, corrupt};
use super::extension;
use super::scratch::Scratch;
use crate::core::auth::{Access, Accounts, Permission, User};
use crate::core::codec::Crc32c;
use crate::core::kv::{Change, Engine, KeyValue, LeaseId, Record, Revision};
use crate::core::machine::{FOREIGN_REVISION_MAX, Replay, TTL_SECONDS_MAX, commit_rows};
use crate::server::node::backup::{Progress, check_sha256, has_sha256};
use crate::server::node::{SharedEngine, StoredEngine};
use crate::server::proto::{self, StoredLease};

/// The content of a snapshot.
pub(crate) struct Converted {
    store: StoredEngine,
    /// The number of keys that named a lease which the snapshot lacks.
    pub(crate) detached_keys: usize,
    /// Is dropped after the store.
    _scratch: Scratch,
}

impl Converted {
    /// A view of the store, which can be read as long as `self` exists.
    pub(crate) fn view(&self) -> SharedEngine {
        self.store.view()
    }
}

/// Whether a file begins as etcd's snapshots and databases do.
pub(crate) fn is_snapshot(file: &File) -> bool {
    bolt::is_database(file)
}

/// Checks the SHA-256 at the end of a snapshot.
pub(crate) fn check_hash(file: &File, progress: Progress<'_>) -> io::Result<()> {
    if has_sha256(file.metadata()?.len()) {
        return check_sha256(file, progress);
    }
    Err(io::Error::other(
        "the etcd snapshot has no checksum, so it may be truncated. If it is the file member/snap/db of a stopped \
         etcd, pass --skip-hash-check",
    ))
}

/// What `etcdutl snapshot status` prints. The JSON keys are that program's.
#[derive(Debug, Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) hash: u32,
    pub(crate) revision: u64,
    pub(crate) total_key: u64,
    pub(crate) total_size: u64,
}

/// Describes a snapshot as `etcdutl` 3.5 does. The hash and the count cover the rows of all buckets, and the revision is
/// that of the last row of `key`.
pub(crate) fn status(file: &File, progress: Progress<'_>) -> io::Result<Status> {
    let database = Database::open(file)?;
    let mut status = Status { total_size: database.size_bytes(), ..Status::default() };
    let mut sum = Crc32c::new();
    let mut done_bytes = 0;
    database.for_all(|bucket, row| {
        let Some((key, value)) = row else {
            sum = sum.update(bucket.as_bytes());
            return Ok(());
        };
        sum = sum.update(key).update(value);
        status.total_key += 1;
        if bucket == "key" {
            status.revision = RowKey::decode(key)?.revision.0;
        }
        done_bytes += (key.len() + value.len()) as u64;
        progress(done_bytes, status.total_size);
        Ok(())
    })?;
    Ok(Status { hash: sum.finish(), ..status })
}

/// Reads a snapshot or a bare database into `scratch`. The result depends only on the content of its buckets.
///
/// The first progress is that of reading the file, and the second that of attaching keys to leases. An error of
/// `check_running` ends the conversion.
pub(crate) fn convert(
    file: &File,
    scratch: Scratch,
    cache_bytes: u64,
    progress: [Progress<'_>; 2],
    check_running: &dyn Fn() -> io::Result<()>,
) -> io::Result<Converted> {
    let (store, detached_keys) = replay(file, scratch.empty_store(cache_bytes)?, progress, check_running)
        .map_err(|error| scratch.explain(error))?;
    Ok(Converted { store, detached_keys, _scratch: scratch })
}

fn replay(
    file: &File,
    empty: StoredEngine,
    [progress, attaching]: [Progress<'_>; 2],
    check_running: &dyn Fn() -> io::Result<()>,
) -> io::Result<(StoredEngine, usize)> {
    let database = Database::open(file)?;
    let mut replay = Replay::new(empty, compacted(&database)?);
    let mut done_bytes = 0;
    let mut progress = |read_bytes, total_bytes| {
        done_bytes = read_bytes;
        progress(read_bytes, total_bytes);
    };
    for_each_change(file, &mut progress, &mut |revision, change| {
        check_running()?;
        replay.advance(revision);
        if let Some(change) = change {
            replay.apply(change)?;
        }
        Ok(())
    })?;
    grant_leases(&database, &mut replay)?;
    let (mut store, detached_keys) = replay.finish(|read_bytes| attaching(read_bytes, done_bytes))?;
    let saved_version = extension::read(&database, &mut store)?;
    let mut accounts = accounts(&database)?;
    accounts.summary.version = accounts.summary.version.max(saved_version);
    commit_rows(&mut store, accounts.to_rows())?;
    Ok((store, detached_keys))
}

/// The revision at which a snapshot is compacted, and its users and roles.
pub(crate) fn read_head(file: &File) -> io::Result<(Option<Revision>, Accounts)> {
    let database = Database::open(file)?;
    Ok((compacted(&database)?, accounts(&database)?))
}

/// Visits the changes of a snapshot in order. A revision may come without a change.
pub(crate) fn for_each_change(
    file: &File,
    progress: Progress<'_>,
    visit: &mut dyn FnMut(Revision, Option<Change>) -> io::Result<()>,
) -> io::Result<()> {
    let mut done_bytes = 0;
    let total_bytes = file.metadata()?.len();
    Database::open(file)?.for_each("key", &mut |key, value| {
        done_bytes += (key.len() + value.len()) as u64;
        progress(done_bytes, total_bytes);
        let RowKey { revision, is_delete } = RowKey::decode(key)?;
        // `etcdutl snapshot restore --bump-revision` marks its revision with an empty value.
        let change = if value.is_empty() { None } else { Some(change(revision, is_delete, value)?) };
        visit(revision, change)
    })
}

/// A key of the bucket `key`, without its sequence number.
struct RowKey {
    revision: Revision,
    is_delete: bool,
}

impl RowKey {
    fn decode(bytes: &[u8]) -> io::Result<RowKey> {
        let malformed = || corrupt("a revision is malformed");
        let Some((number, [b'_', rest @ ..])) = bytes.split_first_chunk() else { return Err(malformed()) };
        let number = u64::from_be_bytes(*number);
        if number > FOREIGN_REVISION_MAX {
            return Err(malformed());
        }
        let is_delete = match rest.get(size_of::<u64>()..) {
            Some(b"") => false,
            Some(b"t") => true,
            _ => return Err(malformed()),
        };
        Ok(RowKey { revision: Revision(number), is_delete })
    }
}

/// A compaction counts once it is scheduled, because etcd may have removed a part of its revisions.
fn compacted(database: &Database<'_>) -> io::Result<Option<Revision>> {
    let mut compacted = None;
    database.for_each("meta", &mut |key, value| {
        if matches!(key, b"scheduledCompactRev" | b"finishedCompactRev") {
            compacted = compacted.max(Some(RowKey::decode(value)?.revision));
        }
        Ok(())
    })?;
    Ok(compacted)
}

fn change(revision: Revision, is_delete: bool, value: &[u8]) -> io::Result<Change> {
    let kv = proto::KeyValue::decode(value).map_err(corrupt)?;
    let key = kv.key.as_slice().into();
    if is_delete {
        return Ok(Change::Delete(key));
    }
    let record = Record {
        value: kv.value.into(),
        create_revision: Revision(kv.create_revision.cast_unsigned()),
        mod_revision: Revision(kv.mod_revision.cast_unsigned()),
        version: kv.version.cast_unsigned(),
        lease: LeaseId(kv.lease),
    };
    // A member checks each record when it loads a snapshot. A restore must fail now, and not the start after it.
    if kv.key.is_empty() || record.mod_revision != revision || !record.is_possible() {
        return Err(corrupt(format_args!("a key at revision {} has inconsistent revisions", revision.0)));
    }
    Ok(Change::Put(KeyValue { key, record }))
}

fn grant_leases(database: &Database<'_>, replay: &mut Replay<StoredEngine>) -> io::Result<()> {
    database.for_each("lease", &mut |key, value| {
        let StoredLease { id, ttl_seconds } = StoredLease::decode(value).map_err(corrupt)?;
        if id == 0 || key != id.to_be_bytes() || ttl_seconds > TTL_SECONDS_MAX {
            return Err(corrupt(format_args!("lease {id:x} is malformed")));
        }
        Ok(replay.grant(LeaseId(id), ttl_seconds.max(1))?)
    })
}

fn accounts(database: &Database<'_>) -> io::Result<Accounts> {
    let mut accounts = Accounts::default();
    database.for_each("auth", &mut |key, value| {
        match (key, value) {
            (b"authEnabled", [flag @ (0 | 1)]) => accounts.summary.is_enabled = *flag == 1,
            (b"authRevision", _) => {
                let revision = u64::from_be_bytes(value.try_into().map_err(corrupt)?);
                accounts.summary.revision = revision.clamp(1, FOREIGN_REVISION_MAX) - 1;
            }
            // To skip a damaged row could turn authentication off.
            _ => return Err(corrupt("the state of authentication is malformed")),
        }
        Ok(())
    })?;
    database.for_each("authUsers", &mut |key, value| {
        let user = decode_user(value)?;
        accounts.users.insert(name(key)?, user);
        Ok(())
    })?;
    database.for_each("authRoles", &mut |key, value| {
        let permissions = decode_role(value)?;
        accounts.roles.insert(name(key)?, permissions);
        Ok(())
    })?;
    accounts.summary.version = u64::from(accounts != Accounts::default());
    Ok(accounts)
}

fn decode_user(value: &[u8]) -> io::Result<User> {
    let stored = proto::User::decode(value).map_err(corrupt)?;
    let forbids_password = stored.options.is_some_and(|options| options.no_password);
    let password = if forbids_password || stored.password.is_empty() {
        None
    } else {
        Some(stored.password.as_slice().into())
    };
    Ok(User { password_set: 1, roles: stored.roles.into_iter().collect(), password })
}

/// The permissions of a role, in the order of their keys.
fn decode_role(value: &[u8]) -> io::Result<Vec<Permission>> {
    let stored = proto::Role::decode(value).map_err(corrupt)?;
    let mut permissions =
        stored.key_permission.into_iter().map(permission).collect::<io::Result<Vec<_>>>()?;
    permissions.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(permissions)
}

fn name(bytes: &[u8]) -> io::Result<String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| {
        io::Error::other(format!(
            "the user or role \"{}\" is not UTF-8: delete it in etcd",
            bytes.escape_ascii()
        ))
    })
}

fn permission(stored: proto::Permission) -> io::Result<Permission> {
    let access = [Access::Read, Access::Write, Access::ReadWrite]
        .into_iter()
        .find(|access| *access as i32 == stored.perm_type)
        .ok_or_else(|| corrupt("a permission has an unknown type"))?;
    Ok(Permission::new(access, stored.key, stored.range_end))
}
