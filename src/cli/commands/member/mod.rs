//! `dkv member` and `dkv move-leader`: manage the membership and leadership of a running dkv or etcd cluster.
//!
//! A member is identified by its name or, as in `etcdctl`, by its hexadecimal id.

mod newcomer;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::newcomer::AddedMember;
use crate::cli::output::member_table::{self, Column, name};
use crate::cli::output::{escape, json};
use crate::cli::request::{leader_id, run};
use crate::cli::shards;
use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::embed::initial_cluster::{self, InitialClusterError};
use crate::server::node::{Address, Liveness};
use crate::server::proto::dkv::Problems;
use crate::server::proto::sentences::{STILL_LEAVING, removal_cancelled};
use crate::server::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListResponse, MemberRequest, MemberUpdateRequest,
    MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse, method,
};

/// How long `member list` waits for the members to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the members with their roles, addresses and liveness, and mark those that do not answer
    List(Cluster),
    /// Add a member and print the settings that it needs; it becomes a voter once it has caught up
    Add(Add),
    /// Promote a learner to a voter
    Promote(One),
    /// Remove a member permanently; its process exits once it learns of the removal
    Remove(One),
    /// Change a member's peer address
    Update(Update),
}

/// The endpoints and the output format.
#[derive(clap::Args, Debug)]
struct Cluster {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct Add {
    /// Name of the new member
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Peer address of the new member, such as 10.0.0.4:2380
    address: String,
    /// Client address for the printed settings [default: port 2379 of the same host, or the peer
    /// port plus one if another member is on that host]
    #[arg(long, value_name = "ADDRESS")]
    clients: Option<String>,
    /// Keep the member a non-voting learner until `dkv member promote`
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(clap::Args, Debug)]
struct One {
    /// Name or id of the member
    member: String,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(clap::Args, Debug)]
struct Update {
    /// Name or id of the member
    member: String,
    /// The new peer address
    address: String,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(clap::Args, Debug)]
pub(super) struct MoveLeader {
    /// Name or id of the new leader
    member: String,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, thiserror::Error)]
enum MemberCommandError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    InvalidName(#[from] InitialClusterError),
    #[error("{0} has no port: a peer address is HOST:PORT, as in 10.0.0.4:2380")]
    MissingPort(String),
    #[error(
        "there is no member {0}: see `dkv member list`. A member that has not started yet has only an id"
    )]
    NotFound(String),
    #[error("there are {count} members named {name}: use the id of one")]
    Ambiguous { name: String, count: usize },
    #[error("there is a member named {0}: choose another name, or remove that one first")]
    NameTaken(String),
    #[error("the cluster's response does not name the added member")]
    IncompleteResponse,
    #[error("cannot find a leader at any endpoint or advertised client address: check `dkv status`")]
    LeaderUnreachable,
    #[error("{}", removal_cancelled(.0))]
    Cancelled(String),
}

/// The `--json` output of each command. Ids are hexadecimal.
#[derive(Serialize)]
#[serde(untagged)]
enum OutputJson<'a> {
    List { leader: Option<String>, members: Vec<ListedJson<'a>>, confirmed: bool },
    Add { member: MemberJson<'a>, start: String, config: String },
    Promote { promoted: String },
    Remove { removed: String },
    Update { updated: String, peer_url: String },
    MoveLeader { leader: String },
}

#[derive(Serialize)]
struct MemberJson<'a> {
    id: String,
    name: &'a str,
    peer_urls: &'a [String],
    client_urls: &'a [String],
    learner: bool,
}

#[derive(Serialize)]
struct ListedJson<'a> {
    #[serde(flatten)]
    member: MemberJson<'a>,
    /// Whether it answered this command.
    answers: bool,
    /// What the asked member knows from gossip.
    liveness: &'a str,
    spare: bool,
    region: Option<&'a str>,
}

/// The peer URL for `address`. Without a scheme of its own it gets the one that `members` use.
fn peer_url(address: &str, members: &[Member]) -> Result<String, MemberCommandError> {
    if !Address::of(address).is_complete() {
        return Err(MemberCommandError::MissingPort(address.to_owned()));
    }
    let speak_tls =
        members.iter().flat_map(|member| &member.peer_urls).any(|url| url.starts_with("https://"));
    let scheme = if speak_tls { "https" } else { "http" };
    Ok(if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") })
}

impl Cluster {
    /// All members, as a majority knows them.
    async fn members(&self) -> Result<Vec<Member>, ClientError> {
        Ok(self.list(true).await?.members)
    }

    async fn list(&self, linearizable: bool) -> Result<MemberListResponse, ClientError> {
        crate::cli::cluster::list(&self.endpoints, linearizable).await
    }

    /// The ids of the members that answer. All their client URLs are tried at once, and so are the endpoints, which may
    /// be tunnels to members that cannot be reached directly.
    async fn answering(&self, cluster_id: u64, members: &[Member]) -> BTreeSet<u64> {
        let addresses =
            members.iter().flat_map(|member| &member.client_urls).chain(&self.endpoints.endpoints);
        let probes = addresses.map(|address| {
            let endpoint = self.endpoints.only(address);
            async move {
                let status =
                    timeout(PROBE_TIMEOUT, submit(&endpoint, method::maintenance::STATUS, StatusRequest {}))
                        .await;
                status.ok()?.ok().and_then(|status: StatusResponse| status.header)
            }
        });
        let headers = probes.collect::<JoinSet<_>>().join_all().await.into_iter().flatten();
        headers.filter(|header| header.cluster_id == cluster_id).map(|header| header.member_id).collect()
    }

    /// Finds a member by name, or else by id.
    async fn find(&self, name_or_id: &str) -> Result<Member, MemberCommandError> {
        let members = self.members().await?;
        let id = u64::from_str_radix(name_or_id, 16).ok();
        let named: Vec<_> = members.iter().filter(|member| member.name == name_or_id).collect();
        match named[..] {
            [found] => Ok(found.clone()),
            [] => {
                let found = members.iter().find(|member| Some(member.id) == id);
                found.cloned().ok_or_else(|| MemberCommandError::NotFound(name_or_id.to_owned()))
            }
            _ => Err(MemberCommandError::Ambiguous { name: name_or_id.to_owned(), count: named.len() }),
        }
    }

    /// Chooses between the JSON output and the text.
    fn output(&self, object: &OutputJson<'_>, sentence: &str) -> Vec<u8> {
        if self.json { json::line(object) } else { format!("{sentence}\n") }.into_bytes()
    }
}

fn describe(member: &Member) -> MemberJson<'_> {
    let Member { name, peer_urls, client_urls, is_learner, .. } = member;
    MemberJson { id: hex_id(member), name, peer_urls, client_urls, learner: *is_learner }
}

fn hex_id(member: &Member) -> String {
    format!("{:x}", member.id)
}

/// Lists the members, with what the asked member knows about each and whether each answers.
async fn list(cluster: &Cluster) -> Result<Vec<u8>, MemberCommandError> {
    let status: Result<StatusResponse, _> =
        submit(&cluster.endpoints, method::maintenance::STATUS, StatusRequest {}).await;
    let leader = status.map_or(0, |status| status.leader);
    // A member without a leader would wait for one before it answers a linearizable request.
    let confirmed = if leader == 0 { None } else { cluster.list(true).await.ok() };
    let is_confirmed = confirmed.is_some();
    let MemberListResponse { header, members } = match confirmed {
        Some(list) => list,
        None => cluster.list(false).await?,
    };
    let header = header.unwrap_or_default();

    let (answering, problems) = tokio::join!(
        cluster.answering(header.cluster_id, &members),
        submit::<_, Problems>(&cluster.endpoints, method::diagnostics::PROBLEMS, ())
    );
    // etcd and release 0.1.0 lack the method.
    let states = problems.unwrap_or_default().members;
    let unknown = Liveness::Unknown.to_string();
    let listed = members.iter().map(|member| {
        let state = states.get(&member.id);
        ListedJson {
            member: describe(member),
            // The member that sent the list has answered, even if no probe reached it.
            answers: member.id == header.member_id || answering.contains(&member.id),
            liveness: state.map_or(&unknown, |state| &state.liveness),
            spare: member.is_learner && state.is_some_and(|state| state.is_spare),
            region: state.and_then(|state| state.region.as_deref()),
        }
    });
    let listed: Vec<_> = listed.collect();

    let rows = members.iter().zip(&listed).map(|(member, listed)| {
        let mut row = member_table::row(member, leader, states.get(&member.id));
        row.insert(Column::Peers, member.peer_urls.join(","));
        row.insert(Column::Clients, member.client_urls.join(","));
        row.insert(Column::Liveness, listed.liveness.to_owned());
        row.extend((!listed.answers).then(|| (Column::Problems, "does not answer".to_owned())));
        row
    });
    let mut table = member_table::render(rows.collect());
    if !is_confirmed {
        let member = member_table::label(&members, header.member_id);
        table.push_str(&format!(
            "\nNot confirmed by a quorum: this is the local view of member {member} and may be stale"
        ));
    }
    let object = OutputJson::List { leader: leader_id(leader), members: listed, confirmed: is_confirmed };
    Ok(cluster.output(&object, table.trim_end()))
}

async fn add(Add { name, address, clients, learner, cluster }: &Add) -> Result<Vec<u8>, MemberCommandError> {
    initial_cluster::check_name(name)?;
    let running = cluster.members().await?;
    if running.iter().any(|member| member.name == *name) {
        return Err(MemberCommandError::NameTaken(name.clone()));
    }
    let peer_url = peer_url(address, &running)?;
    // The default engine may not hold the data of a cluster on disk. etcd and release 0.1.0 lack the method.
    let problems = submit::<_, Problems>(&cluster.endpoints, method::diagnostics::PROBLEMS, ()).await;
    let engine = problems.unwrap_or_default().engine.filter(|engine| engine != "memory");
    let request = MemberAddRequest { peer_urls: vec![peer_url.clone()], is_learner: *learner };
    let added: MemberAddResponse = submit(&cluster.endpoints, method::cluster::MEMBER_ADD, request).await?;
    let member = added.member.ok_or(MemberCommandError::IncompleteResponse)?;
    let others = Vec::from_iter(added.members.into_iter().filter(|other| other.id != member.id));
    let newcomer =
        AddedMember { name, peer_url: &peer_url, clients: clients.as_deref(), engine, others: &others };
    let then = if *learner {
        "It stays a learner until you run `dkv member promote`"
    } else {
        "It becomes a voter once it has caught up"
    };
    let text = format!("Added {name} as member {:x}. {then}.\n{}", member.id, newcomer.instructions());
    let object = OutputJson::Add {
        member: describe(&member),
        start: newcomer.command(),
        config: newcomer.config_file(),
    };
    Ok(cluster.output(&object, &text))
}

async fn promote(One { member, cluster }: &One) -> Result<Vec<u8>, MemberCommandError> {
    let found = cluster.find(member).await?;
    let request = MemberRequest { id: found.id };
    let _: MemberListResponse = submit(&cluster.endpoints, method::cluster::MEMBER_PROMOTE, request).await?;
    Ok(cluster.output(
        &OutputJson::Promote { promoted: hex_id(&found) },
        &format!("{} is now a voter", name(&found)),
    ))
}

async fn remove(One { member, cluster }: &One) -> Result<Vec<u8>, MemberCommandError> {
    let found = cluster.find(member).await?;
    let request = MemberRequest { id: found.id };
    while let Err(error) =
        submit::<_, MemberListResponse>(&cluster.endpoints, method::cluster::MEMBER_REMOVE, request).await
    {
        if !matches!(&error, ClientError::Rejected(status) if status.message().contains(STILL_LEAVING)) {
            return Err(error.into());
        }
        let report = shards::list(&cluster.endpoints).await?.unwrap_or_default();
        // The next request would begin a cancelled removal again.
        if report.groups.iter().any(|group| group.kept_by(found.id).is_some()) {
            return Err(MemberCommandError::Cancelled(name(&found)));
        }
        let changes = report.changes().join("\n");
        drop(writeln!(io::stderr(), "{} is giving up its replicas\n{changes}", name(&found)));
    }
    Ok(cluster.output(
        &OutputJson::Remove { removed: hex_id(&found) },
        &format!("{} was removed from the cluster", name(&found)),
    ))
}

async fn update(Update { member, address, cluster }: &Update) -> Result<Vec<u8>, MemberCommandError> {
    let found = cluster.find(member).await?;
    let peer_url = peer_url(address, &cluster.members().await?)?;
    let request = MemberUpdateRequest { id: found.id, peer_urls: vec![peer_url.clone()] };
    let _: MemberListResponse = submit(&cluster.endpoints, method::cluster::MEMBER_UPDATE, request).await?;
    let sentence = format!("the peer address of {} is now {}", name(&found), escape::line(address));
    Ok(cluster.output(&OutputJson::Update { updated: hex_id(&found), peer_url }, &sentence))
}

async fn transfer_leadership(
    MoveLeader { member, cluster }: &MoveLeader,
) -> Result<Vec<u8>, MemberCommandError> {
    let to = cluster.find(member).await?;
    let members = cluster.members().await?;
    let advertised = members.iter().flat_map(|member| member.client_urls.iter());
    // Only who leads can hand over.
    for endpoint in cluster.endpoints.endpoints.iter().chain(advertised) {
        let endpoint = cluster.endpoints.only(endpoint);
        let asked = submit(&endpoint, method::maintenance::STATUS, StatusRequest {}).await;
        let Ok(StatusResponse { header: Some(header), leader, .. }) = asked else { continue };
        if header.member_id == leader {
            let request = MoveLeaderRequest { target_id: to.id };
            let _: MoveLeaderResponse = submit(&endpoint, method::maintenance::MOVE_LEADER, request).await?;
            return Ok(cluster.output(
                &OutputJson::MoveLeader { leader: hex_id(&to) },
                &format!("{} is now the leader", name(&to)),
            ));
        }
    }
    Err(MemberCommandError::LeaderUnreachable)
}

pub(super) fn member(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        Command::List(cluster) => run(list(cluster)),
        Command::Add(arguments) => run(add(arguments)),
        Command::Promote(arguments) => run(promote(arguments)),
        Command::Remove(arguments) => run(remove(arguments)),
        Command::Update(arguments) => run(update(arguments)),
    }
}

pub(super) fn move_leader(arguments: &MoveLeader) -> ExitCode {
    run(transfer_leadership(arguments))
}
