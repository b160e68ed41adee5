//! Chooses the state that a member starts from, and converts it to the configured engine.
//!
//! If the log names a snapshot file, every store is only a cache of that file and the log. If it names a checkpoint, a
//! store must have the state. A member in memory keeps such a store as an *image*, which never changes.
//!
//! A conversion builds a complete new store before it removes the old one, so a crash leaves one of them or both. A
//! member may have stopped on a full disk, so a start removes what is useless before it needs any space.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::core::checkpoint::{Fitness, Rules, Shipped, fitness, is_checkpoint};
use crate::core::raft::{Durable, EntryId, Index, SnapshotMeta};

/// A store or an image, as far as its name describes it.
#[derive(Clone, Debug)]
pub struct Listed<N> {
    /// Of two stores, the newer one has the higher name.
    pub name: N,
    /// Whether the configured engine can use it without a conversion.
    pub is_configured: bool,
    /// Its last entry, if it is an image.
    pub image_end: Option<EntryId>,
}

/// What a complete store records about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Header {
    /// Its last entry.
    pub applied: EntryId,
    /// Whether the member has applied entries of its log to it.
    pub was_live: bool,
    /// Whether it belongs to the directory's log.
    pub is_of_this_log: bool,
    /// The size of its content.
    pub size_bytes: u64,
}

/// The outcome of opening a store.
pub enum Opened<S, E> {
    /// It is intact.
    Complete(S, Header),
    /// It was never finished.
    Incomplete,
    /// Its content is corrupt.
    Damaged(E),
    /// The system cannot read it now, for example for lack of a permission.
    Unavailable(E),
}

/// Reads the stores of a directory.
pub trait Stores {
    /// Names a store.
    type Name: Clone + Ord;
    /// An open store.
    type Store;
    /// A failure of the disk.
    type Error;

    /// All stores and images, in any order.
    fn list(&self) -> Result<Vec<Listed<Self::Name>>, Self::Error>;
    /// Opens one of them.
    fn open(&self, name: &Self::Name) -> Opened<Self::Store, Self::Error>;
}

/// Changes the stores of a directory. A new store is durable when its function returns.
pub trait StoresMut: Stores {
    /// The name under which the directory has this state, if it does.
    fn name_of(&self, store: &Self::Store) -> Option<Self::Name>;
    /// Copies a store into a new one of the configured engine.
    fn convert(&mut self, name: &Self::Name, store: Self::Store) -> Result<Self::Store, Self::Error>;
    /// Fills the configured engine from a snapshot file, or leaves it empty. An engine in memory writes nothing.
    fn build(&mut self, snapshot: Option<&SnapshotMeta>) -> Result<Self::Store, Self::Error>;
    /// Fails unless a snapshot file is intact.
    fn verify(&mut self, snapshot: &SnapshotMeta) -> Result<(), Self::Error>;
    /// Creates an incomplete store of the configured engine.
    fn record_engine(&mut self) -> Result<(), Self::Error>;
    /// Removes a store or an image.
    fn remove(&mut self, name: &Self::Name) -> Result<(), Self::Error>;
    /// Removes the snapshot files that end after this entry.
    fn remove_snapshots_after(&mut self, index: Index) -> Result<(), Self::Error>;
}

/// Why a store cannot be used.
#[derive(Debug)]
pub enum Problem<N, E> {
    /// It ends at this entry, and the log has purged the next one.
    Behind(N, EntryId),
    /// It is corrupt.
    Damaged(E),
}

/// The store with the member's state.
pub struct Chosen<D: Stores> {
    /// Its entry in the directory.
    pub listed: Listed<D::Name>,
    /// The open store.
    pub store: D::Store,
    /// What it records.
    pub header: Header,
    /// Whether it has entries that the log has lost.
    pub log_is_short: bool,
}

/// What the search of a directory has found.
pub struct Search<D: Stores> {
    /// The best store.
    pub chosen: Option<Chosen<D>>,
    /// The problems of those that were tried before it.
    pub problems: Vec<Problem<D::Name, D::Error>>,
}

/// Why a member does not start. Only after `Failed` may the directory have changed.
#[derive(Debug)]
pub enum Refusal<N, E> {
    /// The disk has failed.
    Failed(E),
    /// The store has this entry, and the log has lost it.
    LogIsShort(EntryId),
    /// The log names a checkpoint, and no store has it.
    Missing(Vec<Problem<N, E>>),
    /// This store has so many bytes that they exceed the quota in memory.
    TooLarge(N, u64),
}

impl<N, E> From<E> for Refusal<N, E> {
    fn from(error: E) -> Self {
        Refusal::Failed(error)
    }
}

/// The configured engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Engine {
    /// In memory, with a quota of this many bytes.
    InMemory(u64),
    /// On disk.
    OnDisk,
}

/// The stores in the order to try them: those that need no conversion first, and then the newest.
pub fn candidates<D: Stores>(stores: &D) -> Result<Vec<Listed<D::Name>>, D::Error> {
    let mut listed = stores.list()?;
    listed.sort_by_key(|listed| (!listed.is_configured, Reverse(listed.name.clone())));
    Ok(listed)
}

/// Finds the first store that the log continues, or that shows the log to be short. It changes nothing.
pub fn search<R: Rules, D: Stores>(stores: &D, log: &Durable<impl Clone>) -> Result<Search<D>, D::Error> {
    let mut problems = Vec::new();
    for listed in candidates(stores)? {
        // Opening an image reads all of it, so its name decides first.
        if listed.image_end.is_some_and(|last| fitness::<R, _>(last, false, log) != Fitness::Usable) {
            continue;
        }
        let (store, header) = match stores.open(&listed.name) {
            Opened::Complete(store, header) if header.is_of_this_log => (store, header),
            // The entries of another log have the same ids, but other commands.
            Opened::Complete(..) | Opened::Incomplete => continue,
            Opened::Damaged(error) => {
                problems.push(Problem::Damaged(error));
                continue;
            }
            // The store may be intact, so no other may take its place.
            Opened::Unavailable(error) => return Err(error),
        };
        match fitness::<R, _>(header.applied, header.was_live, log) {
            Fitness::Behind => problems.push(Problem::Behind(listed.name, header.applied)),
            Fitness::Uninstalled => {}
            verdict => {
                let log_is_short = verdict == Fitness::LogIsShort;
                return Ok(Search { chosen: Some(Chosen { listed, store, header, log_is_short }), problems });
            }
        }
    }
    Ok(Search { chosen: None, problems })
}

/// Opens the configured engine at or after the log's snapshot, and removes all other stores.
pub fn open<D: StoresMut>(
    stores: &mut D,
    log: &Durable<impl Clone>,
    engine: Engine,
) -> Result<D::Store, Refusal<D::Name, D::Error>> {
    let snapshot = &log.snapshot;
    let needs_store = is_checkpoint(snapshot);
    // A member in memory starts from its snapshot file, if it has one.
    let uses_store = needs_store || engine == Engine::OnDisk;
    let Search { chosen, problems } = if uses_store {
        search::<Shipped, D>(stores, log)?
    } else {
        Search { chosen: None, problems: Vec::new() }
    };

    let opened = match chosen {
        Some(chosen) if chosen.log_is_short => return Err(Refusal::LogIsShort(chosen.header.applied)),
        Some(chosen) if chosen.listed.is_configured => chosen.store,
        Some(Chosen { listed: Listed { name, .. }, store, header, .. }) => {
            if matches!(engine, Engine::InMemory(quota_bytes) if header.size_bytes > quota_bytes) {
                return Err(Refusal::TooLarge(name, header.size_bytes));
            }
            // An earlier attempt may have left most of a new store.
            remove_all_except(stores, Some(&name))?;
            stores.convert(&name, store)?
        }
        None if needs_store => return Err(Refusal::Missing(problems)),
        None if snapshot.last.index == Index::ZERO => stores.build(None)?,
        None => {
            if engine == Engine::OnDisk {
                make_space(stores, snapshot)?;
            }
            stores.build(Some(snapshot))?
        }
    };

    let kept = stores.name_of(&opened).filter(|_| uses_store);
    assert_eq!(kept.is_some(), uses_store, "the directory keeps the state");
    remove_all_except(stores, kept.as_ref())?;
    // A crash came between the renaming of such a file and its record in the log.
    stores.remove_snapshots_after(snapshot.last.index)?;
    Ok(opened)
}

fn remove_all_except<D: StoresMut>(stores: &mut D, kept: Option<&D::Name>) -> Result<(), D::Error> {
    for Listed { name, .. } in stores.list()? {
        if Some(&name) != kept {
            stores.remove(&name)?;
        }
    }
    Ok(())
}

/// Makes space for a store that is built from a snapshot file, because none of those in the directory can be used.
fn make_space<D: StoresMut>(stores: &mut D, snapshot: &SnapshotMeta) -> Result<(), D::Error> {
    if stores.list()?.is_empty() {
        return Ok(());
    }
    // If the file is damaged, an older store is the best that this member has.
    stores.verify(snapshot)?;
    remove_all_except(stores, None)?;
    // The next start must find the engine even if the new store does not fit.
    stores.record_engine()
}
