//! Finds an address for each member, for the commands that ask all of them.

use tokio::task::JoinSet;

use super::warn;
use crate::client::{ClientError, Endpoints, submit};
use crate::proto::{Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse, method};

/// A member that has started, and how to reach it.
pub(super) struct Reached {
    pub(super) name: String,
    pub(super) address: String,
}

/// The members in the order of their ids. A given endpoint takes precedence over the address that its member advertises,
/// which may be unreachable from here. A member without an address is named in a warning.
pub(super) async fn members(given: &Endpoints) -> Result<Vec<Reached>, ClientError> {
    let request = MemberListRequest { linearizable: false };
    let MemberListResponse { header, mut members } =
        submit(given, method::cluster::MEMBER_LIST, request).await?;
    let probes = given.endpoints.iter().map(|address| {
        let member = given.only(address);
        let address = address.clone();
        async move {
            let status: StatusResponse =
                submit(&member, method::maintenance::STATUS, StatusRequest {}).await.ok()?;
            status.header.map(|header| ((header.cluster_id, header.member_id), address))
        }
    });
    let known = Vec::from_iter(probes.collect::<JoinSet<_>>().join_all().await.into_iter().flatten());
    let cluster = header.unwrap_or_default().cluster_id;
    members.sort_by_key(|member| member.id);
    let reach = |Member { id, name, client_urls, .. }| {
        let given = known.iter().find(|(ids, _)| *ids == (cluster, id)).map(|(_, address)| address);
        let advertised =
            client_urls.iter().find(|url: &&String| url.starts_with("http")).or(client_urls.first());
        let Some(address) = given.or(advertised) else {
            warn(&format_args!("member {id:x} is left out, because it has not announced a client URL yet"));
            return None;
        };
        Some(Reached { name, address: address.clone() })
    };
    Ok(members.into_iter().filter_map(reach).collect())
}
