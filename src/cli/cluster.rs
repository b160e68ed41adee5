//! Finds an address for each member, for the commands that ask all of them.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::warn;
use crate::client::{ClientError, Endpoints, submit};
use crate::proto::{Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse, method};

/// How long an advertised address gets to say who is there. The command itself reports a member that stays silent.
const ADVERTISED_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that has started, and how to reach it.
pub(super) struct Reached {
    pub(super) name: String,
    pub(super) address: String,
}

/// The id of a cluster, and that of one of its members.
type Ids = (u64, u64);

/// The members in the order of their ids. A given endpoint takes precedence over the address that its member advertises,
/// which may be unreachable from here. A member without an address of its own is named in a warning.
pub(super) async fn members(given: &Endpoints) -> Result<Vec<Reached>, ClientError> {
    let request = MemberListRequest { linearizable: false };
    let MemberListResponse { header, mut members } =
        submit(given, method::cluster::MEMBER_LIST, request).await?;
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
    let reach = |member: &Member| {
        let reason = match given_address(member).or(advertised(member)) {
            None => "it has not announced a client URL yet".to_owned(),
            Some(address) if is_foreign(address) => {
                format!("a member of another cluster answers at {address}")
            }
            Some(address) => return Some(Reached { name: member.name.clone(), address: address.clone() }),
        };
        warn(&format_args!("member {:x} is left out, because {reason}", member.id));
        None
    };
    Ok(members.iter().filter_map(reach).collect())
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
