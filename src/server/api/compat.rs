//! Released items that dkv itself no longer uses.

use std::sync::Arc;
use std::time::Duration;

use super::listen::Api;
use super::options::Options;
use crate::server::node::client::Client;
pub use crate::server::proto::sentences::read_refusal;
use crate::server::tls::Credentials;

/// The metadata that names the revision which a read has to see, in decimal digits.
pub const LEAST_REVISION: &str = crate::server::proto::metadata::MIN_REVISION;

impl Api {
    /// The API of the server that `client` leads to, in the cluster with this id.
    #[must_use]
    pub fn new(client: Client, cluster: u64) -> Api {
        Api::with_options(client, cluster, Options::default())
    }

    /// Sets the credentials for querying other members whose client ports use TLS.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<Arc<Credentials>>) -> Api {
        self.with(|options| options.credentials = credentials)
    }

    /// Turns the JSON gateway on or off.
    #[must_use]
    pub fn with_gateway(self, is_enabled: bool) -> Api {
        self.with(|options| options.is_gateway_disabled = !is_enabled)
    }

    /// Sets the origins whose web pages may use the API.
    #[must_use]
    pub fn with_cors(self, origins: Vec<String>) -> Api {
        self.with(|options| options.cors = origins)
    }

    /// Sets the host names that HTTP requests without TLS may use.
    #[must_use]
    pub fn with_host_whitelist(self, hosts: Vec<String>) -> Api {
        self.with(|options| options.host_whitelist = hosts)
    }

    /// Sets how often an idle watcher with `progress_notify` is told the revision.
    #[must_use]
    pub fn with_progress_interval(self, interval: Duration) -> Api {
        self.with(|options| options.progress_interval = Some(interval))
    }

    fn with(mut self, change: impl FnOnce(&mut Options)) -> Api {
        change(&mut self.options);
        Api::with_options(self.router.member.client.clone(), self.router.member.cluster, self.options)
    }
}

/// The protobuf messages of release 0.1.0.
pub mod messages {
    pub use crate::server::proto::{
        AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Compare, CompareResult,
        CompareTarget, DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
        HashKvRequest, HashKvResponse, HealthCheckRequest, HealthCheckResponse, KeyValue, Member,
        MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest,
        MemberUpdateRequest, MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, Request, RequestOp, Response, ResponseHeader, ResponseOp, ServingStatus,
        SnapshotRequest, SnapshotResponse, SortOrder, SortTarget, StatusRequest, StatusResponse, TargetUnion,
        TxnRequest, TxnResponse,
    };
}

/// The protobuf messages that release 0.1.1 added.
pub mod proto {
    pub use crate::server::proto::{
        AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
        AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest,
        AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse,
        AuthRoleListRequest, AuthRoleListResponse, AuthRoleRevokePermissionRequest,
        AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest,
        AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
        AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
        AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
        AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
        CampaignRequest, CampaignResponse, CompactionRequest, CompactionResponse, Event, LeaderKey,
        LeaderRequest, LeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
        LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
        LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, LockRequest,
        LockResponse, Permission, ProclaimRequest, ProclaimResponse, RangeStreamResponse, ResignRequest,
        ResignResponse, Role, UnlockRequest, UnlockResponse, User, UserAddOptions, WatchCancelRequest,
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, event, permission,
        watch_create_request, watch_request,
    };
}
