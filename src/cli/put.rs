//! `dkv put`: sets a key.

use std::io::{self, Read};
use std::process::ExitCode;

use serde::Serialize;

use super::request::{RequestOptions, revision, run};
use super::{FAILED, fail};
use crate::api::messages::{PutRequest, PutResponse};
use crate::client::{ClientError, submit};

#[derive(clap::Args, Debug)]
pub(super) struct Put {
    /// The key
    key: String,
    /// The value [default: standard input]
    value: Option<String>,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct PutJson {
    revision: i64,
}

/// The most that is read from standard input. Servers reject far smaller requests, so a truncated value is
/// never stored.
const VALUE_BYTES_MAX: u64 = 16 << 20;

pub(super) fn put(Put { key, value: argument, options }: &Put) -> ExitCode {
    let mut value = argument.clone().unwrap_or_default().into_bytes();
    if argument.is_none()
        && let Err(error) = io::stdin().lock().take(VALUE_BYTES_MAX).read_to_end(&mut value)
    {
        return fail(FAILED, &format_args!("cannot read standard input: {error}"));
    }
    run(async {
        let request = PutRequest { key: key.clone().into_bytes(), value, ..PutRequest::default() };
        let put: PutResponse = submit(&options.endpoints, "/etcdserverpb.KV/Put", request).await?;
        Ok::<_, ClientError>(options.output(&PutJson { revision: revision(put.header.as_ref()) }, "OK\n"))
    })
}
