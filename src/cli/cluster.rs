//! Finds an address for each member, for the commands that ask all of them.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::output::{member_table, warn};
use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::proto::{
    Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse, method,
};

/// How long an advertised address gets to say who is there. The command itself reports a member that stays silent.
const ADVERTISED_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that has started, and how to reach it.
pub(super) struct Reached {
    pub(super) name: String,
    pub(super) address: String,
}

/// The id of a cluster, and that of one of its members.
type Ids = (u64, u64);

/// An endpoint or a member that a command reports on.
pub(super) struct Target {
    /// Unknown for an endpoint that the user gave.
    pub(super) member: Option<Member>,
    /// Empty if the member has announced none.
    pub(super) address: String,
    /// Why the member cannot be asked.
    pub(super) obstacle: Option<String>,
}

pub(super) async fn list(given: &Endpoints, linearizable: bool) -> Result<MemberListResponse, ClientError> {
    submit(given, method::cluster::MEMBER_LIST, MemberListRequest { linearizable }).await
}

/// The members, for their names in a message. The list is empty if it is refused, and the message then has ids.
pub(super) async fn known_members(given: &Endpoints) -> Vec<Member> {
    list(given, false).await.map(|list| list.members).unwrap_or_default()
}

/// The members that have an address of their own. Each other one is named in a warning.
pub(super) async fn members(given: &Endpoints) -> Result<Vec<Reached>, ClientError> {
    let reach = |Target { member, address, obstacle }| {
        let member = member?;
        let Some(reason) = obstacle else { return Some(Reached { name: member.name, address }) };
        warn(&format_args!("member {} is left out, because {reason}", member_table::name(&member)));
        None
    };
    Ok(targets(given, true).await?.into_iter().filter_map(reach).collect())
}

/// The given endpoints, or all members in the order of their ids. A given endpoint takes precedence over the address
/// that its member advertises, which may be unreachable from here.
pub(super) async fn targets(given: &Endpoints, asks_all: bool) -> Result<Vec<Target>, ClientError> {
    if !asks_all {
        let addresses = given.endpoints.iter().cloned();
        return Ok(addresses.map(|address| Target { member: None, address, obstacle: None }).collect());
    }
    let MemberListResponse { header, mut members } = list(given, false).await?;
    let cluster = header.unwrap_or_default().cluster_id;
    members.sort_by_key(|member| member.id);

    let at_given = identify(given, given.endpoints.iter(), Duration::MAX).await;
    let given_address = |member: &Member| {
        let found = at_given.iter().find(|(ids, _)| *ids == (cluster, member.id));
        found.map(|(_, address)| address)
    };
    let others = members.iter().filter(|member| given_address(member).is_none());
    let at_advertised = identify(given, others.filter_map(advertised), ADVERTISED_TIMEOUT).await;
    // Another cluster may have taken over the address of a member that is down.
    let is_foreign =
        |address: &String| at_advertised.iter().any(|((found, _), at)| at == address && *found != cluster);
    let locate = |member: &Member| {
        let address = given_address(member).or(advertised(member));
        let obstacle = match address {
            None => Some(format!(
                "it has not joined from {} yet: start it, or read its log",
                member.peer_urls.join(",")
            )),
            Some(address) => {
                is_foreign(address).then(|| format!("a member of another cluster answers at {address}"))
            }
        };
        Target { member: Some(member.clone()), address: address.cloned().unwrap_or_default(), obstacle }
    };
    Ok(members.iter().map(locate).collect())
}

fn advertised(member: &Member) -> Option<&String> {
    let urls = &member.client_urls;
    urls.iter().find(|url| url.starts_with("http")).or(urls.first())
}

/// Asks who is at each address, and lists those that answer within `patience` and the usual timeout.
async fn identify(
    given: &Endpoints,
    addresses: impl Iterator<Item = &String>,
    patience: Duration,
) -> Vec<(Ids, String)> {
    let probes = addresses.map(|address| {
        let member = given.only(address);
        let address = address.clone();
        async move {
            let asked = submit(&member, method::maintenance::STATUS, StatusRequest {});
            let status: StatusResponse = timeout(patience, asked).await.ok()?.ok()?;
            status.header.map(|header| ((header.cluster_id, header.member_id), address))
        }
    });
    probes.collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect()
}
