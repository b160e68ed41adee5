//! `dkv get`: prints a key, or all keys with a prefix.

use std::process::ExitCode;

use serde_json::json;
use tonic::Request;

use super::request::{Keys, key_object, run};
use crate::api::LEAST_REVISION;
use crate::api::messages::{RangeRequest, RangeResponse};
use crate::client::ask;

#[derive(clap::Args, Debug)]
pub(super) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// Read what the member that is asked has, which may be behind
    #[arg(long)]
    serializable: bool,
    /// The same, once it has this revision: that of a write, to read it wherever
    #[arg(long, value_name = "REVISION")]
    at_least: Option<u64>,
}

pub(super) fn get(Get { keys, serializable, at_least }: &Get) -> ExitCode {
    run(async {
        let (key, range_end) = keys.range();
        let serializable = *serializable || at_least.is_some();
        let mut request =
            Request::new(RangeRequest { key, range_end, serializable, ..RangeRequest::default() });
        if let Some(revision) = at_least {
            request.metadata_mut().insert(LEAST_REVISION, (*revision).into());
        }
        let members = &keys.asking.endpoints;
        let found = ask::<RangeRequest, RangeResponse>(members, "/etcdserverpb.KV/Range", request).await?;
        let lines = found.kvs.iter().flat_map(|kv| [&kv.key[..], b"\n", &kv.value, b"\n"]);
        let object = json!({ "kvs": found.kvs.iter().map(key_object).collect::<Vec<_>>() });
        Ok(keys.asking.output(found.header.as_ref(), object, lines.collect::<Vec<_>>().concat()))
    })
}
