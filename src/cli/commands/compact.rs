//! `dkv compact`: discards the history before a revision.

use std::process::ExitCode;

use serde::Serialize;
use tonic::Request;

use crate::cli::request::{RequestOptions, ShardOption, revision, run};
use crate::cli::shards::pinned;
use crate::server::client::{ClientError, submit};
use crate::server::proto::{CompactionRequest, CompactionResponse, method};

#[derive(clap::Args, Debug)]
pub(super) struct Compact {
    /// The oldest revision that stays readable
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    revision: i64,
    /// Wait until the member has freed the memory
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    shard: ShardOption,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct CompactJson {
    compacted: i64,
    revision: Option<i64>,
}

pub(super) fn compact(
    &Compact { revision: compacted, physical, ref shard, ref options }: &Compact,
) -> ExitCode {
    run(async {
        let request =
            pinned(Request::new(CompactionRequest { revision: compacted, physical }), shard.group());
        let response: CompactionResponse =
            submit::<CompactionRequest, _>(&options.endpoints, method::kv::COMPACT, request).await?;
        let object = CompactJson { compacted, revision: revision(response.header.as_ref()) };
        Ok::<_, ClientError>(options.output(&object, format!("compacted revision {compacted}\n")))
    })
}
