//! `dkv endpoint`: checks each endpoint by itself, under the names that `etcdctl` has for this.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::task::JoinSet;
use tonic::Code;

use super::{maintenance, status};
use crate::cli::cluster::{self, Target};
use crate::cli::output::{FAILED, escape, member_table};
use crate::cli::request::{RequestOptions, run};
use crate::server::client::{ClientError, Endpoints, requiring_leader, submit};
use crate::server::proto::{RangeRequest, RangeResponse, method};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Check that each endpoint serves a linearizable read, and that no alarm is active
    Health {
        /// Check all members, not only the endpoints
        #[arg(long)]
        cluster: bool,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// The same as `dkv status`
    Status(status::Arguments),
}

/// One element of the `--json` output.
#[derive(Serialize)]
struct Health {
    endpoint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    health: bool,
    took_ms: Option<u128>,
    error: Option<String>,
}

pub(super) fn endpoint(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Health { cluster, options } => health(*cluster, options),
        Command::Status(arguments) => status::status(arguments),
    }
}

fn health(asks_all: bool, options: &RequestOptions) -> ExitCode {
    let mut is_healthy = true;
    let printed = run(async {
        let targets = cluster::targets(&options.endpoints, asks_all).await?;
        let checks =
            targets.into_iter().map(|target| examine(options.endpoints.only(&target.address), target));
        let mut all = JoinSet::from_iter(checks).join_all().await;
        all.sort_by(|a, b| (&a.name, &a.endpoint).cmp(&(&b.name, &b.endpoint)));
        is_healthy = all.iter().all(|it| it.health);
        Ok::<_, ClientError>(options.output(&all, String::from_iter(all.iter().map(line))))
    });
    if is_healthy { printed } else { ExitCode::from(FAILED) }
}

fn line(Health { endpoint, name, took_ms, error, .. }: &Health) -> String {
    let subject = match name {
        Some(name) if endpoint.is_empty() => format!("member {name}"),
        Some(name) => format!("member {name} at {endpoint}"),
        None => endpoint.clone(),
    };
    let verdict = match error {
        Some(error) => format!("unhealthy: {error}"),
        None => format!("healthy: a linearizable read took {} ms", took_ms.unwrap_or_default()),
    };
    escape::line(format_args!("{subject} is {verdict}")) + "\n"
}

async fn examine(endpoint: Endpoints, target: Target) -> Health {
    let result = match target.obstacle {
        Some(reason) => Err(reason),
        None => check(&endpoint).await,
    };
    Health {
        endpoint: target.address,
        name: target.member.as_ref().map(member_table::name),
        health: result.is_ok(),
        took_ms: result.as_ref().ok().map(Duration::as_millis),
        error: result.err(),
    }
}

/// Returns how long the read took.
async fn check(endpoint: &Endpoints) -> Result<Duration, String> {
    let started = Instant::now();
    let read =
        requiring_leader(RangeRequest { key: b"health".to_vec(), count_only: true, ..Default::default() });
    match submit::<RangeRequest, RangeResponse>(endpoint, method::kv::RANGE, read).await {
        // A user need not have this key. Every user may read the members, which needs a quorum too.
        Err(error) if error.code() == Some(Code::PermissionDenied) => {
            cluster::list(endpoint, true).await.map(drop)
        }
        answer => answer.map(drop),
    }
    .map_err(|error| error.to_string())?;
    let took = started.elapsed();
    let alarms =
        maintenance::list(endpoint).await.map_err(|error| format!("cannot list the alarms: {error}"))?;
    let Some(found) = alarms.first() else { return Ok(took) };
    let member = member_table::label(&cluster::known_members(endpoint).await, found.member_id);
    Err(format!("member {member} has the alarm {}", maintenance::alarm_name(found.alarm)))
}
