//! Released paths of items that have moved.

/// The protobuf messages of release 0.1.0.
pub mod messages {
    pub use crate::proto::{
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
    pub(crate) use crate::proto::DESCRIPTORS;
    pub use crate::proto::{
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
