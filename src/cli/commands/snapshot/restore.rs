//! `dkv snapshot restore`: creates one member of a new cluster from a backup or an etcd snapshot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::destination;
use super::error::{SnapshotError, io_error};
use super::input::{Input, describe_accounts, describe_size, is_sharded};
use super::rewind::{Rewound, rewind};
use super::start;
use crate::cli::output::warn;
use crate::cli::revision_bump::RevisionBump;
use crate::cli::snapshot_file::{SnapshotFile, progress};
use crate::core::auth::{ACCOUNTS_BYTES_MAX, Accounts};
use crate::core::codec::to_bytes;
use crate::core::kv::{EngineError, Revision, View};
use crate::core::machine::{QuotaState, RateLimit, Tables};
use crate::core::shard::GROUPS_MAX;
use crate::core::{geo, takeover};
use crate::server::embed::initial_cluster::{self, Url};
use crate::server::embed::stored_peers::StoredPeers;
use crate::server::node::SharedEngine;
use crate::server::node::backup::Summary;
use crate::server::node::disk::Directory;
use crate::server::node::member::Identity;
use crate::server::node::storage::bootstrap::{NewMember, create_member_with, random_ids};
use crate::server::node::storage::restore::{Extract, Layout};
use crate::server::node::storage::wal::SEGMENT_BYTES;
use crate::server::node::transport::token::Tokens;

#[derive(clap::Args, Debug)]
pub(super) struct Restore {
    #[command(flatten)]
    pub(super) input: Input,
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    pub(super) name: String,
    /// Names and peer addresses of all members of the new cluster [default: only this member]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    pub(super) initial_cluster: Vec<String>,
    /// Accepted as in etcd; --initial-cluster has this member's address
    #[arg(long = "initial-advertise-peer-urls", value_name = "URL,…", hide = true)]
    pub(super) _peer_urls: Option<String>,
    /// Token of the new cluster; must differ from the token of the backed-up cluster
    #[arg(long, value_name = "TOKEN")]
    pub(super) initial_cluster_token: String,
    /// The data directory, which must be empty, not exist, or hold an unfinished restore [default: NAME.dkv]
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) data_dir: Option<PathBuf>,
    /// Create a sharded cluster with this many data groups; pass the same number for every member
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    pub(super) shards: Option<u16>,
    /// Restore the keys as they were at this revision of the backup's history, and undo all later writes; pass the
    /// same revision for every member
    #[arg(long, value_name = "REVISION")]
    pub(super) revision: Option<u64>,
    #[command(flatten)]
    pub(super) bump: RevisionBump,
    /// Whether the backed-up cluster may have the same names and token, as it may for `etcdutl`.
    #[arg(skip)]
    pub(super) allows_same_token: bool,
}

/// The lines that say what a restore keeps and drops.
fn notes(file: &SnapshotFile, Summary { head, keys, leases, .. }: &Summary) -> Result<String, EngineError> {
    let mut notes = String::new();
    if let SnapshotFile::Etcd { converted, .. } = file {
        let detached_keys = converted.detached_keys;
        notes += &format!("etcd's snapshot has {keys} keys and {leases} leases; {}.\n", describe_size(head));
        if detached_keys > 0 {
            notes += &format!(
                "Warning: the leases of {detached_keys} keys are missing, so these keys will not expire.\n"
            );
        }
    }
    notes.extend(describe_accounts(&Accounts::of(head)?).map(|text| format!("It has {text}.\n")));
    for geo::Peer { name, .. } in geo::State::of(head)?.peers {
        notes += &format!(
            "Warning: the link to cluster {name:?} was dropped. Create it again with `dkv geo link`.\n"
        );
    }
    Ok(notes)
}

/// The line that says what becomes of the quotas and the rate limits, if the backup has any.
fn note_on_limits(head: &impl Tables, is_sharded: bool) -> Result<String, EngineError> {
    let quotas = QuotaState::all(head)?.len();
    let rates = RateLimit::all(head)?.len();
    Ok(if quotas + rates == 0 {
        String::new()
    } else if is_sharded {
        format!(
            "Warning: the quotas ({quotas}) and the rate limits ({rates}) were dropped. A sharded cluster has no \
             quotas. Set the rate limits again with `dkv limit set`.\n"
        )
    } else {
        format!("Its quotas ({quotas}) and rate limits ({rates}) are in force.\n")
    })
}

/// Mixes the store, the number of shards and the restored revision into the cluster id. Members with the same names and
/// token, but with different stores, must not accept each other.
fn beginning_with(identity: Identity, file: &SnapshotFile, store: &Summary, arguments: &Restore) -> Identity {
    let position = store.head.position();
    let mut words = vec![identity.cluster, position.applied.index.0, position.revision.0, store.hash.into()];
    if let Some(shards) = arguments.shards {
        words.push(shards.into());
    }
    if let SnapshotFile::Etcd { checksum, .. } = *file {
        words.push(checksum.into());
    }
    if let Some(revision) = arguments.revision {
        // No number of shards and no checksum equals the first word, so a revision cannot be taken for either.
        words.extend([u64::MAX, revision]);
    }
    let digest = Sha256::digest(Vec::from_iter(words.into_iter().flat_map(u64::to_be_bytes)));
    Identity { cluster: u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1), ..identity }
}

/// Verifies the file and creates the member from it. Returns the text for the operator.
pub(super) fn restore(arguments: &Restore) -> Result<String, SnapshotError> {
    let Restore { name, initial_cluster, initial_cluster_token: token, data_dir, shards, .. } = arguments;
    let alone = initial_cluster::alone(name, None);
    let initial_cluster = if initial_cluster.is_empty() { &alone } else { initial_cluster };
    let speak_tls = initial_cluster.iter().any(|member| member.contains("=https://"));
    let members = initial_cluster::members(initial_cluster, speak_tls, true)?;
    let identity = initial_cluster::identity(name, &members, token, None)?;
    let ids = initial_cluster::ids(&members);
    let layout = shards.map(|groups| Layout::new(groups, &ids)).transpose()?;
    let directory = data_dir.clone().unwrap_or_else(|| format!("{name}.dkv").into());

    // The verification may take minutes, so the directory is checked and marked before it.
    let cluster = NewCluster { identity, members, speak_tls, layout };
    destination::fill(&directory, |disk| write_member(arguments, cluster, disk, &directory))
}

/// What the flags say about the new cluster.
struct NewCluster {
    /// The ids that follow from the names and the token.
    identity: Identity,
    members: BTreeMap<String, Url>,
    speak_tls: bool,
    layout: Option<Layout>,
}

/// Does the work of [`restore`] in the marked directory.
fn write_member(
    arguments: &Restore,
    cluster: NewCluster,
    disk: &Directory,
    directory: &Path,
) -> Result<String, SnapshotError> {
    let Restore { input, initial_cluster_token: token, shards, .. } = arguments;
    let NewCluster { identity, ref members, speak_tls, layout } = cluster;
    let (file, mut store) = input.open(directory)?;
    require_new_identity(&file, identity, arguments)?;
    if layout.is_some() && store.leases > 0 {
        return Err(SnapshotError::HasLeases(store.leases));
    }

    let mut notes = notes(&file, &store)?;
    notes += &note_on_limits(&store.head, shards.is_some())?;
    // It may own a temporary store that the new head reads, so it must live until the member is written.
    let rewound = set_new_head(&mut store, &file, directory, arguments)?;
    if let Some(rewound) = &rewound {
        notes += &rewound.notes;
    }
    let layout = with_accounts(layout, &store)?;

    let identity = beginning_with(identity, &file, &store, arguments);
    let founding = NewMember {
        identity,
        members: initial_cluster::ids(members),
        state: layout.as_ref().map_or(&store.head, |layout| &layout.meta),
        drawn: random_ids().map_err(io_error(directory))?,
        segment_bytes: SEGMENT_BYTES,
    };
    let revision = store.head.position().revision;
    let report = &mut progress("restoring");
    create_member_with(disk, &founding, |put| match &layout {
        Some(layout) => {
            let extract: Extract<'_> =
                &|head, keeps, progress, put| file.extract(&store, head, keeps, progress, put);
            layout.write(directory, &founding, extract, revision, report, put)
        }
        None => file.rewrite(&store, report, put),
    })
    .map_err(io_error(directory))?;
    // The id of a restored cluster also depends on the store and does not show the token, so the token is recorded.
    Tokens::default().with(Some(token)).write(disk).map_err(io_error(directory))?;
    StoredPeers::restored(identity, members).write(directory).map_err(io_error(directory))?;
    Ok(next_steps(arguments, speak_tls, directory, revision, &notes))
}

/// Refuses the id of the backed-up cluster, which the same names and token would give.
fn require_new_identity(
    file: &SnapshotFile,
    identity: Identity,
    arguments: &Restore,
) -> Result<(), SnapshotError> {
    let has_same_token = matches!(file, SnapshotFile::Backup(_, frame) if frame.cluster == identity.cluster);
    if has_same_token && !arguments.allows_same_token {
        return Err(SnapshotError::SameClusterId);
    }
    Ok(())
}

/// Replaces the head of `store` with the new cluster's: rewound if `--revision` is given, and then bumped.
fn set_new_head(
    store: &mut Summary,
    file: &SnapshotFile,
    directory: &Path,
    arguments: &Restore,
) -> Result<Option<Rewound>, SnapshotError> {
    let Restore { input, revision, bump, shards, .. } = arguments;
    // A watch must be able to start at the new cluster's first revision. The backup of a sharded cluster lacks the events
    // of its own revision, and new groups do not get them. So these clusters start at a revision without events.
    let lacks_events = shards.is_some() || is_sharded(file, store)?;
    if takeover::Phase::of(&store.head).is_ok_and(takeover::Phase::is_mirror) {
        warn(
            &"the backup is from a takeover, and the new cluster does not follow etcd: stop etcd before you use it",
        );
    }
    // An invalid bump fails here, before the work of rewinding.
    let bumped = bump.apply_at_least(&store.head, lacks_events.into())?;
    let Some(revision) = *revision else {
        store.head = independent(bumped);
        return Ok(None);
    };
    let options = input.options(directory);
    let rewound = rewind(input, file, store, Revision(revision), &options)?;
    // The backup's own revision had other keys, so the new cluster must start above it.
    store.head = independent(bump.apply_at_least(&rewound.head, 1)?);
    Ok(Some(rewound))
}

/// A restored cluster takes writes at once, even if the old one was following etcd.
fn independent(mut head: SharedEngine) -> SharedEngine {
    takeover::detach(&mut head).expect("the Meta table is in memory");
    head.for_new_cluster()
}

/// Gives the store's accounts to the layout of a sharded cluster, which limits their size.
fn with_accounts(layout: Option<Layout>, store: &Summary) -> Result<Option<Layout>, SnapshotError> {
    let accounts = Accounts::of(&store.head)?;
    let Some(layout) = layout else { return Ok(None) };
    let accounts_bytes = to_bytes(&accounts).len();
    if accounts_bytes > ACCOUNTS_BYTES_MAX {
        return Err(SnapshotError::AccountsTooLarge(accounts_bytes));
    }
    Ok(Some(layout.with_accounts(&accounts)))
}

/// Says what was restored, and how to start the member.
fn next_steps(
    arguments: &Restore,
    uses_tls: bool,
    directory: &Path,
    revision: Revision,
    notes: &str,
) -> String {
    let Restore { name, shards, .. } = arguments;
    let place = directory.display();
    let revision = revision.0;
    let groups = shards.map(|count| format!(" with {count} shards")).unwrap_or_default();
    format!(
        "Restored member {name} of a new cluster{groups} into {place}, at revision {revision}.\n{notes}Restore the other \
         members, if any, from the same backup with the same options.\n{}",
        start::after_restore(name, directory, uses_tls)
    )
}
