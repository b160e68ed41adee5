//! `dkv get`: prints a key, or all keys with a prefix.

use std::process::ExitCode;

use serde::Serialize;
use tonic::Request;

use super::request::{KeyValueJson, Keys, ShardOption, key_value_lines, revision, run};
use crate::client::{ClientError, submit};
use crate::proto::{RangeRequest, RangeResponse, metadata, method};
use crate::tools::shards::pinned;

#[derive(clap::Args, Debug)]
pub(super) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// Read the member's local state, which may be stale
    #[arg(long)]
    serializable: bool,
    /// Read the member's local state once it has reached this revision, such as that of your last write
    #[arg(long, value_name = "REVISION")]
    at_least: Option<u64>,
    /// Read the keys as they were at this revision [default: the latest one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: Option<i64>,
    #[command(flatten)]
    shard: ShardOption,
}

#[derive(Serialize)]
struct GetJson<'a> {
    kvs: Vec<KeyValueJson<'a>>,
    revision: Option<i64>,
}

pub(super) fn get(Get { keys, serializable, at_least, rev, shard }: &Get) -> ExitCode {
    run(async {
        let (key, range_end) = keys.range();
        let serializable = *serializable || at_least.is_some();
        let mut request = Request::new(RangeRequest {
            key,
            range_end,
            serializable,
            revision: rev.unwrap_or(0),
            ..RangeRequest::default()
        });
        if let Some(revision) = at_least {
            request.metadata_mut().insert(metadata::MIN_REVISION, (*revision).into());
        }
        let (members, request) = (&keys.options.endpoints, pinned(request, shard.group()));
        let found = submit::<RangeRequest, RangeResponse>(members, method::kv::RANGE, request).await?;
        let lines = found.kvs.iter().map(key_value_lines);
        let kvs = found.kvs.iter().map(KeyValueJson::from).collect();
        let object = GetJson { kvs, revision: revision(found.header.as_ref()) };
        Ok::<_, ClientError>(keys.options.output(&object, lines.collect::<Vec<_>>().concat()))
    })
}
