//! What the commands that send one request share: their arguments, their runtime and their output.

use std::io::{self, Write};
use std::process::ExitCode;

use serde_json::{Value, json};

use super::{FAILED, fail};
use crate::api::messages::{KeyValue, ResponseHeader};
use crate::client::{Endpoints, prefix_range};

/// Whom to ask, and how to answer.
#[derive(clap::Args, Debug)]
pub(super) struct Asking {
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
    /// Print one JSON object; what is no text becomes a list of bytes
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct Keys {
    key: String,
    /// All keys that begin with it
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    pub(super) asking: Asking,
}

impl Keys {
    /// The first key, and the end.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key.as_bytes();
        if self.prefix { prefix_range(key) } else { (key.to_vec(), Vec::new()) }
    }
}

/// A key and all that is known of it.
pub(super) fn key_object(kv: &KeyValue) -> Value {
    let content = |bytes: &[u8]| std::str::from_utf8(bytes).map_or_else(|_| json!(bytes), |text| json!(text));
    json!({
        "key": content(&kv.key), "value": content(&kv.value), "version": kv.version,
        "create_revision": kv.create_revision, "mod_revision": kv.mod_revision,
    })
}

impl Asking {
    /// What to print: an object with the revision at which this was answered, or the lines.
    pub(super) fn output(
        &self,
        header: Option<&ResponseHeader>,
        mut object: Value,
        lines: Vec<u8>,
    ) -> Vec<u8> {
        if !self.json {
            return lines;
        }
        object["revision"] = json!(header.map_or(0, |header| header.revision));
        format!("{object}\n").into_bytes()
    }
}

/// Runs a request on a runtime of its own, and prints what it returns.
pub(super) fn run(request: impl Future<Output = Result<Vec<u8>, String>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(|error| error.to_string()).and_then(|runtime| runtime.block_on(request)) {
        Ok(output) => match io::stdout().lock().write_all(&output) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => fail(FAILED, &error),
            _ => ExitCode::SUCCESS,
        },
        Err(error) => fail(FAILED, &error),
    }
}

/// The id of who leads, as it is printed; nothing while a member sees no leader.
pub(super) fn leader_id(leader: u64) -> Option<String> {
    (leader != 0).then(|| format!("{leader:x}"))
}
