//! `dkv put`: sets a key.

use std::io::{self, Read};
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::output::{FAILED, fail};
use crate::cli::request::{HexLease, RequestOptions, revision, run};
use crate::server::client::{ClientError, submit};
use crate::server::proto::{PutRequest, PutResponse, method};

#[derive(clap::Args, Debug)]
pub(super) struct Put {
    /// The key
    key: String,
    /// The value [default: standard input]
    value: Option<String>,
    /// Attach the key to this lease, which deletes the key when it ends
    #[arg(long, value_name = "ID")]
    lease: Option<HexLease>,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct PutJson {
    revision: Option<i64>,
}

/// The most that is read from standard input. Servers reject far smaller requests, so a truncated value is
/// never stored.
const VALUE_BYTES_MAX: u64 = 16 << 20;

pub(super) fn put(Put { key, value: argument, lease, options }: &Put) -> ExitCode {
    let mut value = argument.clone().unwrap_or_default().into_bytes();
    if argument.is_none()
        && let Err(error) = io::stdin().lock().take(VALUE_BYTES_MAX).read_to_end(&mut value)
    {
        return fail(FAILED, &format_args!("cannot read standard input: {error}"));
    }
    run(async {
        let lease = lease.map_or(0, |lease| lease.0);
        let request = PutRequest { key: key.clone().into_bytes(), value, lease, ..PutRequest::default() };
        let put: PutResponse = submit(&options.endpoints, method::kv::PUT, request).await?;
        Ok::<_, ClientError>(options.output(&PutJson { revision: revision(put.header.as_ref()) }, "OK\n"))
    })
}
