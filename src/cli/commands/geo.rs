//! `dkv geo`: links this cluster to others, and shows the state of the links.

use std::process::ExitCode;

use prost::Message;
use tonic::Code;

use crate::cli::output::{escape, warn};
use crate::cli::request::{RequestOptions, run};
use crate::server::client::{ClientError, Endpoints, Reachable, call, command_timeout, submit};
use crate::server::proto::dkv::{
    ForgetRequest, GeoChangeResponse, GeoStatus, GeoStatusRequest, LinkRequest, LinkStatus, UnlinkRequest,
};
use crate::server::proto::method;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Replicate prefixes with another cluster; run it on both. Of two concurrent writes to a key, one is lost
    Link {
        /// Name for the other cluster, such as its region
        name: String,
        /// Client URLs of the other cluster's members; they replace those of an existing link
        #[arg(value_name = "URL,…", value_delimiter = ',', required = true)]
        urls: Vec<String>,
        /// Prefix to replicate; may be repeated
        #[arg(long, required = true)]
        prefix: Vec<String>,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Print the replicated prefixes, and each link's state, lag and conflicts
    #[command(after_long_help = include_str!("../help/geo-status.md"))]
    Status {
        /// Also hash the keys and values of each prefix, to compare them between clusters
        #[arg(long)]
        hash: bool,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Stop replicating with another cluster; the keys stay
    Unlink {
        /// Name of the link
        name: String,
        /// Unlink only this prefix [default: all prefixes of the link]
        #[arg(long)]
        prefix: Option<String>,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Make a prefix without links ordinary again; the keys stay, and their stamps are dropped
    Forget {
        /// The replicated prefix
        prefix: String,
        #[command(flatten)]
        options: RequestOptions,
    },
}

#[derive(Debug, thiserror::Error)]
enum GeoError {
    #[error(transparent)]
    Client(ClientError),
    #[error("this server cannot link clusters: it is etcd or dkv 0.1.0")]
    Unsupported,
}

impl From<ClientError> for GeoError {
    fn from(error: ClientError) -> GeoError {
        match error {
            ClientError::Rejected(status) if status.code() == Code::Unimplemented => GeoError::Unsupported,
            error => GeoError::Client(error),
        }
    }
}

pub(super) fn geo(Arguments { command }: Arguments) -> ExitCode {
    match command {
        Command::Link { name, urls, prefix, options } => {
            let done = format!("Linked to {name}:");
            run(change(method::geo::LINK, LinkRequest { name, urls, prefixes: prefix }, &done, &options))
        }
        Command::Unlink { name, prefix, options } => {
            let done = format!("Unlinked from {name}:");
            run(change(method::geo::UNLINK, UnlinkRequest { name, prefix }, &done, &options))
        }
        Command::Forget { prefix, options } => {
            run(change(method::geo::FORGET, ForgetRequest { prefix }, "No longer replicated:", &options))
        }
        Command::Status { hash, options } => run(async {
            let status = fetch(&options.endpoints, hash).await?;
            Ok::<_, GeoError>(options.output(&status, describe(&status)))
        }),
    }
}

async fn change<I: Message + Clone + 'static>(
    method: &'static str,
    request: I,
    done: &str,
    options: &RequestOptions,
) -> Result<Vec<u8>, GeoError> {
    let response: GeoChangeResponse = submit::<I, _>(&options.endpoints, method, request).await?;
    response.notes.iter().for_each(|note| warn(&note));
    Ok(options.output(&response, format!("{done} {}\n", response.prefixes.join(" ").escape_debug())))
}

/// Asks for the status. A hash reads every key, so it has no timeout by default.
pub(super) async fn fetch(members: &Endpoints, hash: bool) -> Result<GeoStatus, ClientError> {
    if !hash || command_timeout().is_some() {
        return submit(members, method::geo::STATUS, GeoStatusRequest { hash }).await;
    }
    let (_, channel) = Reachable::of(members).next().await?;
    call(channel, method::geo::STATUS, GeoStatusRequest { hash })
        .await
        .map_err(|status| members.failed(status))
}

fn describe(status: &GeoStatus) -> String {
    if status.prefixes.is_empty() {
        return "No prefix is replicated. `dkv geo link` links this cluster to another.\n".to_owned();
    }
    let mut text = if status.links.is_empty() { String::new() } else { link_table(&status.links) + "\n" };
    for one in &status.prefixes {
        let is_linked = status.links.iter().any(|link| link.prefix == one.prefix);
        let hash = one.keys.zip(one.hash.as_ref()).map(|(keys, hash)| format!(", {keys} keys, hash {hash}"));
        text.push_str(&format!(
            "{}: {}, {} tombstones{}{}\n",
            one.prefix.escape_debug(),
            one.phase,
            one.tombstones,
            hash.unwrap_or_default(),
            if is_linked { "" } else { ", no links" }
        ));
    }
    text
}

/// A line for each link, and below it the link's problem.
pub(super) fn link_table(links: &[LinkStatus]) -> String {
    let mut text =
        "link       prefix           state      lag        merged    conflicts overwritten urls\n".to_owned();
    for LinkStatus { name, prefix, urls, state, problem, lag_ms, merged, conflicts, overwritten, .. } in links
    {
        let prefix = prefix.escape_debug().to_string();
        let urls = urls.join(",");
        let [name, state, urls] = [name, state, &urls].map(escape::line);
        let lag = lag_ms.map_or_else(|| "unknown".to_owned(), |lag| format!("{lag} ms"));
        text.push_str(&format!(
            "{name:<10} {prefix:<16} {state:<10} {lag:<10} {merged:<9} {conflicts:<9} {overwritten:<11} {urls}\n"
        ));
        text.extend(problem.iter().map(|problem| format!("  {}\n", escape::line(problem))));
    }
    text
}
