//! `dkv limit`: limits the requests and the bytes per second of a client.

use std::process::ExitCode;
use std::time::Duration;

use clap::ArgGroup;
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{LimitError, change, mode};
use crate::cli::cluster::{self, Reached};
use crate::cli::output::table::{size, table};
use crate::cli::output::{escape, warn};
use crate::cli::request::{RequestOptions, run};
use crate::server::client::{Endpoints, submit};
use crate::server::embed::config::engine;
use crate::server::proto::dkv::{Principal, RateLimit, RateList, RateReport};
use crate::server::proto::method;

/// How long `list` waits for the counts of a member.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add the rate limit of a client, or replace it
    #[command(group(ArgGroup::new("rates").required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        client: Client,
        /// Most reads per second at each member [default: no limit]
        #[arg(long, value_name = "COUNT", group = "rates")]
        reads: Option<u64>,
        /// Most writes per second at each member [default: no limit]
        #[arg(long, value_name = "COUNT", group = "rates")]
        writes: Option<u64>,
        /// Most bytes of requests and replies per second at each member, such as 10MiB [default: no limit]
        #[arg(long, value_name = "SIZE", group = "rates", value_parser = engine::size)]
        bytes: Option<u64>,
        /// Exempt the client from the limits of lower precedence, such as the default
        #[arg(long, group = "rates", conflicts_with_all = ["reads", "writes", "bytes", "log_only"])]
        unlimited: bool,
        /// Log and count the requests over the limit, and refuse none
        #[arg(long)]
        log_only: bool,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Print all rate limits, and how many requests have exceeded each
    List {
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Remove the rate limit of a client
    Remove {
        #[command(flatten)]
        client: Client,
        #[command(flatten)]
        options: RequestOptions,
    },
}

#[derive(clap::Args, Debug)]
struct Client {
    /// How the client is identified
    #[arg(value_parser = ["user", "certificate", "address", "default"])]
    kind: String,
    /// The user, the common name of the certificate, or the IP address; the default has no name
    #[arg(required_if_eq_any = [("kind", "user"), ("kind", "certificate"), ("kind", "address")])]
    name: Option<String>,
}

impl Client {
    fn principal(&self) -> Principal {
        Principal { kind: self.kind.clone(), name: self.name.clone().unwrap_or_default() }
    }
}

/// A limit as the commands print it.
#[derive(Serialize)]
struct LimitRow {
    #[serde(flatten)]
    principal: Principal,
    reads: Option<u64>,
    writes: Option<u64>,
    bytes: Option<u64>,
    log_only: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    exceeded: Option<u64>,
}

impl LimitRow {
    fn new(limit: RateLimit, exceeded: Option<u64>) -> LimitRow {
        let RateLimit { principal, reads, writes, bytes, log_only } = limit;
        LimitRow { principal: principal.unwrap_or_default(), reads, writes, bytes, log_only, exceeded }
    }

    fn cells(&self) -> [String; 6] {
        let count = |count: Option<u64>| count.map_or("-".to_owned(), |count| count.to_string());
        let bytes = self.bytes.map_or("-".to_owned(), size);
        let client = self.principal.to_string();
        [count(self.reads), count(self.writes), bytes, mode(self.log_only), count(self.exceeded), client]
    }
}

pub(in crate::cli) fn limit(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        &Command::Set { ref client, reads, writes, bytes, log_only, ref options, .. } => run(set(
            RateLimit { principal: Some(client.principal()), reads, writes, bytes, log_only },
            options,
        )),
        Command::List { options } => run(list(options)),
        Command::Remove { client, options } => run(remove(client.principal(), options)),
    }
}

async fn set(limit: RateLimit, options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    change(&options.endpoints, method::limits::SET_RATE, limit.clone()).await?;
    let text = format!("Set the limit for {}.\n", escape::line(&limit));
    Ok(options.output(&LimitRow::new(limit, None), text))
}

async fn fetch(endpoints: &Endpoints) -> Result<Vec<RateReport>, LimitError> {
    let list: RateList = submit(endpoints, method::limits::LIST_RATES, ()).await?;
    Ok(list.limits)
}

/// The reports of all members together, because each member counts only its own requests.
async fn fetch_all(endpoints: &Endpoints) -> Result<Vec<RateReport>, LimitError> {
    let mut calls = JoinSet::new();
    for Reached { name, address } in cluster::members(endpoints).await? {
        let member = endpoints.only(&address);
        calls.spawn(async move {
            let reason = match timeout(COUNT_TIMEOUT, fetch(&member)).await {
                Ok(Ok(reports)) => return reports,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it did not answer in time".to_owned(),
            };
            warn(&format_args!("member {name} is not counted: {reason}"));
            Vec::new()
        });
    }
    Ok(calls.join_all().await.concat())
}

async fn list(options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    let reports = fetch(&options.endpoints).await?;
    if reports.is_empty() {
        return Ok(options.output(&json!({ "limits": [] }), "There are no rate limits.\n"));
    }
    let counts = fetch_all(&options.endpoints).await?;
    let mut rows = Vec::new();
    for RateReport { limit, .. } in reports {
        let exceeded = counts.iter().filter(|count| count.limit == limit).map(|count| count.exceeded).sum();
        rows.push(LimitRow::new(limit.unwrap_or_default(), Some(exceeded)));
    }
    let header = ["reads/s", "writes/s", "bytes/s", "mode", "exceeded", "client"];
    Ok(options.output(&json!({ "limits": rows }), table(header, rows.iter().map(LimitRow::cells))))
}

async fn remove(principal: Principal, options: &RequestOptions) -> Result<Vec<u8>, LimitError> {
    change(&options.endpoints, method::limits::REMOVE_RATE, principal.clone()).await?;
    let text = format!("Removed the limit for {}.\n", escape::line(&principal));
    Ok(options.output(&json!({ "removed": principal }), text))
}
