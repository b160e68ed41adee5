//! Uses the server, client and transport of `dkv::node` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dkv::codec::DecodeError;
use dkv::kv::{Command, Members, Response, Revision};
use dkv::node::{OTHER_CLUSTER, Pace, SharedEngine};
use dkv::node::client::{Client, Proposed, Standing};
use dkv::node::digest::{Digests, StoreHash};
use dkv::node::disk::Disk;
use dkv::node::links::Links;
use dkv::node::member::{GONE, Identity, Record, Start};
use dkv::node::membership::Denial;
use dkv::node::metrics::{Counter, Metrics, Times, Traffic};
use dkv::node::notes::{Listed, Note, Roster};
use dkv::node::questions::{Introduction, join};
use dkv::node::quota::{Filling, default_bytes};
use dkv::node::roll::{Held, told};
use dkv::node::server::Server;
use dkv::node::status::{Follower, Status};
use dkv::node::tcp::Tcp;
use dkv::node::transport::{Faults, Faulty, Hub, Newcomer, Transport, Weather};
use dkv::raft::{Bytes, Configuration, Durable, EntryId, Index, NodeId, Raft, Term};
use dkv::replica::{Failure, Objection, Rules, SnapshotPolicy};
use dkv::tls::Credentials;
use tokio::net::TcpListener;

use super::has;

// node::OTHER_CLUSTER
const _: &str = OTHER_CLUSTER;

// node::Pace
fn pace_literal(heartbeat: Duration, election: Duration, patience: Duration) -> Pace {
    Pace { heartbeat, election, patience }
}
fn pace_traits(this: Pace) -> impl Copy + Debug + Default + Send + Sync { this }
fn pace_new(heartbeat: Duration, election: Duration) -> Pace { Pace::new(heartbeat, election) }

// node::client::Client
fn client_traits(this: Client) -> impl Clone + Send + Sync { this }
fn client_propose(this: &Client, command: &Command) -> impl Future<Output = Proposed> + Send {
    Client::propose(this, command)
}
fn client_read(this: &Client) -> impl Future<Output = Result<SharedEngine, Failure>> + Send {
    Client::read(this)
}
fn client_view(this: &Client) -> SharedEngine { Client::view(this) }
fn client_view_after(this: &Client, least: Revision) -> impl Future<Output = Option<SharedEngine>> + Send {
    Client::view_after(this, least)
}
fn client_has_room(this: &Client) -> bool { Client::has_room(this) }
fn client_filling(this: &Client) -> Filling { Client::filling(this) }
fn client_quota_bytes(this: &Client) -> u64 { Client::quota_bytes(this) }
fn client_status(this: &Client) -> impl Future<Output = Option<Status>> + Send { Client::status(this) }
fn client_refused(this: &Client) -> BTreeMap<NodeId, String> { Client::refused(this) }
fn client_metrics(this: &Client) -> &Metrics { Client::metrics(this) }
fn client_standing(this: &Client) -> Standing { Client::standing(this) }
fn client_members(this: &Client) -> Vec<Listed> { Client::members(this) }
fn client_confirmed_members(this: &Client) -> impl Future<Output = Result<Vec<Listed>, Failure>> + Send {
    Client::confirmed_members(this)
}
fn client_add_member(this: &Client, peer_urls: Vec<String>, is_learner: bool)
    -> impl Future<Output = Result<NodeId, Denial>> + Send
{
    Client::add_member(this, peer_urls, is_learner)
}
fn client_promote_member(this: &Client, id: NodeId) -> impl Future<Output = Result<(), Denial>> + Send {
    Client::promote_member(this, id)
}
fn client_remove_member(this: &Client, id: NodeId) -> impl Future<Output = Result<(), Denial>> + Send {
    Client::remove_member(this, id)
}
fn client_update_member(this: &Client, id: NodeId, peer_urls: Vec<String>)
    -> impl Future<Output = Result<(), Denial>> + Send
{
    Client::update_member(this, id, peer_urls)
}
fn client_move_leader(this: &Client, to: NodeId) -> impl Future<Output = Result<(), Failure>> + Send {
    Client::move_leader(this, to)
}
fn client_hand_over(this: &Client, within: Duration) -> impl Future<Output = ()> + Send {
    Client::hand_over(this, within)
}

// node::client::Proposed
fn proposed_alias(this: Proposed) -> Result<(EntryId, Response), Failure> { this }

// node::client::Standing
fn standing_literal(
    id: NodeId, term: Term, leader: Option<NodeId>, last: Index, commit: Index, configuration: Configuration,
) -> Standing {
    Standing { id, term, leader, last, commit, configuration }
}
fn standing_traits(this: Standing) -> impl Clone + Debug + Eq + Send + Sync { this }

// node::digest::Digests
fn digests_traits(this: Digests) -> impl Clone + Send + Sync { this }
fn digests_start(client: Client) -> Digests { Digests::start(client) }
fn digests_latest(this: &Digests, applied: Index) -> (Index, StoreHash) { Digests::latest(this, applied) }

// node::digest::StoreHash
fn store_hash_alias(this: StoreHash) -> Option<u32> { this }

// node::links::Links
fn links_traits(this: Links) -> impl Clone + Default + Send + Sync { this }
fn links_new(credentials: Option<Credentials>) -> Links { Links::new(credentials) }

// node::member::GONE
const _: &str = GONE;

// node::member::Identity
fn identity_literal(cluster: u64, member: NodeId) -> Identity { Identity { cluster, member } }
fn identity_traits(this: Identity) -> impl Copy + Debug + Eq + Send + Sync { this }

// node::member::Record
fn record_literal(identity: Identity, start: Start, others: BTreeMap<NodeId, Start>) -> Record {
    Record { identity, start, others }
}
fn record_traits(this: Record) -> impl Clone + Debug + Eq + Send + Sync { this }
fn record_write(this: &Record, disk: &impl Disk) -> std::io::Result<()> { Record::write(this, disk) }
fn record_read(disk: &impl Disk) -> std::io::Result<Option<Record>> { Record::read(disk) }
fn record_may_be_older(disk: &impl Disk) -> bool { Record::may_be_older(disk) }
fn record_refused_after(this: &Record, known: Start, told: Held, held: Held) -> Option<String> {
    Record::refused_after(this, known, told, held)
}

// node::member::Start
fn start_literal(directory: u64, generation: u64, token: u64) -> Start {
    Start { directory, generation, token }
}
fn start_traits(this: Start) -> impl Copy + Debug + Default + Eq + Send + Sync { this }

// node::membership::Denial
fn denial_match(this: Denial) {
    match this {
        Denial::Failed(a) => has::<Failure>(a),
        Denial::NotFound | Denial::UrlExists | Denial::NotLearner | Denial::NotInSync
            | Denial::TooFewStarted => {}
    }
}
fn denial_traits(this: Denial) -> impl Copy + Debug + Eq + From<Objection> + From<Failure> + Send + Sync {
    this
}

// node::metrics::Counter
fn counter_traits(this: Counter) -> impl Debug + Default + Send + Sync { this }
fn counter_add(this: &Counter, count: u64) { Counter::add(this, count) }
fn counter_get(this: &Counter) -> u64 { Counter::get(this) }

// node::metrics::Metrics
fn metrics_fields(this: &Metrics) {
    let _: &Counter = &this.leader_changes;
    let _: &Counter = &this.proposals;
    let _: &Counter = &this.proposals_ended;
    let _: &Counter = &this.proposals_failed;
    let _: &Times = &this.log_syncs;
}
fn metrics_traits(this: Metrics) -> impl Debug + Default + Send + Sync { this }
fn metrics_traffic_with(this: &Metrics, member: NodeId) -> Arc<Traffic> {
    Metrics::traffic_with(this, member)
}
fn metrics_traffic(this: &Metrics) -> BTreeMap<NodeId, Arc<Traffic>> { Metrics::traffic(this) }

// node::metrics::Times
fn times_traits(this: Times) -> impl Debug + Send + Sync { this }
fn times_add(this: &Times, time: Duration) { Times::add(this, time) }
fn times_counts(this: &Times) -> impl Iterator<Item = (Option<Duration>, u64)> { Times::counts(this) }
fn times_total(this: &Times) -> Duration { Times::total(this) }

// node::metrics::Traffic
fn traffic_literal(sent_bytes: Counter, received_bytes: Counter, round_trips: Times, is_silent: AtomicBool)
    -> Traffic
{
    Traffic { sent_bytes, received_bytes, round_trips, is_silent }
}
fn traffic_traits(this: Traffic) -> impl Debug + Default + Send + Sync { this }

// node::notes::Listed
fn listed_literal(id: NodeId, note: Note, is_learner: bool) -> Listed { Listed { id, note, is_learner } }
fn listed_traits(this: Listed) -> impl Clone + Debug + Eq + Send + Sync { this }

// node::notes::Note
fn note_literal(
    name: String, peer_urls: Vec<String>, client_urls: Vec<String>, told: String, is_to_vote: bool,
    is_removed: bool,
) -> Note {
    Note { name, peer_urls, client_urls, told, is_to_vote, is_removed }
}
fn note_traits(this: Note) -> impl Clone + Debug + Default + Eq + Send + Sync { this }
fn note_to_bytes(this: &Note) -> Bytes { Note::to_bytes(this) }
fn note_of(bytes: &[u8]) -> Result<Note, DecodeError> { Note::of(bytes) }

// node::notes::Roster
fn roster_literal(configuration: Configuration, members: Members) -> Roster {
    Roster { configuration, members }
}
fn roster_traits(this: Roster) -> impl Clone + Debug + Default + Send + Sync { this }
fn roster_note(this: &Roster, member: NodeId) -> Option<Note> { Roster::note(this, member) }
fn roster_has_lost(this: &Roster, member: NodeId) -> bool { Roster::has_lost(this, member) }
fn roster_list(this: &Roster, founders: &BTreeMap<NodeId, Note>) -> Vec<Listed> {
    Roster::list(this, founders)
}
fn roster_next_id(this: &Roster) -> NodeId { Roster::next_id(this) }

// node::questions::Introduction
fn introduction_literal(identity: Identity, members: BTreeMap<NodeId, Note>) -> Introduction {
    Introduction { identity, members }
}
fn introduction_traits(this: Introduction) -> impl Clone + Debug + Eq + Send + Sync { this }

// node::questions::join
fn call_join(links: &Links, own: &str, others: &[String], patience: Duration)
    -> impl Future<Output = Result<Introduction, String>> + Send
{
    join(links, own, others, patience)
}

// node::quota::Filling
fn filling_match(this: Filling) {
    match this {
        Filling::Low | Filling::High | Filling::Full => {}
    }
}
fn filling_traits(this: Filling) -> impl Copy + Debug + Ord + Send + Sync { this }

// node::quota::default_bytes
fn call_default_bytes() -> u64 { default_bytes() }

// node::recorder::Settings
fn settings_literal(file: PathBuf, bytes_max: u64) -> dkv::node::recorder::Settings {
    dkv::node::recorder::Settings { file, bytes_max }
}
fn settings_traits(this: dkv::node::recorder::Settings) -> impl Clone + Debug + Send + Sync { this }

// node::roll::Held
fn held_literal(term: Term, last: Index) -> Held { Held { term, last } }
fn held_traits(this: Held) -> impl Copy + Debug + Default + Ord + Send + Sync { this }
fn held_by(durable: &Durable<Bytes>) -> Held { Held::by(durable) }

// node::roll::told
fn call_told(disk: &impl Disk) -> BTreeMap<NodeId, Held> { told(disk) }

// node::server::Server
fn server_defaults(this: Server) -> Server<Raft> { this }
fn server_fields<R>(this: &Server<R>) { let _: &Client = &this.client; }
fn server_traits<R: Send + Sync>(this: Server<R>) -> impl Send + Sync { this }
fn server_start(settings: &dkv::node::server::Settings, transport: impl Transport)
    -> impl Future<Output = std::io::Result<Server>> + Send
{
    Server::start(settings, transport)
}
fn server_start_on<R: Rules + Send, D: Disk<File: Send> + Send + Sync + 'static>(
    disk: D, settings: &dkv::node::server::Settings, transport: impl Transport,
) -> impl Future<Output = std::io::Result<Server<R>>> + Send {
    Server::<R>::start_on::<D>(disk, settings, transport)
}
fn server_run<R: Rules>(
    this: Server<R>, tell: impl Fn(tracing::Level, &str), is_to_stop: impl Future<Output = ()>,
) -> impl Future<Output = Option<String>> {
    Server::<R>::run(this, tell, is_to_stop)
}

// node::server::Settings
fn settings_literal_2(
    identity: Identity, members: BTreeMap<NodeId, Note>, is_founder: bool, note: Note,
    addresses: BTreeMap<String, String>, directory: PathBuf, pace: Pace, snapshots: SnapshotPolicy,
    segment_bytes: usize, quota_bytes: u64, recording: Option<dkv::node::recorder::Settings>,
) -> dkv::node::server::Settings {
    dkv::node::server::Settings { identity, members, is_founder, note, addresses, directory, pace, snapshots,
        segment_bytes, quota_bytes, recording }
}
fn settings_traits_2(this: dkv::node::server::Settings) -> impl Clone + Debug + Send + Sync { this }

// node::status::Follower
fn follower_literal(matched: Index, heard: bool, takes_snapshot: bool) -> Follower {
    Follower { matched, heard, takes_snapshot }
}
fn follower_traits(this: Follower) -> impl Copy + Debug + Eq + Send + Sync { this }

// node::status::Status
fn status_literal(
    id: NodeId, role: String, term: Term, leader: Option<NodeId>, last: EntryId, listed: Vec<EntryId>,
    commit: Index, applied: Index, snapshot: Index, configuration: Configuration,
    followers: BTreeMap<NodeId, Follower>,
) -> Status {
    Status { id, role, term, leader, last, listed, commit, applied, snapshot, configuration, followers }
}
fn status_traits(this: Status) -> impl Clone + Debug + Eq + Send + Sync { this }

// node::tcp::Tcp
fn tcp_traits(this: Tcp) -> impl Transport + Send + Sync { this }
fn tcp_new(listener: TcpListener, links: Links) -> Tcp { Tcp::new(listener, links) }

// node::transport::Faults
fn faults_traits(this: Faults) -> impl Clone + Default + Send + Sync { this }
fn faults_set(this: &Faults, weather: Weather) { Faults::set(this, weather) }
fn faults_cut(this: &Faults, from: NodeId, to: NodeId) { Faults::cut(this, from, to) }
fn faults_heal(this: &Faults) { Faults::heal(this) }

// node::transport::Faulty
fn faulty_literal<T>(transport: T, faults: Faults, seed: u64) -> Faulty<T> {
    Faulty { transport, faults, seed }
}
fn faulty_traits<T: Send + Sync + Transport>(this: Faulty<T>) -> impl Transport + Send + Sync { this }

// node::transport::Hub
fn hub_traits(this: Hub) -> impl Clone + Default + Transport + Send + Sync { this }

// node::transport::Newcomer
fn newcomer_traits(this: Newcomer) -> impl Send + Sync { this }

// node::transport::Transport
struct OwnTransport<T>(T);
impl<T> Transport for OwnTransport<T> where Self: Send {
    fn connect(self, _: Newcomer) -> impl Future<Output = Result<(), String>> + Send {
        std::future::pending()
    }
}
fn transport_supertraits<This: Transport>(this: This) -> impl Send { this }
fn transport_connect<This: Transport>(this: This, member: Newcomer)
    -> impl Future<Output = Result<(), String>> + Send
{
    <This as Transport>::connect(this, member)
}

// node::transport::Weather
fn weather_literal(loss: u64, doubling: u64, delay: u64, delay_max: Duration) -> Weather {
    Weather { loss, doubling, delay, delay_max }
}
fn weather_traits(this: Weather) -> impl Copy + Debug + Default + Eq + Send + Sync { this }
