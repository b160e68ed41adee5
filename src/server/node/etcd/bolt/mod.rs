//! Reads the top-level buckets of a bbolt file, which is etcd's database. [`writer`] creates such a file.
//!
//! ```text
//! page            id:8  kind:2  count:2  overflow pages:4  element…  keys and values
//! branch element  offset:4  key length:4  child page:8
//! leaf element    flags:4  offset:4  key length:4  value length:4
//! bucket value    root page:8  sequence:8  a leaf page, if the root page is 0
//! meta content    magic:4  version:4  page size:4  flags:4  root bucket:16  free list:8  pages:8  transaction:8  FNV-1a:8
//! ```
//!
//! Numbers are little-endian. An offset counts from its element. Pages 0 and 1 are meta pages, and the one with the later
//! transaction is current.
//!
//! The file is not trusted. A walk reads no page twice and passes on no byte twice, so its time is bounded by the
//! size of the file. It holds one page with its overflow pages, and one bit for each page of the file.

pub(super) mod writer;

use std::fmt::Display;
use std::io;

use crate::server::node::disk::DiskFile;

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;

const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
const PAGE_BYTES_MIN: u64 = 512;

const BRANCH: u64 = 1;
const LEAF: u64 = 2;

/// Takes a key and its value.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

pub(super) fn corrupt(reason: impl Display) -> io::Error {
    let message =
        format!("the etcd database is corrupt: {reason}. Save another snapshot with `etcdctl snapshot save`");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn slice(bytes: &[u8], at: usize, length: usize) -> io::Result<&[u8]> {
    bytes.get(at..).and_then(|rest| rest.get(..length)).ok_or_else(|| corrupt("an element exceeds its page"))
}

fn number(bytes: &[u8], at: usize, length: usize) -> io::Result<u64> {
    Ok(slice(bytes, at, length)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

/// Whether a file begins with page 0 of a database.
pub(super) fn is_database(file: &dyn DiskFile) -> bool {
    let mut start = [0; PAGE_HEADER_BYTES + 4];
    file.read_at(0, &mut start).is_ok()
        && start.starts_with(&[0; 8])
        && start.ends_with(&MAGIC.to_le_bytes()[..4])
}

/// One bit for each page of a database.
struct PageSet(Vec<u64>);

impl PageSet {
    fn new(pages: u64) -> io::Result<PageSet> {
        let words = usize::try_from(pages.div_ceil(64)).map_err(corrupt)?;
        Ok(PageSet(vec![0; words]))
    }

    /// Returns whether the page is new.
    fn insert(&mut self, id: u64) -> bool {
        let word = &mut self.0[(id / 64) as usize];
        let bit = 1 << (id % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

/// A database at one transaction.
pub(super) struct Database<'a> {
    file: &'a dyn DiskFile,
    page_bytes: u64,
    pages: u64,
    root: u64,
    transaction: u64,
}

impl<'a> Database<'a> {
    /// Both meta pages must be valid. Falling back to one of them could silently lose the last transaction.
    pub(super) fn open(file: &'a dyn DiskFile) -> io::Result<Database<'a>> {
        let first = Database::of_meta_page(file, 0)?;
        let second = Database::of_meta_page(file, first.page_bytes)?;
        Ok(if second.transaction > first.transaction { second } else { first })
    }

    fn of_meta_page(file: &'a dyn DiskFile, offset: u64) -> io::Result<Database<'a>> {
        let mut page = [0; PAGE_HEADER_BYTES + META_BYTES];
        let file_bytes = file.length_bytes()?;
        if offset + page.len() as u64 > file_bytes {
            return Err(corrupt("the file is truncated"));
        }
        file.read_at(offset, &mut page)?;
        let meta = &page[PAGE_HEADER_BYTES..];
        let version = number(meta, 4, 4)?;
        let page_bytes = number(meta, 8, 4)?;
        let pages = number(meta, 40, 8)?;
        let checksum = number(meta, 56, 8)?;
        if checksum != fnv1a(&meta[..56]) || page_bytes < PAGE_BYTES_MIN {
            return Err(corrupt("a meta page is invalid"));
        }
        if version != VERSION {
            let reason = format!("dkv cannot read version {version} of bbolt's format: use `dkv import`");
            return Err(io::Error::other(reason));
        }
        // The number of pages bounds all later reads and allocations, so the file must really have them.
        if pages > file_bytes / page_bytes {
            return Err(corrupt("the file is truncated"));
        }
        let root = number(meta, 16, 8)?;
        let transaction = number(meta, 48, 8)?;
        Ok(Database { file, page_bytes, pages, root, transaction })
    }

    /// The size of all pages.
    pub(super) fn size_bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Visits all buckets in order: each one first without a row, and then with each of its rows.
    pub(super) fn for_all(
        &self,
        mut visit: impl FnMut(&str, Option<(&[u8], &[u8])>) -> io::Result<()>,
    ) -> io::Result<()> {
        // All buckets share this set. Otherwise each of many buckets could name one large tree.
        let mut seen = PageSet::new(self.pages)?;
        self.walk(self.root, &mut PageSet::new(self.pages)?, &mut |name, value| {
            let bucket = str::from_utf8(name).map_err(corrupt)?;
            visit(bucket, None)?;
            self.walk_bucket(bucket, value, &mut seen, &mut |key, value| visit(bucket, Some((key, value))))
        })
    }

    /// The number of the latest transaction.
    pub(super) fn transaction(&self) -> u64 {
        self.transaction
    }

    /// The value that describes a bucket, if it exists.
    fn find(&self, bucket: &str) -> io::Result<Option<Vec<u8>>> {
        let mut found = None;
        self.walk(self.root, &mut PageSet::new(self.pages)?, &mut |name, value| {
            if name == bucket.as_bytes() {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Whether a bucket is missing or has no rows.
    pub(super) fn is_empty(&self, bucket: &str) -> io::Result<bool> {
        let Some(value) = self.find(bucket)? else { return Ok(true) };
        let root = match number(&value, 0, 8)? {
            0 => value.get(BUCKET_HEADER_BYTES..).unwrap_or_default().to_vec(),
            root => self.page(root, &mut PageSet::new(self.pages)?)?,
        };
        Ok(elements(&root)?.next().is_none())
    }

    /// As [`for_each`](Database::for_each), for a bucket that may be missing.
    pub(super) fn for_each_if_any(&self, bucket: &str, visit: Visitor<'_>) -> io::Result<()> {
        if self.is_empty(bucket)? { Ok(()) } else { self.for_each(bucket, visit) }
    }

    /// Visits the content of a bucket in the order of its keys. The bucket must exist.
    pub(super) fn for_each(&self, bucket: &str, visit: Visitor<'_>) -> io::Result<()> {
        let value =
            self.find(bucket)?.ok_or_else(|| corrupt(format_args!("the bucket {bucket:?} is missing")))?;
        self.walk_bucket(bucket, &value, &mut PageSet::new(self.pages)?, visit)
    }

    /// Visits the rows of the bucket that `value` describes.
    fn walk_bucket(
        &self,
        bucket: &str,
        value: &[u8],
        seen: &mut PageSet,
        visit: Visitor<'_>,
    ) -> io::Result<()> {
        let mut last = Vec::new();
        let visit: Visitor<'_> = &mut |key, value| {
            if *key <= *last {
                return Err(corrupt(format_args!("the bucket {bucket:?} is out of order")));
            }
            key.clone_into(&mut last);
            visit(key, value)
        };
        match number(value, 0, 8)? {
            0 => visit_leaf(value.get(BUCKET_HEADER_BYTES..).unwrap_or_default(), visit),
            root => self.walk(root, seen, visit),
        }
    }

    fn walk(&self, root: u64, seen: &mut PageSet, visit: Visitor<'_>) -> io::Result<()> {
        let mut pending = vec![root];
        while let Some(id) = pending.pop() {
            let page = self.page(id, seen)?;
            if number(&page, 8, 2)? == BRANCH {
                for element in elements(&page)?.rev() {
                    pending.push(number(&page, element + 8, 8)?);
                }
            } else {
                visit_leaf(&page, visit)?;
            }
        }
        Ok(())
    }

    /// Reads a page with its overflow pages, none of which may be in `seen`.
    fn page(&self, id: u64, seen: &mut PageSet) -> io::Result<Vec<u8>> {
        if id >= self.pages {
            return Err(corrupt(format_args!("page {id} does not exist")));
        }
        let mut header = [0; PAGE_HEADER_BYTES];
        self.file.read_at(id * self.page_bytes, &mut header)?;
        let count = number(&header, 12, 4)? + 1;
        if number(&header, 0, 8)? != id || count > self.pages - id {
            return Err(corrupt(format_args!("page {id} has an invalid header")));
        }
        // A damaged branch may point to its own ancestor, and a walk would then never end.
        for part in id..id + count {
            if !seen.insert(part) {
                return Err(corrupt(format_args!("page {id} is used twice")));
            }
        }
        let mut page = vec![0; usize::try_from(count * self.page_bytes).map_err(corrupt)?];
        self.file.read_at(id * self.page_bytes, &mut page)?;
        Ok(page)
    }
}

/// The position of each element of a page.
fn elements(page: &[u8]) -> io::Result<impl DoubleEndedIterator<Item = usize>> {
    Ok((0..number(page, 10, 2)? as usize).map(|index| PAGE_HEADER_BYTES + index * ELEMENT_BYTES))
}

fn visit_leaf(page: &[u8], visit: Visitor<'_>) -> io::Result<()> {
    if number(page, 8, 2)? != LEAF {
        return Err(corrupt("a page of a bucket is neither a branch nor a leaf"));
    }
    // bbolt writes the keys and values after the elements, without gaps.
    let mut at = PAGE_HEADER_BYTES + elements(page)?.count() * ELEMENT_BYTES;
    for element in elements(page)? {
        let key_offset = number(page, element + 4, 4)? as usize;
        if key_offset != at - element {
            return Err(corrupt("a key is not where its element says"));
        }
        let key_bytes = number(page, element + 8, 4)? as usize;
        let value_bytes = number(page, element + 12, 4)? as usize;
        let key = slice(page, at, key_bytes)?;
        let value = slice(page, at + key_bytes, value_bytes)?;
        at += key.len() + value.len();
        visit(key, value)?;
    }
    Ok(())
}
