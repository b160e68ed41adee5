//! The stores of one data directory: creates and opens them.
//!
//! A store is named `store-NUMBER.redb` or `store-NUMBER.fjall`. Each new store gets a higher number.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::blocks::{Blocks, Readers};
use super::btree::BTree;
use super::lsm::Lsm;
use super::monitor::Monitor;
use super::options::{EngineKind, Options};
use super::reclaimer::Reclaimer;
use super::store::{Role, Store, Tree, in_store};
use crate::server::node::storage::disk::any::{AnyDisk, AnyFile};
use crate::server::node::storage::disk::{Disk, create_directory_for_owner};
use crate::server::node::storage::layout::{store_name, store_of};

pub(crate) struct Stores {
    pub(crate) disk: AnyDisk,
    pub(crate) options: Options,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) reclaimer: Arc<Reclaimer>,
    /// The id of the member's log.
    pub(super) log: u64,
    /// Whether a tool inspects the directory. redb's file then stays as it is.
    is_read_only: bool,
    last_number: AtomicU64,
}

impl Stores {
    pub(crate) fn new(disk: AnyDisk, options: Options, log: u64) -> io::Result<Stores> {
        let last_number =
            disk.names()?.iter().filter_map(|name| store_of(name)).map(|(number, _)| number).max();
        let last_number = AtomicU64::new(last_number.unwrap_or(0));
        let monitor = Arc::<Monitor>::default();
        monitor.cache_bytes.store(options.cache_bytes, Ordering::Relaxed);
        let reclaimer = Arc::new(Reclaimer::new(disk.clone(), Arc::clone(&monitor)));
        Ok(Stores { disk, options, monitor, reclaimer, log, is_read_only: false, last_number })
    }

    /// The size of the changes at which a flush begins. It shrinks with the cache.
    pub(crate) fn flush_bytes(&self) -> u64 {
        let cache_bytes = self.monitor.cache_bytes.load(Ordering::Relaxed).min(self.options.cache_bytes);
        Options { cache_bytes, ..self.options }.flush_bytes()
    }

    pub(super) fn read_only(self) -> Stores {
        Stores { is_read_only: true, ..self }
    }

    /// Creates an empty store, whose name is durable.
    pub(super) fn create(&self) -> io::Result<Arc<Store>> {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let name = store_name(number, self.options.kind);
        self.create_named(&name).map_err(|error| {
            // The store has no head, so a start would remove it too.
            drop(self.disk.remove(&name));
            io::Error::new(error.kind(), in_store("create", &name, &error))
        })
    }

    fn create_named(&self, name: &str) -> io::Result<Arc<Store>> {
        if self.options.kind == EngineKind::Fjall {
            create_directory_for_owner(&self.path_of(name)?)?;
        } else {
            self.disk.create(name)?;
        }
        self.disk.sync_names()?;
        self.open(name, self.options.kind)
    }

    pub(super) fn open(&self, name: &str, kind: EngineKind) -> io::Result<Arc<Store>> {
        let monitor = Arc::clone(&self.monitor);
        let cache_bytes = monitor.cache_bytes.load(Ordering::Relaxed);
        let role = Arc::new(Role {
            name: name.to_owned(),
            monitor,
            reclaimer: Arc::downgrade(&self.reclaimer),
            full_disk_pause: self.options.full_disk_pause,
            is_live: false.into(),
            is_closed: false.into(),
            failure: OnceLock::new(),
        });
        let tree: Box<dyn Tree> = if kind == EngineKind::Fjall {
            let options = Options { cache_bytes, ..self.options };
            Box::new(Lsm::open(self.path_of(name)?, Arc::clone(&role), options)?)
        } else {
            let readers = Readers::open(|| self.open_file(name))?;
            let writer = if self.is_read_only { None } else { Some(self.open_file(name)?) };
            let blocks = Blocks::new(Arc::clone(&role), readers, writer, self.options.direct_io)?;
            Box::new(BTree::open(blocks, cache_bytes)?)
        };
        Ok(Arc::new(Store { tree, role }))
    }

    fn open_file(&self, name: &str) -> io::Result<AnyFile> {
        if self.options.direct_io { self.disk.open_direct(name) } else { self.disk.open(name) }
    }

    fn path_of(&self, name: &str) -> io::Result<std::path::PathBuf> {
        let Some(directory) = self.disk.path() else {
            let reason = "fjall needs a directory of the local file system";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        };
        Ok(directory.join(name))
    }
}
