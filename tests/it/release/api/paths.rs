//! Names every public path of release 0.1.0, including each re-export. Frozen: see `mod.rs`.

mod api {
    use dkv::api::{Api, LEAST_REVISION, Port, read_refusal, serve};
}
mod api_messages {
    use dkv::api::messages::{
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
mod api_page {
    use dkv::api::page::{PAGE, Reporter, file, files};
}
mod api_page_events {
    use dkv::api::page::events::{Place, Source, Viewers};
}
mod cli {
    use dkv::cli::{run, serve_by};
}
mod cluster {
    use dkv::cluster::{
        Cluster, Given, Member, Options, Outcome, Packet, Policies, ReplicaOf, Shipped, Worker, known_as,
        known_to,
    };
}
mod cluster_disk {
    use dkv::cluster::disk::{Disk, DiskRules, FaithfulDisk};
}
mod cluster_exams {
    use dkv::cluster::exams::{integer_key, integer_snapshot, string_snapshot};
}
mod cluster_invariants {
    use dkv::cluster::invariants::{
        Before, Ledger, applies_only_durable, exactly_once, healed_replicas_converge, leaves_only_durable,
    };
}
mod cluster_links {
    use dkv::cluster::links::{FaithfulLinks, Link, LinkRules, Links};
}
mod cluster_random {
    use dkv::cluster::random::Random;
}
mod cluster_scenario {
    use dkv::cluster::scenario::{
        Asking, Command, ELAPSED_MS_MAX, Expectation, Fact, Failure, Fate, LINES_MAX, LINE_BYTES_MAX, Line,
        MEMBERS_MAX, Messages, NODES_MAX, OUTPUT_BYTES_MAX, OutcomeFacts, PROPOSALS_MAX, ParseError, Report,
        Request, RoleName, SOURCE_BYTES_MAX, Scenario, Session, Setup, cluster_line,
    };
}
mod cluster_trace {
    use dkv::cluster::trace::{Event, Trace};
}
mod cluster_workload {
    use dkv::cluster::workload::{Generator, OPS_MAX, Scenario, Workload, WorkloadError};
}
mod codec {
    use dkv::codec::{Crc32c, DecodeError, Reader, Wire, Writer, crc32c, from_bytes, to_bytes};
}
mod codec_kv {
    use dkv::codec::kv::{ApplyError, apply, note, read_snapshot, write_snapshot};
}
mod codec_packet {
    use dkv::codec::packet::{open_snapshot_file, snapshot_file};
}
mod codec_raft {
    use dkv::codec::raft::{COUNTER_MAX, RECORD_VERSION};
}
mod codec_replica {
    use dkv::codec::replica::write_durable;
}
mod handoff {
    use dkv::handoff::{
        Closed, Pending, Publisher, Receiver, Refused, Responder, Rounds, Rules, Sender, Shared, Strict, View,
        Watch, answer, answer_under, block_on, commit_in_groups, queue, queue_under, watch, watch_under,
    };
}
mod kv {
    use dkv::kv::{
        Answer, BTreeEngine, Batch, Blob, Change, ClientId, Command, Compare, Delete, DeleteOutcome, Engine,
        EngineError, Key, KeyRange, KeyValue, LeaseId, MemberNote, Members, Op, Outcome, Part, Position, Put,
        PutOutcome, Range, RangeOutcome, Record, Refusal, Relation, Response, Revision, Rules,
        SESSION_TTL_ENTRIES, Session, SessionChange, SessionTag, Sessions, Shipped, SimpleOp, SimpleOutcome,
        Snapshot, Store, TXN_OPS_MAX, Target, Tree, Txn, TxnOp, TxnOpOutcome, TxnOutcome, Verdict, View,
    };
}
mod node {
    use dkv::node::{OTHER_CLUSTER, Pace, SharedEngine};
}
mod node_backup {
    use dkv::node::backup::{Backup, hash, read, write};
}
mod node_client {
    use dkv::node::client::{Client, Proposed, Standing};
}
mod node_committed {
    use dkv::node::committed::{Found, is_reached};
}
mod node_damage {
    use dkv::node::damage::{Damage, Kind, REPLACE};
}
mod node_digest {
    use dkv::node::digest::{Digests, StoreHash};
}
mod node_disk {
    use dkv::node::disk::{Directory, Disk, DiskFile, create_for_owner, is_full};
}
mod node_disk_simulated {
    use dkv::node::disk::simulated::{Fault, SimulatedDisk, SimulatedFile};
}
mod node_founding {
    use dkv::node::founding::{
        BEFORE, Founding, Remains, draw, finish, found, is_unused, remains, replace, stranger,
    };
}
mod node_links {
    use dkv::node::links::Links;
}
mod node_member {
    use dkv::node::member::{GONE, Identity, Record, Start};
}
mod node_membership {
    use dkv::node::membership::Denial;
}
mod node_metrics {
    use dkv::node::metrics::{Counter, Metrics, Times, Traffic};
}
mod node_notes {
    use dkv::node::notes::{Listed, Note, Roster};
}
mod node_questions {
    use dkv::node::questions::{Introduction, join};
}
mod node_quota {
    use dkv::node::quota::{Filling, default_bytes};
}
mod node_recorder {
    use dkv::node::recorder::Settings;
}
mod node_roll {
    use dkv::node::roll::{Held, told};
}
mod node_server {
    use dkv::node::server::{Server, Settings};
}
mod node_snapshots {
    use dkv::node::snapshots::{More, Put, Snapshots};
}
mod node_status {
    use dkv::node::status::{Follower, Status};
}
mod node_tcp {
    use dkv::node::tcp::Tcp;
}
mod node_transport {
    use dkv::node::transport::{Faults, Faulty, Hub, Newcomer, Transport, Weather};
}
mod node_wal {
    use dkv::node::wal::{
        AppendError, Batch, OpenError, SEGMENT_BYTES, Summary, Wal, cut_torn, inspect, prepare_spare,
    };
}
mod raft {
    use dkv::raft::{
        Accepted, Bytes, Command, Committed, Configuration, Durable, Entry, EntryId, Envelope, HardState,
        Index, Input, Invariant, Leadership, Limits, MemberChange, Message, MessageKind, Node, NodeId,
        Payload, Purge, Raft, Ready, Refusal, RequestId, Role, Rules, SnapshotMeta, Term, Timer, TimerSet,
        Violation, Vitals, Write,
    };
}
mod raft_durable {
    use dkv::raft::durable::{Durable, Purge, Write};
}
mod raft_invariants {
    use dkv::raft::invariants::{
        Call, Invariant, Verdict, Violation, Vitals, check_step, election_safety, ensure, leader_stability,
        log_matching, log_matching_at, state_machine_safety, term_monotonic, vote_stability,
    };
}
mod raft_log {
    use dkv::raft::log::Log;
}
mod raft_message {
    use dkv::raft::message::{Envelope, Message, MessageKind};
}
mod raft_node {
    use dkv::raft::node::{Leader, Node, Role};
}
mod raft_progress {
    use dkv::raft::progress::{Flow, Progress};
}
mod raft_quorum {
    use dkv::raft::quorum::{is_quorum, quorum_index};
}
mod raft_ready {
    use dkv::raft::ready::{
        Accepted, Committed, Input, Leadership, Limits, MemberChange, ReadOutcome, Ready, Refusal, Stage,
        Timer, TimerSet, changed_configuration,
    };
}
mod raft_rules {
    use dkv::raft::rules::{Raft, Route, Rules};
}
mod raft_types {
    use dkv::raft::types::{
        Bytes, Command, Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, RequestId,
        SnapshotMeta, Term,
    };
}
mod recording {
    use dkv::recording::{Effects, Input};
}
mod recording_format {
    use dkv::recording::format::{
        End, FRAME_BYTES, MAGIC, Recording, Source, Start, Step, Unreadable, put_end, put_steps, write_start,
    };
}
mod recording_order {
    use dkv::recording::order::{Broken, Happening, Life, Plan, Reels};
}
mod recording_output {
    use dkv::recording::output::{Output, Part};
}
mod recording_replay {
    use dkv::recording::replay::{Difference, Replay, Story, Unequal, describe};
}
mod recording_together {
    use dkv::recording::together::Together;
}
mod replica {
    use dkv::replica::{
        Answer, Effects, Failure, Forward, Input, Objection, Packet, Replica, Reply, Request, Rules,
        SnapshotPolicy, StateMachine,
    };
}
mod sim {
    use dkv::sim::{BriefSessions, CALM_MS_MAX, CALM_STEPS_MAX, Report, Run, SESSION_TTL_ENTRIES};
}
mod sim_action {
    use dkv::sim::action::{Action, ClientNumber};
}
mod sim_coverage {
    use dkv::sim::coverage::{Coverage, Fault, ROLES, Shape, role_place};
}
mod sim_history {
    use dkv::sim::history::{Call, Doing, Found, Operation, Return, Step};
}
mod sim_linearizable {
    use dkv::sim::linearizable::{Start, Verdict, Violation, check, check_revisions, check_values};
}
mod sim_linearizable_wgl {
    use dkv::sim::linearizable::wgl::{Model, Outcome, Search, Stuck, TAIL, Timed, search};
}
mod sim_plan {
    use dkv::sim::plan::{ELECTION_TIMEOUT_MS, MEMBERS_MAX, Plan};
}
mod sim_replay {
    use dkv::sim::replay::{LIVENESS, replay, reproduce};
}
mod sim_script {
    use dkv::sim::script::script;
}
mod sim_shrink {
    use dkv::sim::shrink::{Shrunk, Step, shrink};
}
mod sim_world {
    use dkv::sim::world::{Failure, StoreOf, Work, World};
}
mod tls {
    use dkv::tls::{
        Connection, Credentials, EXPIRED, Files, Stream, explain, is_for_servers, is_same_authority,
        is_spoken,
    };
}
