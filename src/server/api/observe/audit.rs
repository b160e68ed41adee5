//! The audit log: one JSON line for each change and each security event, or for every request.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Serialize, Serializer};

use super::request::{Ending, Request};
use super::subject::Keys;
use crate::server::api::errors::code_name;
use crate::server::node::metrics::DROPPED_AUDIT_LINES;
use crate::server::node::output::{Output, open_to_append};

/// How many bytes of lines may wait for the file.
const BUFFER_BYTES: usize = 16 << 20;

/// How long a stopping member waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Audit {
    output: Arc<Output>,
    member: String,
    /// Whether reads are logged too.
    has_all: bool,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    member: &'a str,
    address: String,
    user: Option<&'a str>,
    method: &'a str,
    #[serde(flatten)]
    first: Option<KeysJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    others: Vec<KeysJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unlisted: Option<usize>,
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
    request_bytes: u64,
    response_bytes: u64,
    micros: u128,
    outcome: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
}

#[derive(Serialize)]
struct KeysJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    op: &'a str,
    #[serde(serialize_with = "text_or_bytes")]
    key: &'a [u8],
    #[serde(serialize_with = "text_or_bytes", skip_serializing_if = "<[u8]>::is_empty")]
    range_end: &'a [u8],
}

impl<'a> From<&'a Keys> for KeysJson<'a> {
    fn from(Keys { op, key, range_end }: &'a Keys) -> KeysJson<'a> {
        KeysJson { op, key, range_end }
    }
}

fn text_or_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.serialize_bytes(bytes),
    }
}

impl Audit {
    /// Appends to a file that only its owner can read, or writes to `stdout` or `stderr`.
    pub(crate) fn open(path: &Path, member: &str, has_all: bool) -> io::Result<Audit> {
        let sink: Box<dyn Write + Send> = match path.to_str() {
            Some("stdout") => Box::new(io::stdout()),
            Some("stderr") => Box::new(io::stderr()),
            _ => Box::new(open_to_append(path, 0o600)?),
        };
        let output = Output::start("audit", "audit log", sink, BUFFER_BYTES, &DROPPED_AUDIT_LINES)?;
        Ok(Audit { output, member: member.to_owned(), has_all })
    }

    /// Writes a line if the log is for such requests. A request within a stream has no ending.
    pub(crate) fn write(&self, request: &Request<'_>, ending: Option<&Ending<'_>>) {
        let is_event = || ending.is_some_and(|ending| request.security_event(ending).is_some());
        if !(self.has_all || request.is_change() || is_event()) {
            return;
        }
        let subject = request.subject;
        let [detail, error] = request.texts(ending);
        let line = Line {
            time: humantime::format_rfc3339_micros(SystemTime::now()).to_string(),
            member: &self.member,
            address: request.origin.address(),
            user: request.origin.user(),
            method: request.method(),
            first: subject.first.as_ref().map(KeysJson::from),
            others: subject.others.iter().map(KeysJson::from).collect(),
            unlisted: (subject.unlisted > 0).then_some(subject.unlisted),
            detail: &detail,
            request_bytes: request.received_bytes,
            response_bytes: request.sent_bytes,
            micros: ending.map_or(0, |ending| ending.duration.as_micros()),
            outcome: ending.map_or("Received", |ending| code_name(ending.code)),
            error: &error,
            revision: ending.and_then(|ending| ending.revision),
        };
        let mut bytes = serde_json::to_vec(&line).expect("all keys are strings");
        bytes.push(b'\n');
        self.output.push(bytes);
    }

    /// Waits briefly until all lines are written.
    pub(crate) fn flush(&self) {
        self.output.flush_within(FLUSH_TIMEOUT);
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.output.close();
    }
}
