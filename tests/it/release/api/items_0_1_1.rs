//! Uses the supported items that release 0.1.1 added. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dkv::cluster::{Member, MemberError, Policies};
use dkv::cluster::exams::{ExamError, try_integer_snapshot, try_string_snapshot};
use dkv::cluster::workload::{Scenario, UnknownScenario};
use dkv::codec::{DecodeError, Wire};
use dkv::codec::kv::ApplyError;
use dkv::kv::{BTreeEngine, EngineError, Rules, Store};
use dkv::machine::{InvalidRegion, Region};
use dkv::node::{EngineKind, Timeouts};
use dkv::node::disk::{Disk, DiskFile, Tracker};
use dkv::node::member::Identity;
use dkv::node::membership::MembershipError;
use dkv::node::notes::Metadata;
use dkv::node::server::{Extras, Keep, Server, ServerError, Settings};
use dkv::node::transport::{Context, Transport};
use dkv::node::transport::links::Links;
use dkv::raft::{EntryId, Limits, NodeId};
use dkv::replica::{Effects, SnapshotPolicy, StateMachine};
use dkv::tls::{Credentials, CredentialsError, Files, HandshakeError};
use tokio_rustls::rustls;
use tracing::Level;

use super::has;

// cluster::Member
fn member_try_restart<M: StateMachine, P: Policies>(this: &mut Member<M, P>, id: NodeId, limits: Limits,
    snapshots: SnapshotPolicy)
    -> Result<Effects<M::Command, M::Response>, MemberError<M::Fault>>
{
    Member::<M, P>::try_restart(this, id, limits, snapshots)
}

// cluster::MemberError
fn member_error_match<F>(this: MemberError<F>) {
    match this {
        MemberError::Machine(a) => has::<F>(a),
        MemberError::SnapshotMissing(a) => has::<EntryId>(a),
        MemberError::SnapshotMalformed(a) => has::<DecodeError>(a),
        MemberError::WrongSnapshot { expected, found } => has::<(EntryId, EntryId)>((expected, found)),
        _ => {}
    }
}
fn member_error_traits<F>(this: MemberError<F>) -> impl Send where F: Send { this }
fn member_error_traits_2<F>(this: MemberError<F>) -> impl Sync where F: Sync { this }
fn member_error_traits_3<F: Clone>(this: MemberError<F>) -> impl Clone { this }
fn member_error_traits_4<F: Debug>(this: MemberError<F>) -> impl Debug { this }
fn member_error_traits_5<F: PartialEq>(this: MemberError<F>) -> impl PartialEq { this }
fn member_error_traits_6<F: Eq>(this: MemberError<F>) -> impl Eq { this }
fn member_error_traits_7<F: Display>(this: MemberError<F>) -> impl Display { this }
fn member_error_traits_8<F: Debug + Display>(this: MemberError<F>) -> impl std::error::Error { this }

// cluster::exams::ExamError
fn exam_error_match(this: ExamError) {
    match this {
        ExamError::MemberDown => {}
        ExamError::LogCompacted => {}
        ExamError::IdTooLarge(a) => has::<NodeId>(a),
        ExamError::NotAnOperation(a) => has::<EntryId>(a),
        ExamError::NotAnInteger => {}
        ExamError::CountTooLarge(a) => has::<usize>(a),
        ExamError::Engine(a) => has::<EngineError>(a),
        _ => {}
    }
}
fn exam_error_traits(this: ExamError)
    -> impl Clone + Debug + Display + Eq + Send + Sync + std::error::Error
{
    this
}

// cluster::exams::try_integer_snapshot
fn call_try_integer_snapshot<P: Policies, K: Rules>(id: NodeId, member: &Member<Store<BTreeEngine, K>, P>)
    -> Result<Vec<u8>, ExamError>
{
    try_integer_snapshot::<P, K>(id, member)
}

// cluster::exams::try_string_snapshot
fn call_try_string_snapshot<P: Policies, K: Rules>(member: &Member<Store<BTreeEngine, K>, P>)
    -> Result<Vec<u8>, ExamError>
{
    try_string_snapshot::<P, K>(member)
}

// cluster::workload::Scenario
fn scenario_from_name(name: &str) -> Result<Scenario, UnknownScenario> { Scenario::from_name(name) }

// cluster::workload::UnknownScenario
fn unknown_scenario_fields(this: UnknownScenario) {
    has::<String>(this.name);
}
fn unknown_scenario_traits(this: UnknownScenario)
    -> impl Clone + Debug + Display + Eq + Send + Sync + std::error::Error
{
    this
}

// kv::EngineError
fn engine_error_traits(this: std::io::Error) -> impl From<EngineError> { this }

// machine::InvalidRegion
fn invalid_region_traits(this: InvalidRegion) -> impl Copy + Eq + Send + Sync + std::error::Error { this }

// machine::Region
fn region_traits(this: Region) -> impl Clone + Debug + Display + FromStr + Hash + Ord + Send + Sync + Wire {
    this
}
fn region_from_str(text: &str) -> Result<Region, InvalidRegion> { Region::from_str(text) }
fn region_as_str(this: &Region) -> &str { Region::as_str(this) }

// node::EngineKind
fn engine_kind_match(this: EngineKind) {
    match this {
        EngineKind::Memory => {}
        EngineKind::Redb => {}
        EngineKind::Fjall => {}
        _ => {}
    }
}
fn engine_kind_traits(this: EngineKind) -> impl Copy + Debug + Default + Display + Eq + Send + Sync { this }

// node::Timeouts
fn timeouts_traits(this: Timeouts) -> impl Eq + Hash { this }
fn timeouts_failover_delay(this: Timeouts, read_lease: Duration) -> Duration {
    Timeouts::failover_delay(this, read_lease)
}

// node::disk::Disk
fn disk_tracker<This: Disk>(this: &This) -> Option<Arc<Tracker>> { <This as Disk>::tracker(this) }
fn disk_path<This: Disk>(this: &This) -> Option<PathBuf> { <This as Disk>::path(this) }
fn disk_open_direct<This: Disk>(this: &This, name: &str) -> std::io::Result<This::File> {
    <This as Disk>::open_direct(this, name)
}

// node::disk::DiskFile
fn disk_file_set_length<This: DiskFile>(this: &mut This, length: u64) -> std::io::Result<()> {
    <This as DiskFile>::set_length(this, length)
}
fn disk_file_allocated_bytes<This: DiskFile>(this: &This) -> std::io::Result<u64> {
    <This as DiskFile>::allocated_bytes(this)
}

// node::disk::Tracker
fn tracker_traits(this: Tracker) -> impl Debug + Send + Sync { this }

// node::member::Identity
fn identity_traits(this: Identity) -> impl Hash { this }

// node::membership::MembershipError
fn membership_error_traits(this: MembershipError) -> impl Hash { this }

// node::notes::Metadata
fn metadata_traits(this: Metadata) -> impl Hash { this }

// node::server::Extras
fn extras_traits(this: Extras) -> impl Clone + Debug + Default + Send + Sync { this }
fn extras_max_level(this: Extras, level: u8) -> Extras { Extras::max_level(this, level) }
fn extras_compact_by_size(this: Extras, is_on: bool) -> Extras { Extras::compact_by_size(this, is_on) }
fn extras_keep(this: Extras, keep: Option<Keep>) -> Extras { Extras::keep(this, keep) }
fn extras_engine(this: Extras, kind: EngineKind) -> Extras { Extras::engine(this, kind) }
fn extras_cache_bytes(this: Extras, cache_bytes: u64) -> Extras { Extras::cache_bytes(this, cache_bytes) }
fn extras_direct_io(this: Extras, direct_io: bool) -> Extras { Extras::direct_io(this, direct_io) }
fn extras_spare(this: Extras, is_spare: bool) -> Extras { Extras::spare(this, is_spare) }
fn extras_region(this: Extras, region: Option<Region>) -> Extras { Extras::region(this, region) }

// node::server::Keep
fn keep_match(this: Keep) {
    match this {
        Keep::Period(a) => has::<Duration>(a),
        Keep::Revisions(a) => has::<u64>(a),
        _ => {}
    }
}
fn keep_traits(this: Keep) -> impl Copy + Debug + Eq + Hash + Send + Sync { this }

// node::server::Server
fn server_start_with(settings: &Settings, extras: &Extras, transport: impl Transport)
    -> impl Future<Output = std::io::Result<Server>> + Send
{
    Server::start_with(settings, extras, transport)
}
fn server_try_run_send(this: Server, log: impl Fn(Level, &str) + Send + Sync,
    shutdown: impl Future<Output = ()> + Send)
    -> impl Future<Output = Result<(), ServerError>> + Send
{
    Server::try_run(this, log, shutdown)
}
fn server_try_run<R: dkv::replica::Rules>(this: Server<R>, log: impl Fn(Level, &str),
    shutdown: impl Future<Output = ()>)
    -> impl Future<Output = Result<(), ServerError>>
{
    Server::<R>::try_run(this, log, shutdown)
}

// node::server::ServerError
fn server_error_match(this: ServerError) {
    match this {
        ServerError::Storage(a) => has::<std::io::Error>(a),
        ServerError::Snapshot { last, source } => has::<(EntryId, std::io::Error)>((last, source)),
        ServerError::Apply(a) => has::<ApplyError>(a),
        ServerError::Refused { peer, reason } => has::<(NodeId, String)>((peer, reason)),
        ServerError::Removed => {}
        ServerError::RemovedAtPeer(a) => has::<NodeId>(a),
        ServerError::ClusterExists(a) => has::<String>(a),
        ServerError::Transport(a) => has::<String>(a),
        ServerError::WorkerEnded => {}
        _ => {}
    }
}
fn server_error_traits(this: ServerError)
    -> impl Debug + Display + From<ApplyError> + From<std::io::Error> + Send + Sync + std::error::Error
{
    this
}
fn server_error_traits_2(this: std::io::Error) -> impl From<ServerError> { this }

// node::transport::Transport
fn transport_try_connect<This: Transport>(this: This, member: Context)
    -> impl Future<Output = Result<(), ServerError>> + Send where This: Sized
{
    <This as Transport>::try_connect(this, member)
}

// node::transport::links::Links
fn links_with_quic(this: Links, socket: UdpSocket, advertised: &str) -> std::io::Result<Links> {
    Links::with_quic(this, socket, advertised)
}

// tls::Credentials
fn credentials_load(files: Files, protocols: &'static [&'static [u8]])
    -> Result<Credentials, CredentialsError>
{
    Credentials::load(files, protocols)
}

// tls::CredentialsError
fn credentials_error_match(this: CredentialsError) {
    match this {
        CredentialsError::Read { path, source } => has::<(PathBuf, std::io::Error)>((path, source)),
        CredentialsError::NoCertificate(a) => has::<PathBuf>(a),
        CredentialsError::NoKey(a) => has::<PathBuf>(a),
        CredentialsError::InvalidAuthority { path, source } => {
            has::<(PathBuf, Box<dyn std::error::Error + Send + Sync>)>((path, source))
        }
        CredentialsError::InvalidKeyPair { certificate, key, source } => {
            has::<(PathBuf, PathBuf, rustls::Error)>((certificate, key, source))
        }
        CredentialsError::Thread(a) => has::<std::io::Error>(a),
        CredentialsError::NoRevocationList(a) => has::<PathBuf>(a),
        _ => {}
    }
}
fn credentials_error_traits(this: CredentialsError)
    -> impl Debug + Display + Send + Sync + std::error::Error
{
    this
}

// tls::HandshakeError
fn handshake_error_match(this: HandshakeError) {
    match this {
        HandshakeError::PlainText => {}
        HandshakeError::CertificateRequired => {}
        HandshakeError::PeerCertificateExpired => {}
        HandshakeError::OwnCertificateExpired => {}
        HandshakeError::Other(a) => has::<rustls::Error>(a),
        _ => {}
    }
}
fn handshake_error_traits(this: HandshakeError)
    -> impl Clone + Debug + Display + PartialEq + Send + Sync + std::error::Error
{
    this
}
fn handshake_error_find(error: &(dyn std::error::Error + 'static)) -> Option<HandshakeError> {
    HandshakeError::find(error)
}
fn handshake_error_is_expired(this: &HandshakeError) -> bool { HandshakeError::is_expired(this) }
