//! `dkv config`: reads and changes the settings that all members of a cluster share.

use std::collections::BTreeMap;
use std::process::ExitCode;

use tonic::Code;

use crate::cli::output::warn;
use crate::cli::request::{RequestOptions, run};
use crate::server::client::{ClientError, submit};
use crate::server::proto::dkv::{NamedValue, SetResponse, SettingList};
use crate::server::proto::method;
use crate::server::proto::sentences::unknown_setting;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Print all settings, or the value of one
    Get {
        /// Name of the setting [default: all settings]
        name: Option<String>,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Change a setting for the whole cluster
    Set {
        /// auto-replace, dead-after, leader-region, open-join or read-lease
        name: String,
        /// on or off; for dead-after a duration such as 5m; for leader-region a region or none; for read-lease a
        /// duration such as 500ms, or off
        value: String,
        #[command(flatten)]
        options: RequestOptions,
    },
}

#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error(transparent)]
    Client(ClientError),
    #[error("this server has no cluster settings: it is etcd or dkv 0.1.0")]
    Unsupported,
    #[error("{0}")]
    UnknownName(String),
}

pub(super) fn config(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Get { name, options } => run(get(name.as_deref(), options)),
        Command::Set { name, value, options } => run(set(name, value, options)),
    }
}

async fn get(name: Option<&str>, options: &RequestOptions) -> Result<Vec<u8>, ConfigError> {
    let list: SettingList =
        submit(&options.endpoints, method::settings::LIST, ()).await.map_err(|error| match error {
            ClientError::Rejected(status) if status.code() == Code::Unimplemented => ConfigError::Unsupported,
            error => ConfigError::Client(error),
        })?;
    let all: BTreeMap<_, _> = list.settings.iter().map(|one| (one.name.as_str(), &one.value)).collect();
    let Some(name) = name else {
        let width = all.keys().map(|name| name.len()).max().unwrap_or_default();
        let lines = all.iter().map(|(name, value)| format!("{name:<width$}  {value}\n"));
        return Ok(options.output(&all, lines.collect::<String>()));
    };
    let unknown = || ConfigError::UnknownName(unknown_setting(name, all.keys().copied()));
    let value = all.get(name).ok_or_else(unknown)?;
    Ok(options.output(&BTreeMap::from([(name, value)]), format!("{value}\n")))
}

async fn set(name: &str, value: &str, options: &RequestOptions) -> Result<Vec<u8>, ConfigError> {
    let request = NamedValue { name: name.to_owned(), value: value.to_owned() };
    let SetResponse { value, note } = match submit(&options.endpoints, method::settings::SET, request).await {
        Ok(response) => response,
        Err(error) => {
            // A cluster at feature level 1 answers with this code too, but it lists its settings.
            if matches!(&error, ClientError::Rejected(status) if status.code() == Code::Unimplemented) {
                get(None, options).await?;
            }
            return Err(ConfigError::Client(error));
        }
    };
    if let Some(note) = note {
        warn(&note);
    }
    Ok(options.output(&BTreeMap::from([(name, &value)]), format!("{name} is now {value}\n")))
}
