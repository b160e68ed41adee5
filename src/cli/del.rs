//! `dkv del`: deletes a key, or all keys with a prefix.

use std::process::ExitCode;

use serde_json::json;

use super::request::{Keys, run};
use crate::api::messages::{DeleteRangeRequest, DeleteRangeResponse};
use crate::client::ask;

pub(super) fn del(arguments: &Keys) -> ExitCode {
    run(async {
        let (key, range_end) = arguments.range();
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let removed: DeleteRangeResponse =
            ask(&arguments.asking.endpoints, "/etcdserverpb.KV/DeleteRange", request).await?;
        let (object, line) = (json!({ "deleted": removed.deleted }), format!("{}\n", removed.deleted));
        Ok(arguments.asking.output(removed.header.as_ref(), object, line.into_bytes()))
    })
}
