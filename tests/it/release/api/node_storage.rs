//! Uses the storage of `dkv::node` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use dkv::cluster::random::Random;
use dkv::kv::{Engine, EngineError, View};
use dkv::node::SharedEngine;
use dkv::node::backup::{Backup, hash, read, write};
use dkv::node::committed::{Found, is_reached};
use dkv::node::damage::{Damage, Kind, REPLACE};
use dkv::node::disk::{Directory, Disk, DiskFile, create_for_owner, is_full};
use dkv::node::disk::simulated::{Fault, SimulatedDisk, SimulatedFile};
use dkv::node::founding::{
    BEFORE, Founding, Remains, draw, finish, found, is_unused, remains, replace, stranger,
};
use dkv::node::member::Identity;
use dkv::node::snapshots::{More, Put, Snapshots};
use dkv::node::wal::{
    AppendError, Batch, OpenError, SEGMENT_BYTES, Summary, Wal, cut_torn, inspect, prepare_spare,
};
use dkv::raft::{Bytes, Configuration, Durable, EntryId, NodeId, SnapshotMeta, Write};
use dkv::raft::ready::Stage;

use super::has;

// node::SharedEngine
fn shared_engine_traits(this: SharedEngine)
    -> impl Clone + Debug + View + Engine<View = SharedEngine> + Send + Sync
{
    this
}
fn shared_engine_new(session_ttl_entries: u64) -> SharedEngine { SharedEngine::new(session_ttl_entries) }
fn shared_engine_size_bytes(this: &SharedEngine) -> u64 { SharedEngine::size_bytes(this) }

// node::backup::Backup
fn backup_literal(cluster: u64, configuration: Configuration, state: SharedEngine) -> Backup {
    Backup { cluster, configuration, state }
}
fn backup_traits(this: Backup) -> impl Clone + Debug + Send + Sync { this }

// node::backup::hash
fn call_hash(view: &impl View) -> Result<u32, EngineError> { hash(view) }

// node::backup::read
fn call_read(file: &impl DiskFile) -> std::io::Result<Backup> { read(file) }

// node::backup::write
fn call_write<E: From<EngineError>>(
    view: &SharedEngine, cluster: u64, configuration: &Configuration,
    take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    write::<E>(view, cluster, configuration, take)
}

// node::committed::Found
fn found_traits(this: Found) -> impl Debug + Send + Sync { this }
fn found_read(disk: &impl Disk) -> Found { Found::read(disk) }
fn found_in_log(this: &Found, log: u64) -> EntryId { Found::in_log(this, log) }

// node::committed::is_reached
fn call_is_reached(committed: EntryId, durable: &Durable<Bytes>, file: String, offset_bytes: usize)
    -> Result<(), Damage>
{
    is_reached(committed, durable, file, offset_bytes)
}

// node::damage::Damage
fn damage_literal(kind: Kind, file: String, offset_bytes: u64, reason: String, remedy: &'static str)
    -> Damage
{
    Damage { kind, file, offset_bytes, reason, remedy }
}
fn damage_traits(this: std::io::Error) -> impl From<Damage> { this }
fn damage_traits_2(this: Damage) -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync {
    this
}

// node::damage::Kind
fn kind_match(this: Kind) {
    match this {
        Kind::Altered | Kind::Missing | Kind::Foreign | Kind::OtherVersion => {}
    }
}
fn kind_traits(this: Kind) -> impl Copy + Debug + Eq + Send + Sync { this }

// node::damage::REPLACE
const _: &str = REPLACE;

// node::disk::Directory
fn directory_traits(this: Directory) -> impl Debug + Disk<File = std::fs::File> + Send + Sync { this }
fn directory_take(path: &Path) -> std::io::Result<Directory> { Directory::take(path) }
fn directory_make_directory(this: &Directory, name: &str) -> std::io::Result<()> {
    Directory::make_directory(this, name)
}
fn directory_look_at(path: &Path) -> std::io::Result<Directory> { Directory::look_at(path) }

// node::disk::Disk
struct OwnDisk<TFile>(TFile);
impl<TFile: DiskFile> Disk for OwnDisk<TFile> {
    type File = TFile;
    fn names(&self) -> std::io::Result<Vec<String>> { unreachable!() }
    fn open(&self, _: &str) -> std::io::Result<Self::File> { unreachable!() }
    fn create(&self, _: &str) -> std::io::Result<Self::File> { unreachable!() }
    fn rename(&self, _: &str, _: &str) -> std::io::Result<()> { unreachable!() }
    fn remove(&self, _: &str) -> std::io::Result<()> { unreachable!() }
    fn sync_names(&self) -> std::io::Result<()> { unreachable!() }
}
fn disk_names<This: Disk>(this: &This) -> std::io::Result<Vec<String>> { <This as Disk>::names(this) }
fn disk_open<This: Disk>(this: &This, name: &str) -> std::io::Result<This::File> {
    <This as Disk>::open(this, name)
}
fn disk_create<This: Disk>(this: &This, name: &str) -> std::io::Result<This::File> {
    <This as Disk>::create(this, name)
}
fn disk_rename<This: Disk>(this: &This, from: &str, to: &str) -> std::io::Result<()> {
    <This as Disk>::rename(this, from, to)
}
fn disk_remove<This: Disk>(this: &This, name: &str) -> std::io::Result<()> {
    <This as Disk>::remove(this, name)
}
fn disk_sync_names<This: Disk>(this: &This) -> std::io::Result<()> { <This as Disk>::sync_names(this) }

// node::disk::DiskFile
struct OwnDiskFile<T>(T);
impl<T> DiskFile for OwnDiskFile<T> {
    fn length_bytes(&self) -> std::io::Result<u64> { unreachable!() }
    fn read_at(&self, _: u64, _: &mut [u8]) -> std::io::Result<()> { unreachable!() }
    fn write_at(&mut self, _: u64, _: &[u8]) -> std::io::Result<()> { unreachable!() }
    fn sync(&mut self) -> std::io::Result<()> { unreachable!() }
}
fn disk_file_object(_: &dyn DiskFile) {}
fn disk_file_length_bytes<This: DiskFile>(this: &This) -> std::io::Result<u64> {
    <This as DiskFile>::length_bytes(this)
}
fn disk_file_read_at<This: DiskFile>(this: &This, offset: u64, bytes: &mut [u8]) -> std::io::Result<()> {
    <This as DiskFile>::read_at(this, offset, bytes)
}
fn disk_file_write_at<This: DiskFile>(this: &mut This, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
    <This as DiskFile>::write_at(this, offset, bytes)
}
fn disk_file_sync<This: DiskFile>(this: &mut This) -> std::io::Result<()> { <This as DiskFile>::sync(this) }

// node::disk::create_for_owner
fn call_create_for_owner(path: &Path) -> std::io::Result<std::fs::File> { create_for_owner(path) }

// node::disk::is_full
fn call_is_full(error: &std::io::Error) -> bool { is_full(error) }

// node::disk::simulated::Fault
fn fault_match(this: Fault) {
    match this {
        Fault::PowerLoss | Fault::Broken | Fault::Full | Fault::Lie => {}
    }
}
fn fault_traits(this: Fault) -> impl Copy + Debug + Eq + Send + Sync { this }

// node::disk::simulated::SimulatedDisk
fn simulated_disk_traits(this: SimulatedDisk)
    -> impl Clone + Debug + Default + Disk<File = SimulatedFile> + Send + Sync
{
    this
}
fn simulated_disk_new() -> SimulatedDisk { SimulatedDisk::new() }
fn simulated_disk_operations(this: &SimulatedDisk) -> u64 { SimulatedDisk::operations(this) }
fn simulated_disk_fail_at(this: &SimulatedDisk, operation: u64, fault: Fault) {
    SimulatedDisk::fail_at(this, operation, fault)
}
fn simulated_disk_free(this: &SimulatedDisk) { SimulatedDisk::free(this) }
fn simulated_disk_crash(this: &SimulatedDisk, random: &mut Random) { SimulatedDisk::crash(this, random) }
fn simulated_disk_damage(this: &SimulatedDisk, name: &str, damage: impl FnOnce(&mut Vec<u8>)) {
    SimulatedDisk::damage(this, name, damage)
}

// node::disk::simulated::SimulatedFile
fn simulated_file_traits(this: SimulatedFile) -> impl Debug + DiskFile + Send + Sync { this }

// node::founding::BEFORE
const _: &str = BEFORE;

// node::founding::Founding
fn founding_literal<'a>(
    identity: Identity, members: BTreeSet<NodeId>, state: &'a SharedEngine, drawn: [u64; 2],
    segment_bytes: usize,
) -> Founding<'a> {
    Founding { identity, members, state, drawn, segment_bytes }
}
fn founding_traits<'a>(this: Founding<'a>) -> impl Debug + Send + Sync { this }

// node::founding::Remains
fn remains_literal(
    identity: Identity, configuration: Configuration, committed: EntryId, last: EntryId,
    lost: Option<EntryId>, state: SharedEngine,
) -> Remains {
    Remains { identity, configuration, committed, last, lost, state }
}
fn remains_traits(this: Remains) -> impl Debug + Send + Sync { this }

// node::founding::draw
fn call_draw() -> std::io::Result<[u64; 2]> { draw() }

// node::founding::finish
fn call_finish(disk: &impl Disk) -> std::io::Result<()> { finish(disk) }

// node::founding::found
fn call_found<D: Disk>(disk: &D, founding: &Founding<'_>) -> std::io::Result<()> {
    found::<D>(disk, founding)
}

// node::founding::is_unused
fn call_is_unused(disk: &impl Disk) -> std::io::Result<bool> { is_unused(disk) }

// node::founding::remains
fn call_remains<D: Disk>(disk: &D) -> std::io::Result<Remains> { remains::<D>(disk) }

// node::founding::replace
fn call_replace<D: Disk>(disk: &D, founding: &Founding<'_>) -> std::io::Result<()> {
    replace::<D>(disk, founding)
}

// node::founding::stranger
fn call_stranger(disk: &impl Disk) -> std::io::Result<Option<String>> { stranger(disk) }

// node::snapshots::More
fn more_alias<'a>(this: More<'a>) -> &'a mut dyn FnMut(&mut Vec<u8>) -> std::io::Result<bool> { this }

// node::snapshots::Put
fn put_alias<'a>(this: Put<'a>) -> &'a mut dyn FnMut(&[u8]) -> std::io::Result<()> { this }

// node::snapshots::Snapshots
fn snapshots_traits<D: Disk + Send + Sync + Debug>(this: Snapshots<D>) -> impl Debug + Send + Sync
where D::File: Send + Sync + Debug
{
    this
}
fn snapshots_new<D: Disk>(disk: D) -> Snapshots<D> { Snapshots::<D>::new(disk) }
fn snapshots_write<D: Disk>(
    this: &Snapshots<D>, last: EntryId, configuration: &Configuration,
    state: impl FnOnce(Put<'_>) -> std::io::Result<()>,
) -> std::io::Result<(u64, u32)> {
    Snapshots::<D>::write(this, last, configuration, state)
}
fn snapshots_piece<D: Disk>(this: &Snapshots<D>, last: EntryId, offset: u64, length: u32)
    -> std::io::Result<Option<Vec<u8>>>
{
    Snapshots::<D>::piece(this, last, offset, length)
}
fn snapshots_stage<D: Disk>(this: &mut Snapshots<D>, stage: &Stage, bytes: &[u8]) -> std::io::Result<()> {
    Snapshots::<D>::stage(this, stage, bytes)
}
fn snapshots_install<D: Disk>(this: &mut Snapshots<D>, snapshot: &SnapshotMeta) -> std::io::Result<bool> {
    Snapshots::<D>::install(this, snapshot)
}
fn snapshots_load<D: Disk, T>(
    this: &Snapshots<D>, snapshot: &SnapshotMeta, read: impl FnOnce(More<'_>) -> std::io::Result<T>,
) -> std::io::Result<T> {
    Snapshots::<D>::load::<T>(this, snapshot, read)
}
fn snapshots_verify<D: Disk>(this: &Snapshots<D>, snapshot: &SnapshotMeta) -> std::io::Result<()> {
    Snapshots::<D>::verify(this, snapshot)
}
fn snapshots_remove_before<D: Disk>(this: &Snapshots<D>, last: EntryId) -> std::io::Result<()> {
    Snapshots::<D>::remove_before(this, last)
}

// node::wal::AppendError
fn append_error_match(this: AppendError) {
    match this {
        AppendError::Failed(a) => has::<std::io::Error>(a),
        AppendError::Full => {}
    }
}
fn append_error_traits(this: AppendError) -> impl Debug + Display + std::error::Error + Send + Sync { this }

// node::wal::Batch
fn batch_literal<'a>(
    file: &'a str, offset_bytes: usize, number: u64, begins_segment: bool, writes: &'a [Write<Bytes>],
) -> Batch<'a> {
    Batch { file, offset_bytes, number, begins_segment, writes }
}
fn batch_traits<'a>(this: Batch<'a>) -> impl Copy + Debug + Send + Sync { this }

// node::wal::OpenError
fn open_error_match(this: OpenError) {
    match this {
        OpenError::Damaged(a) => has::<Damage>(a),
        OpenError::Disk(a) => has::<std::io::Error>(a),
        OpenError::Missing => {}
    }
}
fn open_error_traits(this: OpenError)
    -> impl Debug + Display + std::error::Error + From<std::io::Error> + Send + Sync
{
    this
}

// node::wal::SEGMENT_BYTES
const _: usize = SEGMENT_BYTES;

// node::wal::Summary
fn summary_fields(this: &Summary) {
    let _: &u64 = &this.log;
    let _: &usize = &this.end_bytes;
    let _: &u64 = &this.next_batch;
    let _: &bool = &this.is_torn;
    let _: &bool = &this.is_cut;
}
fn summary_traits(this: Summary) -> impl Clone + Debug + Send + Sync { this }
fn summary_segment_count(this: &Summary) -> usize { Summary::segment_count(this) }
fn summary_last_file(this: &Summary) -> String { Summary::last_file(this) }

// node::wal::Wal
fn wal_traits<D: Disk + Send + Sync + Debug>(this: Wal<D>) -> impl Debug + Send + Sync
where D::File: Send + Sync + Debug
{
    this
}
fn wal_create<D: Disk>(disk: D, id: u64, genesis: &Durable<Bytes>, segment_bytes: usize)
    -> std::io::Result<Wal<D>>
{
    Wal::<D>::create(disk, id, genesis, segment_bytes)
}
fn wal_open<D: Disk>(disk: D, segment_bytes: usize) -> Result<(Wal<D>, Durable<Bytes>), OpenError> {
    Wal::<D>::open(disk, segment_bytes)
}
fn wal_append<D: Disk>(this: &mut Wal<D>, writes: &[Write<Bytes>]) -> Result<(), AppendError> {
    Wal::<D>::append(this, writes)
}
fn wal_id<D: Disk>(this: &Wal<D>) -> u64 { Wal::<D>::id(this) }
fn wal_end<D: Disk>(this: &Wal<D>) -> (String, usize) { Wal::<D>::end(this) }
fn wal_last_sync<D: Disk>(this: &Wal<D>) -> Duration { Wal::<D>::last_sync(this) }
fn wal_segment<D: Disk>(this: &Wal<D>) -> u64 { Wal::<D>::segment(this) }
fn wal_mark_end<D: Disk>(this: &mut Wal<D>) -> std::io::Result<()> { Wal::<D>::mark_end(this) }

// node::wal::cut_torn
fn call_cut_torn(disk: &impl Disk, summary: &Summary) -> std::io::Result<()> { cut_torn(disk, summary) }

// node::wal::inspect
fn call_inspect(disk: &impl Disk, visit: impl FnMut(Batch<'_>))
    -> Result<(Summary, Durable<Bytes>), OpenError>
{
    inspect(disk, visit)
}

// node::wal::prepare_spare
fn call_prepare_spare(disk: &impl Disk, segment_bytes: usize) -> std::io::Result<()> {
    prepare_spare(disk, segment_bytes)
}
