//! `dkv snapshot verify`: checks a backup or an etcd snapshot, and describes it.

use std::process::ExitCode;

use serde::Serialize;

use super::input::{Input, describe_accounts, describe_size, nearest_directory};
use crate::cli::output::{FAILED, fail, json, print};
use crate::cli::snapshot_file::SnapshotFile;
use crate::core::auth::Accounts;
use crate::core::kv::View;
use crate::core::machine::{Level, Meta};
use crate::server::node::backup::{Frame, Summary};

#[derive(clap::Args, Debug)]
pub(super) struct Verify {
    #[command(flatten)]
    input: Input,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The `--json` output of `verify`.
#[derive(Serialize)]
#[serde(untagged)]
enum VerifyJson {
    Valid {
        file: String,
        whole: bool,
        revision: u64,
        keys: usize,
        hash: u32,
        level: u8,
        oldest_revision: u64,
        leases: usize,
        users: usize,
        roles: usize,
        auth_enabled: bool,
        #[serde(flatten)]
        origin: OriginJson,
    },
    Invalid {
        file: String,
        whole: bool,
        reason: String,
    },
}

#[derive(Serialize)]
#[serde(tag = "format", rename_all = "lowercase")]
enum OriginJson {
    Dkv { index: u64, term: u64, cluster: String, members: Vec<String> },
    Etcd { size_bytes: u64 },
}

pub(super) fn verify(Verify { input, json }: &Verify) -> ExitCode {
    let file = &input.file;
    let read = input
        .open(nearest_directory(file))
        .and_then(|(opened, store)| Ok((Meta::of(&store.head)?, Accounts::of(&store.head)?, opened, store)));
    let (meta, accounts, opened, Summary { head, keys, leases, hash }) = match read {
        Ok(read) => read,
        Err(reason) => {
            if *json {
                let object = VerifyJson::Invalid {
                    file: file.display().to_string(),
                    whole: false,
                    reason: reason.to_string(),
                };
                print(&json::line(&object)).ok();
            }
            return fail(FAILED, &reason);
        }
    };
    let position = head.position();
    let place = file.display();
    let level = meta.level;
    let oldest_revision = meta.oldest_revision().0;
    let (origin, origin_text) = match opened {
        SnapshotFile::Backup(_, Frame { cluster, configuration, .. }) => (
            OriginJson::Dkv {
                index: position.applied.index.0,
                term: position.applied.term.0,
                cluster: format!("{cluster:016x}"),
                members: configuration.members().map(|member| format!("{member:x}")).collect(),
            },
            format!("cluster {cluster:016x} with members {configuration}, up to entry {}", position.applied),
        ),
        SnapshotFile::Etcd { .. } => {
            (OriginJson::Etcd { size_bytes: head.size_bytes() }, format!("etcd; {}", describe_size(&head)))
        }
    };
    let text = if *json {
        json::line(&VerifyJson::Valid {
            file: place.to_string(),
            whole: true,
            revision: position.revision.0,
            keys,
            hash,
            level: level.number(),
            oldest_revision,
            leases,
            users: accounts.users.len(),
            roles: accounts.roles.len(),
            auth_enabled: accounts.summary.is_enabled,
            origin,
        })
    } else {
        let history = if level >= Level::HISTORY {
            format!(", history from revision {oldest_revision}, {leases} leases")
        } else {
            String::new()
        };
        format!(
            "{place} is valid\n  revision {}, {keys} keys, hash {hash}\n  from {origin_text}\n  \
             feature level {level}{history}\n{}",
            position.revision.0,
            describe_accounts(&accounts).map(|text| format!("  {text}\n")).unwrap_or_default()
        )
    };
    print(&text).err().unwrap_or(ExitCode::SUCCESS)
}
