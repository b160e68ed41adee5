//! `dkv quota`: limits the keys and the bytes under a prefix.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ArgGroup;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::{LimitError, change, mode};
use crate::cli::output::table::{size, table};
use crate::cli::output::{escape, warn};
use crate::cli::request::{RequestOptions, TextOrBytes, run};
use crate::server::client::{Endpoints, submit};
use crate::server::embed::config::engine;
use crate::server::proto::dkv::{Quota, QuotaList, QuotaReport, RemoveQuotaRequest};
use crate::server::proto::method;

/// How often `set` asks whether the keys are counted, and how often it says how far the count is.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add the quota of a prefix, or replace it
    #[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
    Set {
        /// The prefix, such as /registry/events/; an empty one covers all keys
        prefix: OsString,
        /// Most keys under the prefix [default: no limit]
        #[arg(long, value_name = "COUNT", group = "limits")]
        keys: Option<u64>,
        /// Most bytes of those keys and their values, such as 512MiB [default: no limit]
        #[arg(long, value_name = "SIZE", group = "limits", value_parser = engine::size)]
        bytes: Option<u64>,
        /// Log and count the writes over the quota, and refuse none
        #[arg(long)]
        log_only: bool,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Print all quotas with their usage
    List {
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Remove the quota of a prefix
    Remove {
        /// The prefix, exactly as it was set
        prefix: OsString,
        #[command(flatten)]
        options: RequestOptions,
    },
}

/// A quota with its usage, as the commands print it.
#[derive(Serialize)]
pub(in crate::cli) struct QuotaRow {
    #[serde(serialize_with = "text_or_bytes")]
    prefix: Vec<u8>,
    keys: u64,
    max_keys: Option<u64>,
    bytes: u64,
    max_bytes: Option<u64>,
    log_only: bool,
    counting: bool,
    exceeded: u64,
}

fn text_or_bytes<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    TextOrBytes::of(bytes).serialize(serializer)
}

impl From<QuotaReport> for QuotaRow {
    fn from(report: QuotaReport) -> QuotaRow {
        let QuotaReport { quota, keys, bytes, is_counting, exceeded } = report;
        let Quota { prefix, max_keys, max_bytes, log_only } = quota.unwrap_or_default();
        QuotaRow { prefix, keys, max_keys, bytes, max_bytes, log_only, counting: is_counting, exceeded }
    }
}

impl QuotaRow {
    /// How much of the nearer limit is used. A limit of 0 is always full.
    pub(in crate::cli) fn percent(&self) -> u64 {
        let of = |used: u64, limit: Option<u64>| {
            limit.map_or(0, |limit| used.saturating_mul(100).checked_div(limit).unwrap_or(100))
        };
        of(self.keys, self.max_keys).max(of(self.bytes, self.max_bytes))
    }

    fn cells(&self) -> [String; 6] {
        let of = |used: String, limit: Option<String>| match limit {
            Some(limit) => format!("{used} of {limit}"),
            None => used,
        };
        [
            of(self.keys.to_string(), self.max_keys.map(|limit| limit.to_string())),
            of(size(self.bytes), self.max_bytes.map(size)),
            if self.counting { "counting".to_owned() } else { format!("{}%", self.percent()) },
            mode(self.log_only),
            self.exceeded.to_string(),
            if self.prefix.is_empty() { "(all keys)".to_owned() } else { escape::key(&self.prefix) },
        ]
    }
}

pub(in crate::cli) fn quota_table(rows: &[QuotaRow]) -> String {
    table(["keys", "bytes", "used", "mode", "exceeded", "prefix"], rows.iter().map(QuotaRow::cells))
}

pub(in crate::cli) fn quota(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        &Command::Set { ref prefix, keys, bytes, log_only, ref options } => {
            let prefix = prefix.as_bytes().to_vec();
            run(set(Quota { prefix, max_keys: keys, max_bytes: bytes, log_only }, options))
        }
        Command::List { options } => run(list(options)),
        Command::Remove { prefix, options } => run(remove(prefix.as_bytes(), options)),
    }
}

async fn fetch(endpoints: &Endpoints) -> Result<Vec<QuotaRow>, LimitError> {
    let list: QuotaList = submit(endpoints, method::limits::LIST_QUOTAS, ()).await?;
    Ok(list.quotas.into_iter().map(QuotaRow::from).collect())
}

async fn set(quota: Quota, options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    change(&options.endpoints, method::limits::SET_QUOTA, quota.clone()).await?;
    let row = await_count(&quota.prefix, &options.endpoints).await?;
    if row.percent() >= 100 && !row.log_only {
        warn(&"the prefix has reached this quota already, so writes that add to it are refused");
    }
    Ok(options.output(&row, quota_table(std::slice::from_ref(&row))))
}

/// Waits until the cluster has counted the keys of a prefix.
async fn await_count(prefix: &[u8], endpoints: &Endpoints) -> Result<QuotaRow, LimitError> {
    let mut reported_at = Instant::now();
    loop {
        let rows =
            fetch(endpoints).await.inspect_err(|_| warn(&"the quota is set, but its usage is unknown"))?;
        let row = rows.into_iter().find(|row| row.prefix == prefix).ok_or(LimitError::Removed)?;
        if !row.counting {
            return Ok(row);
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            drop(writeln!(
                io::stderr(),
                "counted {} keys; the count goes on if you stop this command",
                row.keys
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn list(options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    let rows = fetch(&options.endpoints).await?;
    let text = if rows.is_empty() { "There are no quotas.\n".to_owned() } else { quota_table(&rows) };
    Ok(options.output(&json!({ "quotas": rows }), text))
}

async fn remove(prefix: &[u8], options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    let request = RemoveQuotaRequest { prefix: prefix.to_vec() };
    change(&options.endpoints, method::limits::REMOVE_QUOTA, request).await?;
    let text = format!("Removed the quota of \"{}\".\n", escape::key(prefix));
    Ok(options.output(&json!({ "removed": TextOrBytes::of(prefix) }), text))
}
