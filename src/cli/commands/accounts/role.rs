//! `dkv role`: manages roles and their permissions.

use std::process::ExitCode;

use serde::{Serialize, Serializer};

use super::{Output, change, lines};
use crate::cli::output::escape;
use crate::cli::request::{KeyRange, RequestOptions, TextOrBytes, run};
use crate::core::auth::ROOT;
use crate::server::client::{ClientError, Endpoints, prefix_end, submit};
use crate::server::proto::{self, method};

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add a role without permissions
    Add(One),
    /// Delete a role, and take it from all users
    Delete(One),
    /// Print the permissions of a role
    Get(One),
    /// List all roles
    List(RequestOptions),
    /// Let a role read or write a key or a range of keys
    GrantPermission {
        #[command(flatten)]
        role: One,
        /// The kind of access
        #[arg(ignore_case = true)]
        access: Access,
        #[command(flatten)]
        keys: KeyRange,
    },
    /// Take the permission for exactly this key or range from a role
    RevokePermission {
        #[command(flatten)]
        role: One,
        #[command(flatten)]
        keys: KeyRange,
    },
}

#[derive(clap::Args, Debug)]
struct One {
    /// Name of the role
    name: String,
    #[command(flatten)]
    options: RequestOptions,
}

/// In the order of etcd's numbers.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Access {
    Read,
    Write,
    Readwrite,
}

#[derive(Serialize)]
pub(super) struct Role {
    role: String,
    permissions: Vec<Permission>,
}

#[derive(Serialize)]
struct Permission {
    access: &'static str,
    #[serde(serialize_with = "text_or_bytes")]
    key: Vec<u8>,
    #[serde(serialize_with = "text_or_bytes")]
    range_end: Vec<u8>,
}

fn text_or_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    TextOrBytes::of(bytes).serialize(serializer)
}

#[derive(Serialize)]
struct ListJson<'a> {
    roles: &'a [String],
}

pub(in crate::cli) fn role(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Add(One { name, options }) => {
            let request = proto::AuthRoleAddRequest { name: name.clone() };
            run(change(options, method::auth::ROLE_ADD, request, format!("role {name} added")))
        }
        Command::Delete(One { name, options }) => {
            let request = proto::AuthRoleDeleteRequest { role: name.clone() };
            run(change(options, method::auth::ROLE_DELETE, request, format!("role {name} deleted")))
        }
        Command::Get(One { name, options }) => run(async {
            fetch(&options.endpoints, name).await.map(|role| options.output(&role, role.describe()))
        }),
        Command::List(options) => run(list(options)),
        Command::GrantPermission { role: One { name, options }, access, keys } => {
            let (key, range_end) = keys.range();
            let result = format!("role {name} has a permission for {}", describe_keys(&key, &range_end));
            let perm = Some(proto::Permission { perm_type: *access as i32, key, range_end });
            let request = proto::AuthRoleGrantPermissionRequest { name: name.clone(), perm };
            run(change(options, method::auth::ROLE_GRANT_PERMISSION, request, result))
        }
        Command::RevokePermission { role: One { name, options }, keys } => {
            let (key, range_end) = keys.range();
            let result =
                format!("role {name} has lost its permission for {}", describe_keys(&key, &range_end));
            let request = proto::AuthRoleRevokePermissionRequest { role: name.clone(), key, range_end };
            run(change(options, method::auth::ROLE_REVOKE_PERMISSION, request, result))
        }
    }
}

pub(super) async fn fetch(members: &Endpoints, name: &str) -> Result<Role, ClientError> {
    let request = proto::AuthRoleGetRequest { role: name.to_owned() };
    let granted = match submit(members, method::auth::ROLE_GET, request).await {
        // A user can have the role root without it being added.
        Err(ClientError::Rejected(status)) if name == ROOT && status.message().ends_with("not found") => {
            Vec::new()
        }
        answer => answer.map(|response: proto::AuthRoleGetResponse| response.perm)?,
    };
    let permission = |proto::Permission { perm_type, key, range_end }| {
        let access =
            usize::try_from(perm_type).ok().and_then(|number| ["read", "write", "readwrite"].get(number));
        Permission { access: access.unwrap_or(&"unknown"), key, range_end }
    };
    Ok(Role { role: name.to_owned(), permissions: granted.into_iter().map(permission).collect() })
}

impl Role {
    pub(super) fn describe(&self) -> String {
        let state = match (self.role.as_str(), self.permissions.len()) {
            (ROOT, _) => " may do everything",
            (_, 0) => " has no permissions",
            _ => ":",
        };
        let line =
            |it: &Permission| format!("  {:<9}  {}\n", it.access, describe_keys(&it.key, &it.range_end));
        format!("role {}{state}\n", escape::line(&self.role))
            + &self.permissions.iter().map(line).collect::<String>()
    }
}

fn describe_keys(key: &[u8], range_end: &[u8]) -> String {
    let text = |bytes| escape::line(escape::lines(bytes));
    match range_end {
        [] => format!("the key {}", text(key)),
        [0] if matches!(key, [] | [0]) => "all keys".to_owned(),
        [0] => format!("all keys from {}", text(key)),
        _ if range_end == prefix_end(key) => format!("the prefix {}", text(key)),
        _ => format!("the keys from {} to before {}", text(key), text(range_end)),
    }
}

async fn list(options: &RequestOptions) -> Output {
    let proto::AuthRoleListResponse { roles, .. } =
        submit(&options.endpoints, method::auth::ROLE_LIST, ()).await?;
    Ok(options.output(&ListJson { roles: &roles }, lines(&roles)))
}
