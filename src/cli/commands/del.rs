//! `dkv del`: deletes a key, or a range of keys.

use std::process::ExitCode;

use serde::Serialize;

use crate::cli::request::{KeyRange, RequestOptions, revision, run};
use crate::server::client::{ClientError, submit};
use crate::server::proto::{DeleteRangeRequest, DeleteRangeResponse, method};

#[derive(clap::Args, Debug)]
pub(super) struct Del {
    #[command(flatten)]
    keys: KeyRange,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct DeleteJson {
    deleted: i64,
    revision: Option<i64>,
}

pub(super) fn del(arguments: &Del) -> ExitCode {
    run(async {
        let (key, range_end) = arguments.keys.range();
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let removed: DeleteRangeResponse =
            submit(&arguments.options.endpoints, method::kv::DELETE_RANGE, request).await?;
        let object = DeleteJson { deleted: removed.deleted, revision: revision(removed.header.as_ref()) };
        Ok::<_, ClientError>(arguments.options.output(&object, format!("{}\n", removed.deleted)))
    })
}
