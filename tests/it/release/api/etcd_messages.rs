//! Uses the gRPC messages of `dkv::api` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::Debug;
use std::hash::Hash;

use dkv::api::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Compare, CompareResult, CompareTarget,
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest,
    HashKvResponse, HealthCheckRequest, HealthCheckResponse, KeyValue, Member, MemberAddRequest,
    MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest, MemberUpdateRequest,
    MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, Request,
    RequestOp, Response, ResponseHeader, ResponseOp, ServingStatus, SnapshotRequest, SnapshotResponse,
    SortOrder, SortTarget, StatusRequest, StatusResponse, TargetUnion, TxnRequest, TxnResponse,
};
use prost::DecodeError;
use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType};

use super::has;

// api::messages::AlarmAction
fn alarm_action_match(this: AlarmAction) {
    match this {
        AlarmAction::Get | AlarmAction::Activate | AlarmAction::Deactivate => {}
    }
}
const _: () = assert!(AlarmAction::Get as i32 == 0 && AlarmAction::Activate as i32 == 1 &&
    AlarmAction::Deactivate as i32 == 2);
fn alarm_action_traits(this: i32) -> impl From<AlarmAction> { this }
fn alarm_action_traits_2(
    this: AlarmAction,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn alarm_action_is_valid(value: i32) -> bool { AlarmAction::is_valid(value) }
fn alarm_action_from_i32(value: i32) -> Option<AlarmAction> { AlarmAction::from_i32(value) }

// api::messages::AlarmMember
fn alarm_member_literal(member_id: u64, alarm: i32) -> AlarmMember { AlarmMember { member_id, alarm } }
fn alarm_member_traits(this: AlarmMember)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}
fn alarm_member_alarm(this: &AlarmMember) -> AlarmType { AlarmMember::alarm(this) }
fn alarm_member_set_alarm(this: &mut AlarmMember, value: AlarmType) { AlarmMember::set_alarm(this, value) }

// api::messages::AlarmRequest
fn alarm_request_literal(action: i32, member_id: u64, alarm: i32) -> AlarmRequest {
    AlarmRequest { action, member_id, alarm }
}
fn alarm_request_traits(this: AlarmRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}
fn alarm_request_action(this: &AlarmRequest) -> AlarmAction { AlarmRequest::action(this) }
fn alarm_request_set_action(this: &mut AlarmRequest, value: AlarmAction) {
    AlarmRequest::set_action(this, value)
}
fn alarm_request_alarm(this: &AlarmRequest) -> AlarmType { AlarmRequest::alarm(this) }
fn alarm_request_set_alarm(this: &mut AlarmRequest, value: AlarmType) { AlarmRequest::set_alarm(this, value) }

// api::messages::AlarmResponse
fn alarm_response_literal(header: Option<ResponseHeader>, alarms: Vec<AlarmMember>) -> AlarmResponse {
    AlarmResponse { header, alarms }
}
fn alarm_response_traits(this: AlarmResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::AlarmType
fn alarm_type_match(this: AlarmType) {
    match this {
        AlarmType::None | AlarmType::Nospace | AlarmType::Corrupt => {}
    }
}
const _: () = assert!(AlarmType::None as i32 == 0 && AlarmType::Nospace as i32 == 1 &&
    AlarmType::Corrupt as i32 == 2);
fn alarm_type_traits(this: i32) -> impl From<AlarmType> { this }
fn alarm_type_traits_2(
    this: AlarmType,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn alarm_type_is_valid(value: i32) -> bool { AlarmType::is_valid(value) }
fn alarm_type_from_i32(value: i32) -> Option<AlarmType> { AlarmType::from_i32(value) }

// api::messages::Compare
fn compare_literal(
    result: i32, target: i32, key: Vec<u8>, target_union: Option<TargetUnion>, range_end: Vec<u8>,
) -> Compare {
    Compare { result, target, key, target_union, range_end }
}
fn compare_traits(this: Compare) -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync {
    this
}
fn compare_result(this: &Compare) -> CompareResult { Compare::result(this) }
fn compare_set_result(this: &mut Compare, value: CompareResult) { Compare::set_result(this, value) }
fn compare_target(this: &Compare) -> CompareTarget { Compare::target(this) }
fn compare_set_target(this: &mut Compare, value: CompareTarget) { Compare::set_target(this, value) }

// api::messages::CompareResult
fn compare_result_match(this: CompareResult) {
    match this {
        CompareResult::Equal | CompareResult::Greater | CompareResult::Less | CompareResult::NotEqual => {}
    }
}
const _: () = assert!(CompareResult::Equal as i32 == 0 && CompareResult::Greater as i32 == 1 &&
    CompareResult::Less as i32 == 2 && CompareResult::NotEqual as i32 == 3);
fn compare_result_traits(this: i32) -> impl From<CompareResult> { this }
fn compare_result_traits_2(
    this: CompareResult,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn compare_result_is_valid(value: i32) -> bool { CompareResult::is_valid(value) }
fn compare_result_from_i32(value: i32) -> Option<CompareResult> { CompareResult::from_i32(value) }

// api::messages::CompareTarget
fn compare_target_match(this: CompareTarget) {
    match this {
        CompareTarget::Version | CompareTarget::Create | CompareTarget::Mod | CompareTarget::Value
            | CompareTarget::Lease => {}
    }
}
const _: () = assert!(CompareTarget::Version as i32 == 0 && CompareTarget::Create as i32 == 1 &&
    CompareTarget::Mod as i32 == 2 && CompareTarget::Value as i32 == 3 && CompareTarget::Lease as i32 == 4);
fn compare_target_traits(this: i32) -> impl From<CompareTarget> { this }
fn compare_target_traits_2(
    this: CompareTarget,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn compare_target_is_valid(value: i32) -> bool { CompareTarget::is_valid(value) }
fn compare_target_from_i32(value: i32) -> Option<CompareTarget> { CompareTarget::from_i32(value) }

// api::messages::DefragmentRequest
fn defragment_request_literal() -> DefragmentRequest { DefragmentRequest {} }
fn defragment_request_traits(this: DefragmentRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::DefragmentResponse
fn defragment_response_literal(header: Option<ResponseHeader>) -> DefragmentResponse {
    DefragmentResponse { header }
}
fn defragment_response_traits(this: DefragmentResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::DeleteRangeRequest
fn delete_range_request_literal(key: Vec<u8>, range_end: Vec<u8>, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key, range_end, prev_kv }
}
fn delete_range_request_traits(this: DeleteRangeRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::DeleteRangeResponse
fn delete_range_response_literal(header: Option<ResponseHeader>, deleted: i64, prev_kvs: Vec<KeyValue>)
    -> DeleteRangeResponse
{
    DeleteRangeResponse { header, deleted, prev_kvs }
}
fn delete_range_response_traits(this: DeleteRangeResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::HashKvRequest
fn hash_kv_request_literal(revision: i64) -> HashKvRequest { HashKvRequest { revision } }
fn hash_kv_request_traits(this: HashKvRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::HashKvResponse
fn hash_kv_response_literal(
    header: Option<ResponseHeader>, hash: u32, compact_revision: i64, hash_revision: i64,
) -> HashKvResponse {
    HashKvResponse { header, hash, compact_revision, hash_revision }
}
fn hash_kv_response_traits(this: HashKvResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::HealthCheckRequest
fn health_check_request_literal(service: String) -> HealthCheckRequest { HealthCheckRequest { service } }
fn health_check_request_traits(this: HealthCheckRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::HealthCheckResponse
fn health_check_response_literal(status: i32) -> HealthCheckResponse { HealthCheckResponse { status } }
fn health_check_response_traits(this: HealthCheckResponse)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}
fn health_check_response_status(this: &HealthCheckResponse) -> ServingStatus {
    HealthCheckResponse::status(this)
}
fn health_check_response_set_status(this: &mut HealthCheckResponse, value: ServingStatus) {
    HealthCheckResponse::set_status(this, value)
}

// api::messages::KeyValue
fn key_value_literal(
    key: Vec<u8>, create_revision: i64, mod_revision: i64, version: i64, value: Vec<u8>, lease: i64,
) -> KeyValue {
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}
fn key_value_traits(this: KeyValue)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::Member
fn member_literal(id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String>, is_learner: bool)
    -> Member
{
    Member { id, name, peer_urls, client_urls, is_learner }
}
fn member_traits(this: Member) -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync {
    this
}

// api::messages::MemberAddRequest
fn member_add_request_literal(peer_urls: Vec<String>, is_learner: bool) -> MemberAddRequest {
    MemberAddRequest { peer_urls, is_learner }
}
fn member_add_request_traits(this: MemberAddRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MemberAddResponse
fn member_add_response_literal(header: Option<ResponseHeader>, member: Option<Member>, members: Vec<Member>)
    -> MemberAddResponse
{
    MemberAddResponse { header, member, members }
}
fn member_add_response_traits(this: MemberAddResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MemberListRequest
fn member_list_request_literal(linearizable: bool) -> MemberListRequest { MemberListRequest { linearizable } }
fn member_list_request_traits(this: MemberListRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MemberListResponse
fn member_list_response_literal(header: Option<ResponseHeader>, members: Vec<Member>) -> MemberListResponse {
    MemberListResponse { header, members }
}
fn member_list_response_traits(this: MemberListResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MemberRequest
fn member_request_literal(id: u64) -> MemberRequest { MemberRequest { id } }
fn member_request_traits(this: MemberRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MemberUpdateRequest
fn member_update_request_literal(id: u64, peer_urls: Vec<String>) -> MemberUpdateRequest {
    MemberUpdateRequest { id, peer_urls }
}
fn member_update_request_traits(this: MemberUpdateRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MoveLeaderRequest
fn move_leader_request_literal(target_id: u64) -> MoveLeaderRequest { MoveLeaderRequest { target_id } }
fn move_leader_request_traits(this: MoveLeaderRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::MoveLeaderResponse
fn move_leader_response_literal(header: Option<ResponseHeader>) -> MoveLeaderResponse {
    MoveLeaderResponse { header }
}
fn move_leader_response_traits(this: MoveLeaderResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::PutRequest
fn put_request_literal(
    key: Vec<u8>, value: Vec<u8>, lease: i64, prev_kv: bool, ignore_value: bool, ignore_lease: bool,
) -> PutRequest {
    PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
}
fn put_request_traits(this: PutRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::PutResponse
fn put_response_literal(header: Option<ResponseHeader>, prev_kv: Option<KeyValue>) -> PutResponse {
    PutResponse { header, prev_kv }
}
fn put_response_traits(this: PutResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::RangeRequest
fn range_request_literal(
    key: Vec<u8>, range_end: Vec<u8>, limit: i64, revision: i64, sort_order: i32, sort_target: i32,
    serializable: bool, keys_only: bool, count_only: bool, min_mod_revision: i64, max_mod_revision: i64,
    min_create_revision: i64, max_create_revision: i64,
) -> RangeRequest {
    RangeRequest { key, range_end, limit, revision, sort_order, sort_target, serializable, keys_only,
        count_only, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision }
}
fn range_request_traits(this: RangeRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}
fn range_request_sort_order(this: &RangeRequest) -> SortOrder { RangeRequest::sort_order(this) }
fn range_request_set_sort_order(this: &mut RangeRequest, value: SortOrder) {
    RangeRequest::set_sort_order(this, value)
}
fn range_request_sort_target(this: &RangeRequest) -> SortTarget { RangeRequest::sort_target(this) }
fn range_request_set_sort_target(this: &mut RangeRequest, value: SortTarget) {
    RangeRequest::set_sort_target(this, value)
}

// api::messages::RangeResponse
fn range_response_literal(header: Option<ResponseHeader>, kvs: Vec<KeyValue>, more: bool, count: i64)
    -> RangeResponse
{
    RangeResponse { header, kvs, more, count }
}
fn range_response_traits(this: RangeResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::Request
fn request_match(this: Request) {
    match this {
        Request::Range(a) => has::<RangeRequest>(a),
        Request::Put(a) => has::<PutRequest>(a),
        Request::DeleteRange(a) => has::<DeleteRangeRequest>(a),
        Request::Txn(a) => has::<TxnRequest>(a),
    }
}
fn request_traits(this: Request) -> impl Clone + PartialEq + Debug + Send + Sync { this }
fn request_encode(this: &Request, buf: &mut impl BufMut) { Request::encode(this, buf) }
fn request_merge(
    field: &mut Option<Request>, tag: u32, wire_type: WireType, buf: &mut impl Buf, ctx: DecodeContext,
) -> Result<(), DecodeError> {
    Request::merge(field, tag, wire_type, buf, ctx)
}
fn request_encoded_len(this: &Request) -> usize { Request::encoded_len(this) }

// api::messages::RequestOp
fn request_op_literal(request: Option<Request>) -> RequestOp { RequestOp { request } }
fn request_op_traits(this: RequestOp)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::Response
fn response_match(this: Response) {
    match this {
        Response::Range(a) => has::<RangeResponse>(a),
        Response::Put(a) => has::<PutResponse>(a),
        Response::DeleteRange(a) => has::<DeleteRangeResponse>(a),
        Response::Txn(a) => has::<TxnResponse>(a),
    }
}
fn response_traits(this: Response) -> impl Clone + PartialEq + Debug + Send + Sync { this }
fn response_encode(this: &Response, buf: &mut impl BufMut) { Response::encode(this, buf) }
fn response_merge(
    field: &mut Option<Response>, tag: u32, wire_type: WireType, buf: &mut impl Buf, ctx: DecodeContext,
) -> Result<(), DecodeError> {
    Response::merge(field, tag, wire_type, buf, ctx)
}
fn response_encoded_len(this: &Response) -> usize { Response::encoded_len(this) }

// api::messages::ResponseHeader
fn response_header_literal(cluster_id: u64, member_id: u64, revision: i64, raft_term: u64) -> ResponseHeader {
    ResponseHeader { cluster_id, member_id, revision, raft_term }
}
fn response_header_traits(this: ResponseHeader)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::ResponseOp
fn response_op_literal(response: Option<Response>) -> ResponseOp { ResponseOp { response } }
fn response_op_traits(this: ResponseOp)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::ServingStatus
fn serving_status_match(this: ServingStatus) {
    match this {
        ServingStatus::Unknown | ServingStatus::Serving | ServingStatus::NotServing => {}
    }
}
const _: () = assert!(ServingStatus::Unknown as i32 == 0 && ServingStatus::Serving as i32 == 1 &&
    ServingStatus::NotServing as i32 == 2);
fn serving_status_traits(this: i32) -> impl From<ServingStatus> { this }
fn serving_status_traits_2(
    this: ServingStatus,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn serving_status_is_valid(value: i32) -> bool { ServingStatus::is_valid(value) }
fn serving_status_from_i32(value: i32) -> Option<ServingStatus> { ServingStatus::from_i32(value) }

// api::messages::SnapshotRequest
fn snapshot_request_literal() -> SnapshotRequest { SnapshotRequest {} }
fn snapshot_request_traits(this: SnapshotRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::SnapshotResponse
fn snapshot_response_literal(
    header: Option<ResponseHeader>, remaining_bytes: u64, blob: Vec<u8>, version: String,
) -> SnapshotResponse {
    SnapshotResponse { header, remaining_bytes, blob, version }
}
fn snapshot_response_traits(this: SnapshotResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::SortOrder
fn sort_order_match(this: SortOrder) {
    match this {
        SortOrder::None | SortOrder::Ascend | SortOrder::Descend => {}
    }
}
const _: () = assert!(SortOrder::None as i32 == 0 && SortOrder::Ascend as i32 == 1 &&
    SortOrder::Descend as i32 == 2);
fn sort_order_traits(this: i32) -> impl From<SortOrder> { this }
fn sort_order_traits_2(
    this: SortOrder,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn sort_order_is_valid(value: i32) -> bool { SortOrder::is_valid(value) }
fn sort_order_from_i32(value: i32) -> Option<SortOrder> { SortOrder::from_i32(value) }

// api::messages::SortTarget
fn sort_target_match(this: SortTarget) {
    match this {
        SortTarget::Key | SortTarget::Version | SortTarget::Create | SortTarget::Mod | SortTarget::Value => {}
    }
}
const _: () = assert!(SortTarget::Key as i32 == 0 && SortTarget::Version as i32 == 1 &&
    SortTarget::Create as i32 == 2 && SortTarget::Mod as i32 == 3 && SortTarget::Value as i32 == 4);
fn sort_target_traits(this: i32) -> impl From<SortTarget> { this }
fn sort_target_traits_2(
    this: SortTarget,
) -> impl Copy + Debug + Hash + Ord + Default + TryFrom<i32, Error = prost::UnknownEnumValue> + Send + Sync {
    this
}
const fn sort_target_is_valid(value: i32) -> bool { SortTarget::is_valid(value) }
fn sort_target_from_i32(value: i32) -> Option<SortTarget> { SortTarget::from_i32(value) }

// api::messages::StatusRequest
fn status_request_literal() -> StatusRequest { StatusRequest {} }
fn status_request_traits(this: StatusRequest)
    -> impl Copy + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::StatusResponse
fn status_response_literal(
    header: Option<ResponseHeader>, version: String, db_size: i64, leader: u64, raft_index: u64,
    raft_term: u64, raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool,
    db_size_quota: i64,
) -> StatusResponse {
    StatusResponse { header, version, db_size, leader, raft_index, raft_term, raft_applied_index, errors,
        db_size_in_use, is_learner, db_size_quota }
}
fn status_response_traits(this: StatusResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::TargetUnion
fn target_union_match(this: TargetUnion) {
    match this {
        TargetUnion::Version(a) => has::<i64>(a),
        TargetUnion::CreateRevision(a) => has::<i64>(a),
        TargetUnion::ModRevision(a) => has::<i64>(a),
        TargetUnion::Value(a) => has::<Vec<u8>>(a),
        TargetUnion::Lease(a) => has::<i64>(a),
    }
}
fn target_union_traits(this: TargetUnion) -> impl Clone + PartialEq + Debug + Send + Sync { this }
fn target_union_encode(this: &TargetUnion, buf: &mut impl BufMut) { TargetUnion::encode(this, buf) }
fn target_union_merge(
    field: &mut Option<TargetUnion>, tag: u32, wire_type: WireType, buf: &mut impl Buf, ctx: DecodeContext,
) -> Result<(), DecodeError> {
    TargetUnion::merge(field, tag, wire_type, buf, ctx)
}
fn target_union_encoded_len(this: &TargetUnion) -> usize { TargetUnion::encoded_len(this) }

// api::messages::TxnRequest
fn txn_request_literal(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>)
    -> TxnRequest
{
    TxnRequest { compare, success, failure }
}
fn txn_request_traits(this: TxnRequest)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}

// api::messages::TxnResponse
fn txn_response_literal(header: Option<ResponseHeader>, succeeded: bool, responses: Vec<ResponseOp>)
    -> TxnResponse
{
    TxnResponse { header, succeeded, responses }
}
fn txn_response_traits(this: TxnResponse)
    -> impl Clone + PartialEq + prost::Message + Default + Debug + Send + Sync
{
    this
}
