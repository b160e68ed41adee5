//! `dkv get`: prints a key, or a range of keys.

use std::process::ExitCode;

use serde::Serialize;
use tonic::Request;

use crate::cli::request::{
    KeyRange, KeyValueJson, RequestOptions, ShardOption, key_line, key_value_lines, revision, run,
};
use crate::cli::shards::pinned;
use crate::server::client::{ClientError, submit};
use crate::server::proto::{KeyValue, RangeRequest, RangeResponse, metadata, method};

#[derive(clap::Args, Debug)]
pub(super) struct Get {
    #[command(flatten)]
    keys: KeyRange,
    /// Print at most this many keys; 0 means all
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Print only the keys
    #[arg(long, group = "part")]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, group = "part")]
    count_only: bool,
    /// Print only the values
    #[arg(long, group = "part")]
    print_value_only: bool,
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
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct GetJson<'a> {
    kvs: Vec<KeyValueJson<'a>>,
    revision: Option<i64>,
    /// The number of keys in the range, if not all of them may be listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<i64>,
}

pub(super) fn get(get: &Get) -> ExitCode {
    let Get { keys, serializable, at_least, rev, shard, options, .. } = get;
    run(async {
        let (key, range_end) = keys.range();
        let serializable = *serializable || at_least.is_some();
        let mut request = Request::new(RangeRequest {
            key,
            range_end,
            serializable,
            revision: rev.unwrap_or(0),
            limit: get.limit,
            keys_only: get.keys_only,
            count_only: get.count_only,
            ..RangeRequest::default()
        });
        if let Some(revision) = at_least {
            request.metadata_mut().insert(metadata::MIN_REVISION, (*revision).into());
        }
        let members = &options.endpoints;
        let request = pinned(request, shard.group());
        let found = submit::<RangeRequest, RangeResponse>(members, method::kv::RANGE, request).await?;
        let lines = |kv: &KeyValue| match (get.keys_only, get.print_value_only) {
            (true, _) => key_line(&kv.key),
            (_, true) => [&kv.value[..], b"\n"].concat(),
            _ => key_value_lines(kv),
        };
        let RangeResponse { header, kvs, count, .. } = &found;
        let text = if get.count_only {
            format!("{count}\n").into()
        } else {
            Vec::from_iter(kvs.iter().map(lines)).concat()
        };
        let kvs = kvs.iter().map(KeyValueJson::from).collect();
        let object = GetJson {
            kvs,
            revision: revision(header.as_ref()),
            count: (get.count_only || get.limit > 0).then_some(*count),
        };
        Ok::<_, ClientError>(options.output(&object, text))
    })
}
