//! `dkv user`: manages users and their roles.

use std::process::ExitCode;

use serde::Serialize;

use super::password::Prompt;
use super::role::{self, Role};
use super::{Output, change, lines};
use crate::cli::output::{FAILED, USAGE, escape, fail};
use crate::cli::request::{RequestOptions, run};
use crate::server::client::submit;
use crate::server::proto::{self, method};

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add a user; the password follows its name after a colon, or is asked for
    Add(Add),
    /// Delete a user
    Delete(One),
    /// Print the roles of a user
    Get {
        #[command(flatten)]
        user: One,
        /// Also print the permissions of each role
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List(RequestOptions),
    /// Change the password of a user
    Passwd {
        #[command(flatten)]
        user: One,
        #[command(flatten)]
        prompt: Prompt,
    },
    /// Give a role to a user
    GrantRole(WithRole),
    /// Take a role from a user
    RevokeRole(WithRole),
}

#[derive(clap::Args, Debug)]
struct One {
    /// Name of the user
    name: String,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(clap::Args, Debug)]
struct WithRole {
    #[command(flatten)]
    user: One,
    /// Name of the role
    role: String,
}

#[derive(clap::Args, Debug)]
struct Add {
    #[command(flatten)]
    user: One,
    /// The password; the name may then contain colons
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    new_user_password: Option<String>,
    /// Let the user log in only with a client certificate
    #[arg(long, conflicts_with = "new_user_password")]
    no_password: bool,
    #[command(flatten)]
    prompt: Prompt,
}

#[derive(Serialize)]
struct UserJson<'a> {
    user: &'a str,
    roles: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<&'a [Role]>,
}

#[derive(Serialize)]
struct ListJson<'a> {
    users: &'a [String],
}

pub(in crate::cli) fn user(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Add(arguments) => add(arguments),
        Command::Delete(One { name, options }) => {
            let request = proto::AuthUserDeleteRequest { name: name.clone() };
            run(change(options, method::auth::USER_DELETE, request, format!("user {name} deleted")))
        }
        Command::Get { user, detail } => run(get(user, *detail)),
        Command::List(options) => run(list(options)),
        Command::Passwd { user: One { name, options }, prompt } => match prompt.read(name) {
            Ok(password) => {
                let request = proto::AuthUserChangePasswordRequest {
                    name: name.clone(),
                    password,
                    ..Default::default()
                };
                run(change(
                    options,
                    method::auth::USER_CHANGE_PASSWORD,
                    request,
                    format!("user {name} has a new password"),
                ))
            }
            Err(error) => fail(FAILED, &error),
        },
        Command::GrantRole(WithRole { user: One { name, options }, role }) => {
            let request = proto::AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
            run(change(
                options,
                method::auth::USER_GRANT_ROLE,
                request,
                format!("role {role} granted to user {name}"),
            ))
        }
        Command::RevokeRole(WithRole { user: One { name, options }, role }) => {
            let request = proto::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
            run(change(
                options,
                method::auth::USER_REVOKE_ROLE,
                request,
                format!("role {role} revoked from user {name}"),
            ))
        }
    }
}

fn add(Add { user: One { name, options }, new_user_password, no_password, prompt }: &Add) -> ExitCode {
    let (name, password) = match (new_user_password, name.split_once(':')) {
        _ if *no_password => (name.as_str(), Ok(String::new())),
        (Some(password), _) => (name.as_str(), Ok(password.clone())),
        (None, Some((name, password))) => (name, Ok(password.to_owned())),
        (None, None) => (name.as_str(), prompt.read(name)),
    };
    let request = match password {
        _ if name.is_empty() => return fail(USAGE, &"the name of the user is empty"),
        Ok(password) if password.is_empty() && !no_password => {
            return fail(USAGE, &"the password is empty: pass one, or --no-password");
        }
        Ok(password) => proto::AuthUserAddRequest {
            name: name.to_owned(),
            password,
            options: Some(proto::UserAddOptions { no_password: *no_password }),
            ..Default::default()
        },
        Err(error) => return fail(FAILED, &error),
    };
    run(change(options, method::auth::USER_ADD, request, format!("user {name} added")))
}

async fn get(One { name, options }: &One, has_details: bool) -> Output {
    let request = proto::AuthUserGetRequest { name: name.clone() };
    let proto::AuthUserGetResponse { roles, .. } =
        submit(&options.endpoints, method::auth::USER_GET, request).await?;
    let list =
        if roles.is_empty() { "no roles".to_owned() } else { format!("the roles {}", roles.join(", ")) };
    let mut text = escape::line(format_args!("user {name} has {list}")) + "\n";
    let mut details = Vec::new();
    for name in roles.iter().filter(|_| has_details) {
        details.push(role::fetch(&options.endpoints, name).await?);
    }
    text.extend(details.iter().map(Role::describe));
    Ok(options
        .output(&UserJson { user: name, roles: &roles, details: has_details.then_some(&details) }, text))
}

async fn list(options: &RequestOptions) -> Output {
    let proto::AuthUserListResponse { users, .. } =
        submit(&options.endpoints, method::auth::USER_LIST, ()).await?;
    Ok(options.output(&ListJson { users: &users }, lines(&users)))
}
