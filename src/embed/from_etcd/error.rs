//! Why a member does not start on a data directory of etcd, and the commands that the operator can run instead.

use std::io;
use std::path::{Path, PathBuf};

use crate::node::disk::CONVERTED;
use crate::node::etcd::layout::{FINGERPRINT, NOTICE};
use crate::node::etcd::source::{Member, Source};

#[derive(Debug, thiserror::Error)]
pub(crate) enum FromEtcdError {
    #[error("etcd is running on this directory: stop it first")]
    EtcdRuns,
    #[error(
        "this is an etcd data directory that dkv cannot start from: {reason}. Nothing was changed. {commands}"
    )]
    Refused { reason: String, commands: String },
    #[error(
        "etcd's files have changed since dkv converted them, so etcd has run here or a snapshot was restored. Nothing \
         was changed. To continue with dkv's data, run `{}`. To continue with etcd's data, run `{} && rm -f {}`",
        move_aside(&.0.join("member")), move_aside(&.0.join(CONVERTED)), quote_path(&.0.join(NOTICE))
    )]
    Changed(PathBuf),
    #[error(
        "dkv has run on this directory, but its data is missing: there is no {}. Put the data back. To start without \
         the writes that dkv has taken, run `rm {}`",
        .0.join(CONVERTED).join(FINGERPRINT).display(), quote_path(&.0.join(NOTICE))
    )]
    ConvertedDataMissing(PathBuf),
    #[error("dkv converts etcd's data into {}, which is not empty: move it away", .0.display())]
    Occupied(PathBuf),
    #[error(
        "this is an etcd data directory, so omit --shards. To shard its keys, restore a snapshot with `dkv snapshot \
         restore --shards`"
    )]
    Shards,
    #[error(
        "etcd's data takes {size_mib} MiB in memory: pass --engine disk or set DKV_ENGINE=disk, or give the member \
         three times that memory"
    )]
    TooLargeForMemory { size_mib: u64 },
    #[error("cannot start from etcd's data, which is unchanged: {0}")]
    Io(#[from] io::Error),
}

/// The commands that move this directory's cluster to dkv through a snapshot.
pub(super) fn snapshot_commands(data: &Path, source: &Source) -> String {
    // A member without a name has never started.
    let is_started = |member: &&Member| !member.name.is_empty();
    let entries = source
        .members
        .values()
        .filter(is_started)
        .flat_map(|member| member.peer_urls().iter().map(move |url| format!("{}={url}", member.name)));
    let [name, urls, cluster] = match source.own().filter(is_started) {
        Some(own) => [&own.name, &own.peer_urls().join(","), &Vec::from_iter(entries).join(",")]
            .map(|text| quote(text)),
        None => ["NAME", "URL", "NAME=URL,…"].map(str::to_owned),
    };
    // The data directory may be a mount point, which cannot be moved. etcdutl needs an empty directory.
    let restored = quote_path(&data.join("restored"));
    format!(
        "To move the cluster through a snapshot, run etcd again, stop its clients, and run `etcdctl snapshot save \
         etcd.db`. Then stop all members, and restore that one file on each with etcd's own tool. For this member, run \
         `etcdutl snapshot restore etcd.db --data-dir {restored} --name {name} --initial-advertise-peer-urls {urls} \
         --initial-cluster {cluster} && {} && mv {restored}/member {} && rmdir {restored}`. Then start dkv on all \
         members, without any --wal-dir",
        move_aside(&data.join("member")),
        quote_path(data),
    )
}

fn move_aside(path: &Path) -> String {
    let path = quote_path(path);
    format!("mv -T {path} {path}.old")
}

fn quote_path(path: &Path) -> String {
    // The operator's working directory may differ from the member's.
    quote(&std::path::absolute(path).as_deref().unwrap_or(path).to_string_lossy())
}

/// Makes text one word of a shell.
fn quote(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:=,".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
