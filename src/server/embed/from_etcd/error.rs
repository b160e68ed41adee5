//! Why a member does not start on a data directory of etcd, and the commands that the operator can run instead.

use std::io;
use std::path::{Path, PathBuf};

use crate::server::node::disk::CONVERTED;
use crate::server::node::etcd::layout::{FINGERPRINT, NOTICE};
use crate::server::node::etcd::source::{Member, Source};

#[derive(Debug, thiserror::Error)]
pub(crate) enum FromEtcdError {
    #[error("etcd is running on this directory: stop it first")]
    EtcdRuns,
    #[error(
        "this is an etcd data directory that dkv cannot start from: {reason}. Nothing was changed. {commands}"
    )]
    Refused { reason: String, commands: String },
    #[error(
        "--wal-dir is {}, but member/wal has a write-ahead log too. After a restore without --wal-dir, remove that \
         flag. Otherwise move member/wal away", .0.display()
    )]
    TwoLogs(PathBuf),
    #[error(
        "etcd's files have changed since dkv converted them, so etcd or etcdutl has written here. Nothing was \
         changed. To continue with dkv's data, run `{}`. To continue with etcd's data, run `{}`",
        give_up(.0, "member"), give_up(.0, CONVERTED)
    )]
    Changed(PathBuf),
    #[error(
        "etcd's files were removed, but dkv keeps the member's data beside them. To continue with that data, run `rm \
         {}`. To wipe the member, empty the whole directory", quote_path(&.0.join(NOTICE))
    )]
    Removed(PathBuf),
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

/// The command that leaves a data directory with only the other one of its two states.
fn give_up(data: &Path, name: &str) -> String {
    format!("{} && rm -f {}", move_aside(&data.join(name)), quote_path(&data.join(NOTICE)))
}

fn move_aside(path: &Path) -> String {
    let mut numbered = (1..=u32::MAX).map(|number| path.with_extension(format!("old-{number}")));
    let free = numbered.find(|path| !path.exists()).expect("no directory has that many entries");
    format!("mv -T {} {}", quote_path(path), quote_path(&free))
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
