//! Uses the disks, links and invariants of `dkv::cluster` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

use dkv::cluster::disk::{Disk, DiskRules, FaithfulDisk};
use dkv::cluster::invariants::{
    Before, Ledger, applies_only_durable, exactly_once, healed_replicas_converge, leaves_only_durable,
};
use dkv::cluster::links::{FaithfulLinks, Link, LinkRules, Links};
use dkv::raft::{
    Bytes, Command, Committed, Configuration, Durable, Entry, EntryId, Envelope, HardState, Index, Node,
    NodeId, Term, Violation, Vitals, Write,
};
use dkv::raft::invariants::Verdict;
use dkv::replica::{Effects, Input, Replica};

// cluster::disk::Disk
fn disk_traits<C: Send + Sync + Clone + Debug + Ord + Hash>(this: Disk<C>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn disk_new<C: Command>(content: Durable<C>) -> Disk<C> { Disk::<C>::new(content) }
fn disk_generation<C: Command>(this: &Disk<C>) -> u64 { Disk::<C>::generation(this) }
fn disk_synced<C: Command>(this: &Disk<C>) -> &Durable<C> { Disk::<C>::synced(this) }
fn disk_pending<C: Command>(this: &Disk<C>) -> usize { Disk::<C>::pending(this) }
fn disk_unsynced<C: Command>(this: &Disk<C>) -> impl Iterator<Item = &Write<C>> { Disk::<C>::unsynced(this) }
fn disk_is_staging<C: Command>(this: &Disk<C>) -> bool { Disk::<C>::is_staging(this) }
fn disk_snapshot<C: Command>(this: &Disk<C>, last: EntryId) -> Option<&Bytes> {
    Disk::<C>::snapshot(this, last)
}

// cluster::disk::DiskRules
struct OwnDiskRules<T>(T);
impl<T> DiskRules for OwnDiskRules<T> where Self: Clone + Copy + Debug + Default + PartialEq + Eq +
    PartialOrd + Ord + Hash {}
fn disk_rules_supertraits<This: DiskRules>(this: This)
    -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash
{
    this
}
fn disk_rules_enqueue<This: DiskRules, C>(pending: &mut VecDeque<Write<C>>, write: Write<C>) {
    <This as DiskRules>::enqueue::<C>(pending, write)
}
fn disk_rules_persist<This: DiskRules, C: Command>(synced: &mut Durable<C>, write: Write<C>) {
    <This as DiskRules>::persist::<C>(synced, write)
}
fn disk_rules_survivors<This: DiskRules>(pending: usize, wanted: usize) -> usize {
    <This as DiskRules>::survivors(pending, wanted)
}
fn disk_rules_admits<This: DiskRules>(known: u64, found: u64) -> bool {
    <This as DiskRules>::admits(known, found)
}
fn disk_rules_tear<This: DiskRules, C: Command>(left: &mut Durable<C>, write: Write<C>) {
    <This as DiskRules>::tear::<C>(left, write)
}
fn disk_rules_keeps_synced<This: DiskRules, C: Clone>(synced: &Durable<C>) -> Durable<C> {
    <This as DiskRules>::keeps_synced::<C>(synced)
}

// cluster::disk::FaithfulDisk
fn faithful_disk_literal() -> FaithfulDisk { FaithfulDisk }
fn faithful_disk_traits(this: FaithfulDisk)
    -> impl Copy + Debug + Default + Ord + Hash + DiskRules + Send + Sync
{
    this
}

// cluster::invariants::Before
fn before_fields(this: &Before) { let _: &Vitals = &this.vitals; }
fn before_traits(this: Before) -> impl Clone + Debug + Send + Sync { this }
fn before_started<C: Command, A: Clone + Eq + Ord, R: dkv::replica::Rules>(replica: &Replica<C, A, R>)
    -> Before
{
    Before::started::<C, A, R>(replica)
}
fn before_of<C: Command, A: Clone + Eq + Ord, R: dkv::replica::Rules>(
    replica: &Replica<C, A, R>, input: &Input<C, A>,
) -> Before {
    Before::of::<C, A, R>(replica, input)
}
fn before_judge<C: Command, A: Clone + Eq + Ord, R: dkv::replica::Rules>(
    this: &Before, replica: &Replica<C, A, R>, effects: &Effects<C, A>,
) -> Verdict {
    Before::judge::<C, A, R>(this, replica, effects)
}

// cluster::invariants::Ledger
fn ledger_traits<C: Send + Sync + Clone + Debug + Ord + Hash>(this: Ledger<C>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn ledger_new<C: Command>(founding: &Configuration) -> Ledger<C> { Ledger::<C>::new(founding) }
fn ledger_resumed<C: Command>(last: EntryId, configuration: &Configuration) -> Ledger<C> {
    Ledger::<C>::resumed(last, configuration)
}
fn ledger_last<C: Command>(this: &Ledger<C>) -> EntryId { Ledger::<C>::last(this) }
fn ledger_entry<C: Command>(this: &Ledger<C>, index: Index) -> Option<&Entry<C>> {
    Ledger::<C>::entry(this, index)
}
fn ledger_len<C: Command>(this: &Ledger<C>) -> usize { Ledger::<C>::len(this) }
fn ledger_is_empty<C: Command>(this: &Ledger<C>) -> bool { Ledger::<C>::is_empty(this) }
fn ledger_entries<C: Command>(this: &Ledger<C>) -> impl Iterator<Item = &Entry<C>> {
    Ledger::<C>::entries(this)
}
fn ledger_leaders<C: Command>(this: &Ledger<C>) -> &BTreeMap<Term, NodeId> { Ledger::<C>::leaders(this) }
fn ledger_forget<C: Command>(this: &mut Ledger<C>, purged_everywhere: Index) {
    Ledger::<C>::forget(this, purged_everywhere)
}
fn ledger_observe_step<'a, C: Command + 'a, R: dkv::raft::Rules + 'a>(
    this: &mut Ledger<C>, before: Option<&Vitals>, after: &Node<C, R>,
    appended: impl IntoIterator<Item = &'a Entry<C>>, others: impl Iterator<Item = &'a Node<C, R>> + Clone,
    disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
) -> Verdict {
    Ledger::<C>::observe_step::<R>(this, before, after, appended, others, disks)
}
fn ledger_observe_crash<'a, C: Command + 'a>(
    this: &mut Ledger<C>, id: NodeId, promised: HardState, disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
) -> Verdict {
    Ledger::<C>::observe_crash(this, id, promised, disks)
}
fn ledger_outlives_crashes<'a, C: Command + 'a>(
    this: &Ledger<C>, disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
) -> Verdict {
    Ledger::<C>::outlives_crashes(this, disks)
}
fn ledger_observe_restart<C: Command>(this: &Ledger<C>, id: NodeId, restored: HardState) -> Verdict {
    Ledger::<C>::observe_restart(this, id, restored)
}

// cluster::invariants::applies_only_durable
fn call_applies_only_durable<C: Command, R: dkv::raft::Rules>(
    node: &Node<C, R>, apply: Committed, disk: &Durable<C>,
) -> Verdict {
    applies_only_durable::<C, R>(node, apply, disk)
}

// cluster::invariants::exactly_once
fn call_exactly_once<T: Ord + Copy + Debug, E: PartialEq + Copy + Debug>(
    effects: impl IntoIterator<Item = (T, E)>,
) -> Verdict {
    exactly_once::<T, E>(effects)
}

// cluster::invariants::healed_replicas_converge
fn call_healed_replicas_converge(members: &[(NodeId, Index, Vec<u8>)], committed: Index)
    -> Result<(), Violation>
{
    healed_replicas_converge(members, committed)
}

// cluster::invariants::leaves_only_durable
fn call_leaves_only_durable<C: Command, R: dkv::raft::Rules>(
    node: &Node<C, R>, envelope: &Envelope<C>, disk: &Durable<C>,
) -> Verdict {
    leaves_only_durable::<C, R>(node, envelope, disk)
}

// cluster::links::FaithfulLinks
fn faithful_links_literal() -> FaithfulLinks { FaithfulLinks }
fn faithful_links_traits(this: FaithfulLinks)
    -> impl Copy + Debug + Default + Ord + Hash + LinkRules + Send + Sync
{
    this
}

// cluster::links::Link
fn link_alias(this: Link) -> (NodeId, NodeId) { this }

// cluster::links::LinkRules
struct OwnLinkRules<T>(T);
impl<T> LinkRules for OwnLinkRules<T> where Self: Clone + Copy + Debug + Default + PartialEq + Eq +
    PartialOrd + Ord + Hash {}
fn link_rules_supertraits<This: LinkRules>(this: This)
    -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash
{
    this
}
fn link_rules_carries<This: LinkRules>(is_cut: bool) -> bool { <This as LinkRules>::carries(is_cut) }

// cluster::links::Links
fn links_traits<P: Send + Sync + Clone + Debug + Ord + Hash>(this: Links<P>)
    -> impl Clone + Debug + Ord + Hash + Default + Send + Sync
{
    this
}
fn links_cuts<P: Clone>(this: &Links<P>) -> impl Iterator<Item = Link> + '_ { Links::<P>::cuts(this) }
fn links_is_cut<P: Clone>(this: &Links<P>, link: Link) -> bool { Links::<P>::is_cut(this, link) }
fn links_loaded<P: Clone>(this: &Links<P>) -> Vec<(Link, usize)> { Links::<P>::loaded(this) }
fn links_on<P: Clone>(this: &Links<P>, link: Link) -> impl Iterator<Item = &P> { Links::<P>::on(this, link) }
fn links_len<P: Clone>(this: &Links<P>, link: Link) -> usize { Links::<P>::len(this, link) }
fn links_is_empty<P: Clone>(this: &Links<P>) -> bool { Links::<P>::is_empty(this) }
fn links_from<P: Clone>(this: &Links<P>, from: NodeId) -> impl Iterator<Item = (Link, usize)> + '_ {
    Links::<P>::from(this, from)
}
