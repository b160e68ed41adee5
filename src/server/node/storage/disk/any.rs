//! A [`Disk`] of any type, so that the engines are compiled once and can be shared between threads.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Disk, DiskFile};

/// A file of an [`AnyDisk`].
pub(crate) struct AnyFile(Box<dyn DiskFile + Send>);

/// A disk whose type is erased.
#[derive(Clone)]
pub(crate) struct AnyDisk(Arc<dyn Disk<File = AnyFile> + Send + Sync>);

struct Boxing<D>(D);

impl AnyDisk {
    pub(crate) fn new<D: Disk<File: Send> + Send + Sync + 'static>(disk: D) -> AnyDisk {
        AnyDisk(Arc::new(Boxing(disk)))
    }
}

/// Implements [`Disk`] by forwarding to field 0, and passing each file through `$wrap`.
macro_rules! forward {
    ($wrap:expr) => {
        type File = AnyFile;

        fn names(&self) -> io::Result<Vec<String>> {
            self.0.names()
        }

        fn open(&self, name: &str) -> io::Result<AnyFile> {
            self.0.open(name).map($wrap)
        }

        fn open_direct(&self, name: &str) -> io::Result<AnyFile> {
            self.0.open_direct(name).map($wrap)
        }

        fn create(&self, name: &str) -> io::Result<AnyFile> {
            self.0.create(name).map($wrap)
        }

        fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            self.0.rename(from, to)
        }

        fn remove(&self, name: &str) -> io::Result<()> {
            self.0.remove(name)
        }

        fn sync_names(&self) -> io::Result<()> {
            self.0.sync_names()
        }

        fn path(&self) -> Option<PathBuf> {
            self.0.path()
        }
    };
}

impl<D: Disk<File: Send + 'static>> Disk for Boxing<D> {
    forward!(|file| AnyFile(Box::new(file)));
}

impl Disk for AnyDisk {
    forward!(std::convert::identity);
}

impl DiskFile for AnyFile {
    fn length_bytes(&self) -> io::Result<u64> {
        self.0.length_bytes()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, bytes)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }

    fn set_length(&mut self, length_bytes: u64) -> io::Result<()> {
        self.0.set_length(length_bytes)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.0.allocated_bytes()
    }

    fn as_local(&self) -> Option<&std::fs::File> {
        self.0.as_local()
    }
}
