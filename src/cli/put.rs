//! `dkv put`: sets a key.

use std::io::{self, Read};
use std::process::ExitCode;

use serde_json::json;

use super::request::{Asking, run};
use crate::api::messages::{PutRequest, PutResponse};
use crate::client::ask;

#[derive(clap::Args, Debug)]
pub(super) struct Put {
    key: String,
    /// What it is set to [default: what standard input holds]
    value: Option<String>,
    #[command(flatten)]
    asking: Asking,
}

/// No more is read of a value.
const VALUE_BYTES_MAX: u64 = 16 << 20;

pub(super) fn put(arguments: &Put) -> ExitCode {
    run(async {
        let key = arguments.key.clone().into_bytes();
        let value = match &arguments.value {
            Some(value) => value.clone().into_bytes(),
            None => {
                let mut value = Vec::new();
                // No request may be as long, and whoever is asked says so.
                io::stdin()
                    .lock()
                    .take(VALUE_BYTES_MAX)
                    .read_to_end(&mut value)
                    .map_err(|error| error.to_string())?;
                value
            }
        };
        let request = PutRequest { key, value, ..PutRequest::default() };
        let put: PutResponse = ask(&arguments.asking.endpoints, "/etcdserverpb.KV/Put", request).await?;
        Ok(arguments.asking.output(put.header.as_ref(), json!({}), b"OK\n".to_vec()))
    })
}
