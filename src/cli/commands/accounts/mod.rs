//! `dkv auth`, `dkv user` and `dkv role`, with the spellings of `etcdctl`.

mod password;
pub(super) mod role;
pub(super) mod user;

use std::process::ExitCode;

use prost::Message;
use serde::Serialize;

use crate::cli::output::escape;
use crate::cli::request::{RequestOptions, run};
use crate::core::auth::ROOT;
use crate::server::client::{ClientError, submit};
use crate::server::proto::{self, method};

type Output = Result<Vec<u8>, ClientError>;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Require a login for every request; the user root must exist, and gets the role root
    Enable(RequestOptions),
    /// Allow every request without a login
    Disable(RequestOptions),
    /// Print whether authentication is on
    Status(RequestOptions),
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    result: &'a str,
}

#[derive(Serialize)]
struct StatusJson {
    enabled: bool,
    auth_revision: u64,
}

pub(super) fn auth(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Enable(options) => run(enable(options)),
        Command::Disable(options) => {
            run(change(options, method::auth::AUTH_DISABLE, (), "authentication is off".into()))
        }
        Command::Status(options) => run(status(options)),
    }
}

/// Makes a change, and prints `result`.
async fn change<I: Message + Clone + 'static>(
    options: &RequestOptions,
    method: &'static str,
    request: I,
    result: String,
) -> Output {
    submit::<I, ()>(&options.endpoints, method, request).await?;
    Ok(options.output(&ChangeJson { result: &result }, escape::line(&result) + "\n"))
}

async fn enable(options: &RequestOptions) -> Output {
    let enable = || change(options, method::auth::AUTH_ENABLE, (), "authentication is on".into());
    let says = |outcome: &Output, end| matches!(outcome, Err(ClientError::Rejected(it)) if it.message().ends_with(end));
    let outcome = enable().await;
    if !says(&outcome, "root user does not have root role") {
        return outcome;
    }
    let role = proto::AuthRoleAddRequest { name: ROOT.to_owned() };
    let added = change(options, method::auth::ROLE_ADD, role, String::new()).await;
    if !says(&added, "role name already exists") {
        added?;
    }
    let grant = proto::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    change(options, method::auth::USER_GRANT_ROLE, grant, String::new()).await?;
    enable().await
}

async fn status(options: &RequestOptions) -> Output {
    let proto::AuthStatusResponse { enabled, auth_revision, .. } =
        submit(&options.endpoints, method::auth::AUTH_STATUS, ()).await?;
    let text = format!("authentication is {}\n", if enabled { "on" } else { "off" });
    Ok(options.output(&StatusJson { enabled, auth_revision }, text))
}

/// One line for each name.
fn lines(names: &[String]) -> String {
    names.iter().map(|name| escape::line(name) + "\n").collect()
}
