//! `dkv del`: deletes a key, or all keys with a prefix.

use std::process::ExitCode;

use serde::Serialize;

use super::request::{Keys, revision, run};
use crate::client::{ClientError, submit};
use crate::proto::{DeleteRangeRequest, DeleteRangeResponse, method};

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
            submit(&arguments.options.endpoints, method::kv::DELETE_RANGE, request).await?;
        let object = DeleteJson { deleted: removed.deleted, revision: revision(removed.header.as_ref()) };
        Ok::<_, ClientError>(arguments.options.output(&object, format!("{}\n", removed.deleted)))
    })
}
