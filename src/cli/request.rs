//! The arguments, runtime and output that the single-request commands share.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use serde::Serialize;

use super::{FAILED, fail};
use crate::api::messages::{KeyValue, ResponseHeader};
use crate::client::{Endpoints, prefix_range};
use crate::tools::json;

/// The endpoints and the output format.
#[derive(clap::Args, Debug)]
pub(super) struct RequestOptions {
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
    /// Print one JSON object; keys and values that are not UTF-8 become byte arrays
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct Keys {
    /// The key, or the prefix with --prefix
    key: String,
    /// Match all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    pub(super) options: RequestOptions,
}

impl Keys {
    /// The start and the end of the key range.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key.as_bytes();
        if self.prefix { prefix_range(key) } else { (key.to_vec(), Vec::new()) }
    }
}

/// A key with its value and metadata, for `--json`.
#[derive(Serialize)]
pub(super) struct KeyValueJson<'a> {
    key: TextOrBytes<'a>,
    value: TextOrBytes<'a>,
    version: i64,
    create_revision: i64,
    mod_revision: i64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum TextOrBytes<'a> {
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> From<&'a KeyValue> for KeyValueJson<'a> {
    fn from(kv: &'a KeyValue) -> Self {
        let content = |bytes| std::str::from_utf8(bytes).map_or(TextOrBytes::Bytes(bytes), TextOrBytes::Text);
        let KeyValue { version, create_revision, mod_revision, .. } = *kv;
        KeyValueJson {
            key: content(&kv.key),
            value: content(&kv.value),
            version,
            create_revision,
            mod_revision,
        }
    }
}

/// The store revision of a response.
pub(super) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl RequestOptions {
    /// Chooses between the JSON output and the text.
    pub(super) fn output(&self, object: &impl Serialize, text: impl Into<Vec<u8>>) -> Vec<u8> {
        if self.json { json::line(object).into_bytes() } else { text.into() }
    }
}

/// Runs a request on a runtime of its own, and prints what it returns.
pub(super) fn run(request: impl Future<Output = Result<Vec<u8>, impl Display>>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(FAILED, &error),
    };
    match runtime.block_on(request) {
        Ok(output) => match io::stdout().lock().write_all(&output) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => fail(FAILED, &error),
            _ => ExitCode::SUCCESS,
        },
        Err(error) => fail(FAILED, &error),
    }
}

/// The leader's id in hexadecimal, or `None` if the member knows no leader.
pub(super) fn leader_id(leader: u64) -> Option<String> {
    (leader != 0).then(|| format!("{leader:x}"))
}
