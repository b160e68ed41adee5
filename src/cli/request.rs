//! The arguments, runtime and output that the single-request commands share.

use std::fmt::{self, Display};
use std::io::{self, IsTerminal};
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::LazyLock;

use serde::{Serialize, Serializer};

use super::output::preview::binary_object;
use super::output::{FAILED, fail, print};
use crate::cli::output::{escape, json};
use crate::server::client::{ClientError, Endpoints, prefix_range};
use crate::server::proto::{KeyValue, ResponseHeader};

/// The endpoints and the output format.
#[derive(clap::Args, Debug)]
pub(super) struct RequestOptions {
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
    /// Print JSON, one object per line; keys and values that are not UTF-8 become byte arrays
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

/// A key or any range of keys.
#[derive(clap::Args, Debug)]
pub(super) struct KeyRange {
    /// The key, the prefix with --prefix, or the first key of a range
    key: String,
    /// The end of the range, which is not part of it
    range_end: Option<String>,
    /// Match all keys that start with KEY
    #[arg(long, conflicts_with = "range_end")]
    prefix: bool,
    /// Match KEY and all keys after it
    #[arg(long, conflicts_with_all = ["range_end", "prefix"])]
    from_key: bool,
}

impl KeyRange {
    /// The start and the end of the key range.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key.as_bytes();
        match (self.prefix, self.from_key) {
            (true, _) => prefix_range(key),
            (_, true) => (prefix_range(key).0, vec![0]),
            _ => (key.to_vec(), self.range_end.clone().unwrap_or_default().into_bytes()),
        }
    }
}

#[derive(clap::Args, Debug)]
pub(super) struct ShardOption {
    /// In a sharded cluster, use only this group; each group has its own revisions
    #[arg(long, value_name = "GROUP", value_parser = clap::value_parser!(u16).range(1..))]
    shard: Option<u16>,
}

impl ShardOption {
    pub(super) fn group(&self) -> Option<u32> {
        self.shard.map(u32::from)
    }
}

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// A key and a line feed. On a terminal a key takes one line, whatever it contains.
pub(super) fn key_line(key: &[u8]) -> Vec<u8> {
    if *IS_TERMINAL { (escape::key(key) + "\n").into_bytes() } else { [key, b"\n"].concat() }
}

/// A key and its value, as `etcdctl` prints them. On a terminal, a binary object of Kubernetes is described instead.
pub(super) fn key_value_lines(kv: &KeyValue) -> Vec<u8> {
    let described = IS_TERMINAL.then(|| binary_object(&kv.value)).flatten();
    [&key_line(&kv.key)[..], described.as_ref().map_or(&kv.value, String::as_bytes), b"\n"].concat()
}

/// A key with its value and metadata, for `--json`. The fields are [in order](json::ordered).
#[derive(Serialize)]
pub(super) struct KeyValueJson<'a> {
    create_revision: i64,
    key: TextOrBytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<HexLease>,
    mod_revision: i64,
    value: TextOrBytes<'a>,
    version: i64,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum TextOrBytes<'a> {
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl TextOrBytes<'_> {
    pub(super) fn of(bytes: &[u8]) -> TextOrBytes<'_> {
        std::str::from_utf8(bytes).map_or(TextOrBytes::Bytes(bytes), TextOrBytes::Text)
    }
}

impl<'a> From<&'a KeyValue> for KeyValueJson<'a> {
    fn from(kv: &'a KeyValue) -> Self {
        let KeyValue { version, create_revision, mod_revision, .. } = *kv;
        KeyValueJson {
            key: TextOrBytes::of(&kv.key),
            value: TextOrBytes::of(&kv.value),
            version,
            create_revision,
            mod_revision,
            lease: (kv.lease != 0).then_some(HexLease(kv.lease)),
        }
    }
}

/// A lease id, which is written in hexadecimal as in `etcdctl`. JSON has it as a string.
#[derive(Clone, Copy, Debug)]
pub(super) struct HexLease(pub(super) i64);

impl FromStr for HexLease {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<HexLease, Self::Err> {
        let id = u64::from_str_radix(text, 16)
            .map_err(|_| "expected a lease id of up to 16 hexadecimal digits")?;
        Ok(HexLease(id.cast_signed()))
    }
}

impl Display for HexLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for HexLease {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The store revision of a response. A response that spans several groups has none.
pub(super) fn revision(header: Option<&ResponseHeader>) -> Option<i64> {
    header.map(|header| header.revision).filter(|revision| *revision != 0)
}

impl RequestOptions {
    /// Chooses between the JSON output and the text.
    pub(super) fn output(&self, object: &impl Serialize, text: impl Into<Vec<u8>>) -> Vec<u8> {
        if self.json { json::line(object).into_bytes() } else { text.into() }
    }

    /// The same for an object whose fields are [in order](json::ordered).
    pub(super) fn ordered_output(&self, object: &impl Serialize, text: impl Into<Vec<u8>>) -> Vec<u8> {
        if self.json { (json::ordered(object) + "\n").into_bytes() } else { text.into() }
    }
}

/// Runs a request on a runtime of its own, and prints what it returns.
pub(super) fn run(request: impl Future<Output = Result<Vec<u8>, impl Display>>) -> ExitCode {
    block_on(async {
        match request.await {
            Ok(output) => print(&output).err().unwrap_or(ExitCode::SUCCESS),
            Err(error) => fail(FAILED, &error),
        }
    })
}

/// Why a command that prints as it goes ends early.
pub(super) enum Halt {
    Client(ClientError),
    /// The output has ended, with this status.
    Output(ExitCode),
}

impl From<ClientError> for Halt {
    fn from(error: ClientError) -> Halt {
        Halt::Client(error)
    }
}

impl From<ExitCode> for Halt {
    fn from(status: ExitCode) -> Halt {
        Halt::Output(status)
    }
}

/// Runs such a command on a runtime of its own.
pub(super) fn run_printing(command: impl Future<Output = Result<(), Halt>>) -> ExitCode {
    block_on(async {
        match command.await {
            Ok(()) => ExitCode::SUCCESS,
            Err(Halt::Client(error)) => fail(FAILED, &error),
            Err(Halt::Output(status)) => status,
        }
    })
}

/// Runs a command on a runtime of its own.
pub(super) fn block_on(command: impl Future<Output = ExitCode>) -> ExitCode {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        // The trait object lets all commands share one instantiation of the scheduler.
        Ok(runtime) => runtime.block_on::<Pin<&mut dyn Future<Output = ExitCode>>>(pin!(command)),
        Err(error) => fail(FAILED, &error),
    }
}

/// The leader's id in hexadecimal, or `None` if the member knows no leader.
pub(super) fn leader_id(leader: u64) -> Option<String> {
    (leader != 0).then(|| format!("{leader:x}"))
}
