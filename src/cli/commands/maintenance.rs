//! `dkv alarm` and `dkv defrag`.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, interval_at, sleep};

use crate::cli::cluster;
use crate::cli::output::member_table::label;
use crate::cli::output::{FAILED, fail, print, warn};
use crate::cli::request::{RequestOptions, block_on, run};
use crate::server::client::{ClientError, Endpoints, Reachable, call, command_timeout, submit};
use crate::server::proto::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    method,
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub(super) struct Alarm {
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(clap::Subcommand, Debug)]
enum AlarmCommand {
    /// List the alarms of all members
    List(RequestOptions),
    /// Ask the members to end their alarms, and fail if one remains; dkv ends an alarm only when its cause is gone
    Disarm(RequestOptions),
}

#[derive(clap::Args, Debug)]
pub(super) struct Defrag {
    /// Defragment all members, not only the endpoints
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct AlarmsJson {
    alarms: Vec<AlarmJson>,
}

#[derive(Serialize)]
struct AlarmJson {
    member: String,
    alarm: &'static str,
}

#[derive(Serialize)]
struct DefragJson<'a> {
    endpoint: &'a str,
    error: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum DisarmError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "member {0} still has an alarm. NOSPACE ends by itself when there is space: see `dkv du` and `dkv doctor`"
    )]
    Remains(String),
}

pub(super) fn alarm(Alarm { command }: &Alarm) -> ExitCode {
    match command {
        AlarmCommand::List(options) => run(async {
            let alarms = list(&options.endpoints).await?;
            Ok::<_, ClientError>(render(&alarms, options).await)
        }),
        AlarmCommand::Disarm(options) => run(disarm(options)),
    }
}

pub(super) async fn list(members: &Endpoints) -> Result<Vec<AlarmMember>, ClientError> {
    let response: AlarmResponse =
        submit(members, method::maintenance::ALARM, AlarmRequest::default()).await?;
    Ok(response.alarms)
}

/// Prints the alarms that have ended.
async fn disarm(options: &RequestOptions) -> Result<Vec<u8>, DisarmError> {
    let members = &options.endpoints;
    let action = AlarmAction::Deactivate.into();
    let before = list(members).await?;
    for &AlarmMember { member_id, alarm } in &before {
        let request = AlarmRequest { action, member_id, alarm };
        submit::<_, AlarmResponse>(members, method::maintenance::ALARM, request).await?;
    }
    match list(members).await?.first() {
        Some(remaining) => {
            let known = cluster::known_members(members).await;
            Err(DisarmError::Remains(label(&known, remaining.member_id)))
        }
        None => Ok(render(&before, options).await),
    }
}

pub(super) fn alarm_name(alarm: i32) -> &'static str {
    match AlarmType::try_from(alarm) {
        Ok(AlarmType::Nospace) => "NOSPACE",
        Ok(AlarmType::Corrupt) => "CORRUPT",
        _ => "UNKNOWN",
    }
}

async fn render(alarms: &[AlarmMember], options: &RequestOptions) -> Vec<u8> {
    // Scripts poll the alarms, so they pay for the members' names only if a name is printed.
    let prints_names = !options.json && !alarms.is_empty();
    let members = if prints_names { cluster::known_members(&options.endpoints).await } else { Vec::new() };
    let mut json = AlarmsJson { alarms: Vec::new() };
    let mut lines = Vec::new();
    for found in alarms {
        let alarm = alarm_name(found.alarm);
        json.alarms.push(AlarmJson { member: format!("{:x}", found.member_id), alarm });
        lines.push(format!("member {}: {alarm}\n", label(&members, found.member_id)));
    }
    options.output(&json, lines.concat())
}

/// Defragments one member after the other, and goes on after a failure.
pub(super) fn defrag(Defrag { cluster, options }: &Defrag) -> ExitCode {
    block_on(async {
        let mut addresses = options.endpoints.endpoints.clone();
        let mut status = ExitCode::SUCCESS;
        if *cluster {
            match cluster::members(&options.endpoints).await {
                Ok(members) => addresses = members.into_iter().map(|member| member.address).collect(),
                Err(error) => return fail(FAILED, &error),
            }
        }
        for endpoint in &addresses {
            let error =
                defragment(&options.endpoints.only(endpoint)).await.err().map(|error| error.to_string());
            let mut text = format!("defragmented {endpoint}\n");
            if let Some(error) = &error {
                text = String::new();
                status = fail(FAILED, &format_args!("cannot defragment {endpoint}: {error}"));
            }
            if let Err(status) = print(&options.output(&DefragJson { endpoint, error }, text)) {
                return status;
            }
        }
        status
    })
}

/// The call has no time limit by default, because it may write the whole store.
async fn defragment(member: &Endpoints) -> Result<(), ClientError> {
    let (address, connection) = Reachable::of(member).next().await?;
    let wait = async {
        let start = Instant::now();
        let mut ticks = interval_at(start + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        loop {
            let seconds = (ticks.tick().await - start).as_secs();
            warn(&format_args!("still waiting for {address} after {seconds} s"));
        }
    };
    tokio::select! {
        answer = call::<_, DefragmentResponse>(connection, method::maintenance::DEFRAGMENT, DefragmentRequest {}) => {
            answer.map(drop).map_err(|status| member.failed(status))
        }
        () = sleep(command_timeout().unwrap_or(Duration::MAX)) => {
            Err(ClientError::OutcomeUnknown { address: address.clone() })
        }
        never = wait => never,
    }
}
