//! Takes a member's data directory, and finds out which member of which cluster runs in it.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use tokio::net::TcpListener;

use super::config::Config;
use super::error::ServeError;
use super::files::{Files, JOINING};
use super::join::Entered;
use super::plan::Plan;
use super::stored_peers::StoredPeers;
use super::{foreign, from_etcd};
use crate::core::kv::{Revision, View};
use crate::core::shard::read_map;
use crate::core::storage::directory::{self, Entry, Files as _, Flags, Peers};
use crate::server::node::client::Client;
use crate::server::node::disk::Directory;
use crate::server::node::etcd::scratch;
use crate::server::node::member::Record;
use crate::server::node::server::Settings;
use crate::server::node::storage::layout::{GROUPS, LOCK};
use crate::server::node::transport::discovery::{self, Check, present_token};
use crate::server::node::transport::rpc::introduce;
use crate::server::node::transport::survey::Survey;
use crate::server::node::transport::token::Tokens;

/// Locks the directory, and completes the plan with the member's identity and with whether its cluster is sharded.
/// Also returns the tokens of that cluster.
pub(super) async fn open(plan: &mut Plan, listener: &TcpListener) -> Result<(Directory, Tokens), ServeError> {
    check_snapshot_format(plan, plan.config.shards.is_some())?;
    from_etcd::prepare(plan)
        .await
        .map_err(|source| ServeError::FromEtcd { directory: plan.config.data_directory(), source })?;
    let path = plan.settings.directory.clone();
    let failed = |source| ServeError::Open { directory: path.clone(), source };
    foreign::check(&path, plan.config.stands_in_for_etcd)?;
    let disk = Directory::take(&path).map_err(failed)?;
    scratch::remove_leftovers(&path).map_err(failed)?;

    let mut files = Files { disk: &disk, path: &path, name: plan.name().to_owned() };
    let flags = Flags {
        bootstraps: plan.settings.is_founder,
        lists_members: !plan.config.initial_cluster.is_empty(),
        is_alone: plan.settings.is_founder && plan.settings.members.len() == 1,
        forces: plan.config.force_new_cluster,
        is_restart: plan.peers.is_restart,
        stands_in_for_etcd: plan.config.stands_in_for_etcd,
    };
    let entry = directory::prepare(&mut files, flags).map_err(|refusal| files.explain(refusal))?;
    let Entered { is_sharded, tokens, has_other_token } = match entry {
        Entry::Resume(record) => {
            resume(plan, &disk, record).await?;
            let tokens = Tokens::read(&disk).map_err(failed)?;
            Entered { is_sharded: files.is_sharded(), tokens, has_other_token: false }
        }
        Entry::Bootstrap => Entered::as_founder(plan.config.token(), plan.config.shards),
        Entry::Join => join(plan, &disk, listener).await.inspect_err(|_| files.leave_empty())?,
    };
    plan.extras.is_sharded = is_sharded;
    check_snapshot_format(plan, is_sharded)?;
    directory::mark_sharded(&mut files, is_sharded, plan.config.shards.is_some())
        .map_err(|refusal| files.explain(refusal))?;

    // The flag counts at a restart too: after a restore, the operator's files may keep the token of the old cluster.
    // A token that the cluster has just denied does not count, or it would let other processes in through `--join`.
    let tokens = tokens.with(plan.config.token().filter(|_| !has_other_token));
    // A member must start on a full disk, and this record only matters to a later start without the flag.
    if let Err(error) = tokens.write(&disk) {
        tracing::warn!("cannot record the cluster's token in {}: {error}", path.display());
    }
    Ok((disk, tokens))
}

/// Adopts the identity that the directory has recorded.
async fn resume(plan: &mut Plan, disk: &Directory, record: Record) -> Result<(), ServeError> {
    let Plan { settings, peers, links, .. } = plan;
    let directory = settings.directory.clone();
    let stored = StoredPeers::read(&directory).and_then(|stored| stored.members_of(record.identity.cluster));
    let stored = stored.unwrap_or_default();
    let source =
        directory::resume(&record, settings.identity, settings.is_founder, peers.lacks_address, stored.len());
    match source {
        None => return Err(ServeError::MissingInitialCluster(directory)),
        Some(Peers::Initial | Peers::Positions) => {}
        Some(Peers::Stored) => settings.members = stored,
        Some(Peers::Logged) => settings.members.clear(),
    }
    settings.is_founder = source == Some(Peers::Initial);
    settings.identity = record.identity;
    if let Some(joining) = &peers.joining {
        joining
            .resume(settings, links, disk)
            .await
            .map_err(|source| ServeError::Open { directory, source })?;
    }
    Ok(())
}

/// Joins the cluster with an engine that holds its store.
async fn join(plan: &mut Plan, disk: &Directory, listener: &TcpListener) -> Result<Entered, ServeError> {
    let fit = plan.fit();
    let mut engine = fit.engine;
    let mut check = |survey: Survey| -> Result<(), String> {
        engine = fit.engine_for(survey).map_err(|too_small| too_small.to_string())?;
        Ok(())
    };
    let entered = enter(plan, disk, listener, &mut check).await?;
    if engine != fit.engine {
        plan.take_engine(engine);
        tracing::warn!(
            "using the leader's engine, {engine}: --engine is not set, and the store is too large for the quota of {} \
             MiB that this member would have in memory",
            fit.quota_in_memory_bytes >> 20
        );
        tracing::info!("{}", plan.describe_memory());
    }
    Ok(entered)
}

/// Gets an identity from the other members, if this member passes the `check` of their store.
async fn enter(
    plan: &mut Plan,
    disk: &Directory,
    listener: &TcpListener,
    check: Check<'_>,
) -> Result<Entered, ServeError> {
    let Plan { settings, peers, links, config, .. } = plan;
    let directory = settings.directory.clone();
    if let Some(joining) = &peers.joining {
        if !joining.bootstraps {
            check_certificate(config, &joining.own.address)?;
        }
        let entered = joining.enter(settings, links, listener, disk, config, check).await;
        return entered.map_err(|source| ServeError::Enter { directory, source });
    }
    let name = &settings.note.name;
    let own = &settings.note.told;
    let others = settings.addresses.iter().filter(|(other, _)| *other != name);
    let others: Vec<_> = others.map(|(_, address)| address.clone()).collect();
    if config.join.replace {
        check_certificate(config, &settings.addresses[name])?;
        let application = config.join.application(name.clone(), own.clone());
        let welcome =
            discovery::join(links, &others, application, config.token(), check, 2 * settings.pace.patience)
                .await
                .map_err(|source| ServeError::Enter { directory, source: source.into() })?;
        return Ok(Entered::as_newcomer(settings, welcome));
    }
    let (seed, welcome) = introduce(links, own, &others, 2 * settings.pace.patience)
        .await
        .map_err(|reasons| ServeError::Join { directory: directory.clone(), name: name.clone(), reasons })?;
    // `member add` has changed the cluster already. Without a survey, the member stays a learner if it is too small.
    match Survey::ask(links, &seed, name, 2 * settings.pace.patience).await {
        Ok(Some(survey)) => check(survey).map_err(|reason| ServeError::TooSmall { directory, reason })?,
        Ok(None) => {}
        Err(error) => tracing::warn!("cannot ask {seed} for the size of the store: {error}"),
    }
    let has_other_token = match config.token() {
        Some(token) => present_token(links, &seed, &welcome, token).await.is_err(),
        None => false,
    };
    // The operator has added this very address to this cluster, and etcd reads the token only at a bootstrap.
    if has_other_token {
        tracing::warn!(
            "the cluster at {seed} has another token than --initial-cluster-token. This member joins, because `member \
             add` has named its address. Correct the flag before the next start, or the cluster accepts that token too"
        );
    }
    Ok(Entered { has_other_token, ..Entered::as_newcomer(settings, welcome) })
}

/// Without this check, the cluster would add a member that it can never reach.
fn check_certificate(config: &Config, address: &str) -> Result<(), ServeError> {
    match config.credentials.peer_certificate_without(address) {
        Some(file) => {
            Err(ServeError::UncertifiedAddress { file: file.to_owned(), address: address.to_owned() })
        }
        None => Ok(()),
    }
}

/// A member that could not send a snapshot says so at its start, and not when a backup is due.
fn check_snapshot_format(plan: &Plan, is_sharded: bool) -> Result<(), ServeError> {
    if is_sharded && plan.config.records.sends_etcd_snapshots() {
        return Err(ServeError::ShardedEtcdSnapshots);
    }
    Ok(())
}

/// Records the addresses for the next start. Call this after the admission, so that a refused start changes none.
pub(super) fn remember_peers(settings: &Settings) {
    // A join is complete now. If its mark stays, the next start removes it.
    drop(fs::remove_file(settings.directory.join(JOINING)));
    // A member must start on a full disk.
    if let Err(error) = StoredPeers::of(settings).write(&settings.directory) {
        tracing::warn!("cannot record the peer addresses in {}: {error}", settings.directory.display());
    }
}

/// Checks that the restored store agrees with the mark of a sharded directory.
pub(super) fn check_mark(plan: &Plan, client: &Client) -> Result<(), ServeError> {
    let groups = plan.settings.directory.join(GROUPS);
    match plan.extras.is_sharded {
        false if read_map(&client.view()) != Ok(None) => Err(ServeError::MissingGroups(groups)),
        true if client.view().position().revision > Revision::FIRST => Err(ServeError::StrayGroups(groups)),
        _ => Ok(()),
    }
}

/// Whether a lock is held in this directory or below it. Data groups and fjall stores have their own lock files.
pub(super) fn is_locked(path: &Path) -> bool {
    let is_held = |lock: File| match lock.try_lock() {
        // Closing would not release the lock while a forked child still has the descriptor.
        Ok(()) => lock.unlock().is_err(),
        Err(error) => matches!(error, TryLockError::WouldBlock),
    };
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    File::open(path.join(LOCK)).is_ok_and(is_held)
        || entries.any(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()) && is_locked(&entry.path()))
}
