//! `dkv del`: deletes a key, or all keys with a prefix.

use std::process::ExitCode;

use serde::Serialize;

use super::request::{Keys, revision, run};
use crate::api::messages::{DeleteRangeRequest, DeleteRangeResponse};
use crate::client::{ClientError, submit};

#[derive(Serialize)]
struct DeleteJson {
    deleted: i64,
    revision: Option<i64>,
}

pub(super) fn del(arguments: &Keys) -> ExitCode {
    run(async {
        let (key, range_end) = arguments.range();
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let removed: DeleteRangeResponse =
            submit(&arguments.options.endpoints, "/etcdserverpb.KV/DeleteRange", request).await?;
        let object = DeleteJson { deleted: removed.deleted, revision: revision(removed.header.as_ref()) };
        Ok::<_, ClientError>(arguments.options.output(&object, format!("{}\n", removed.deleted)))
    })
}
