//! etcd's `Cluster` service. Every member accepts membership changes.
//!
//! A member that is added as a voter is a learner, and is listed as one, until it has caught up.

use std::sync::Arc;

use http::Uri;
use tonic::Status;

use super::backend::Backend;
use super::errors;
use super::member::{Member, caller};
use crate::core::kv::Revision;
use crate::core::raft::NodeId;
use crate::core::requests::joins::MEMBERS_MAX;
use crate::server::node::metadata::Listed;
use crate::server::proto::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest,
    MemberUpdateRequest, ResponseHeader,
};

fn to_proto(Listed { id, note, is_learner }: Listed) -> proto::Member {
    let peer_urls = note.peer_urls;
    let client_urls = note.client_urls;
    proto::Member { id: id.0, name: note.name, peer_urls, client_urls, is_learner }
}

/// URLs with a host and a port and nothing else, each once.
fn urls(mut urls: Vec<String>) -> Result<Vec<String>, Status> {
    let is_valid = |url: &String| {
        url.parse::<Uri>().is_ok_and(|uri| {
            let is_known = matches!(uri.scheme_str(), Some("http" | "https"));
            // `Uri` reports a missing path as "/".
            let has_path = uri.path() != "/" || url.ends_with('/');
            is_known && uri.port_u16().is_some() && !has_path && uri.query().is_none() && !url.contains('@')
        })
    };
    urls.sort();
    urls.dedup();
    if urls.is_empty() || !urls.iter().all(is_valid) { Err(errors::bad_urls()) } else { Ok(urls) }
}

pub(crate) struct ClusterService {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
}

impl ClusterService {
    fn members(&self) -> Vec<proto::Member> {
        self.member.client.members().into_iter().map(to_proto).collect()
    }

    /// etcd leaves the revision out of what it says of members.
    fn cluster_header(&self) -> Option<ResponseHeader> {
        Some(self.member.header(Revision(0)))
    }

    fn list(&self) -> MemberListResponse {
        MemberListResponse { header: self.cluster_header(), members: self.members() }
    }

    pub(crate) async fn member_list(&self, request: MemberListRequest) -> Result<MemberListResponse, Status> {
        if request.linearizable {
            self.member.read().await?;
        }
        Ok(self.list())
    }

    pub(crate) async fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
        if self.member.client.members().len() >= MEMBERS_MAX {
            return Err(Status::resource_exhausted(format!(
                "a cluster can have at most {MEMBERS_MAX} members"
            )));
        }
        let added = self.member.client.add_member(urls(request.peer_urls)?, request.is_learner);
        let id = added.await.map_err(errors::denied)?;
        let members = self.members();
        let member = members.iter().find(|member| member.id == id.0).cloned();
        Ok(MemberAddResponse { header: self.cluster_header(), member, members })
    }

    pub(crate) async fn member_remove(&self, request: MemberRequest) -> Result<MemberListResponse, Status> {
        self.backend.prepare_removal(NodeId(request.id)).await?;
        caller::confirm()?;
        self.member.client.remove_member(NodeId(request.id)).await.map_err(errors::denied)?;
        Ok(self.list())
    }

    pub(crate) async fn member_promote(&self, request: MemberRequest) -> Result<MemberListResponse, Status> {
        let id = NodeId(request.id);
        // The leader refuses too, but etcd's error for that would blame the learner's lag.
        if let Some(quota_bytes) = self.member.client.too_small_members().get(&id) {
            return Err(Status::failed_precondition(format!(
                "member {} cannot hold the store in its quota of {quota_bytes} bytes: restart it with --engine disk, \
                 or with more memory and a larger quota",
                self.member.client.label(id)
            )));
        }
        self.member.client.promote_member(id).await.map_err(errors::denied)?;
        Ok(self.list())
    }

    pub(crate) async fn member_update(
        &self,
        request: MemberUpdateRequest,
    ) -> Result<MemberListResponse, Status> {
        let updated = self.member.client.update_member(NodeId(request.id), urls(request.peer_urls)?);
        updated.await.map_err(errors::denied)?;
        Ok(self.list())
    }
}
