//! `dkv compact`: discards the history before a revision.

use std::process::ExitCode;

use serde::Serialize;

use super::request::{RequestOptions, revision, run};
use crate::api::proto::{CompactionRequest, CompactionResponse};
use crate::client::{ClientError, submit};

#[derive(clap::Args, Debug)]
pub(super) struct Compact {
    /// The oldest revision that stays readable
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    revision: i64,
    /// Wait until the member has freed the memory
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct CompactJson {
    compacted: i64,
    revision: i64,
}

pub(super) fn compact(&Compact { revision: compacted, physical, ref options }: &Compact) -> ExitCode {
    run(async {
        let request = CompactionRequest { revision: compacted, physical };
        let response: CompactionResponse =
            submit(&options.endpoints, "/etcdserverpb.KV/Compact", request).await?;
        let object = CompactJson { compacted, revision: revision(response.header.as_ref()) };
        Ok::<_, ClientError>(options.output(&object, format!("compacted revision {compacted}\n")))
    })
}
