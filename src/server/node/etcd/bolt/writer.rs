//! Writes a bbolt file from rows that arrive in order.
//!
//! Each bucket is built from its leaves upwards, so the writer holds one unfinished node for each level of the tree.
//! The file has no free pages and no list of them, which bbolt allows.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::mem;

use super::{BRANCH, ELEMENT_BYTES, LEAF, MAGIC, PAGE_HEADER_BYTES, VERSION, fnv1a};

const PAGE_BYTES: usize = 4096;
const BUFFER_BYTES: usize = 1 << 20;

/// The kind of pages 0 and 1.
const META: u64 = 4;
const META_PAGES: u64 = 2;

/// The flag of a leaf element whose value is a bucket.
const IS_BUCKET: u64 = 1;

const NO_FREE_LIST: u64 = u64::MAX;

/// The least number of elements of a node other than the root. bbolt panics when it merges the only child of a branch.
const ELEMENTS_MIN: usize = 2;

struct Element {
    key: Vec<u8>,
    /// Is empty in a branch.
    value: Vec<u8>,
    /// The flags in a leaf, and the child's page in a branch.
    word: u64,
}

fn node_bytes(node: &[Element]) -> usize {
    let sizes = node.iter().map(|element| ELEMENT_BYTES + element.key.len() + element.value.len());
    PAGE_HEADER_BYTES + sizes.sum::<usize>()
}

/// Appends numbers, each with its length in bytes.
fn put_numbers(out: &mut Vec<u8>, numbers: &[(u64, usize)]) {
    for (number, length) in numbers {
        out.extend_from_slice(&number.to_le_bytes()[..*length]);
    }
}

/// A database under construction.
pub(in crate::server::node::etcd) struct Writer<'a> {
    out: BufWriter<&'a File>,
    pages: u64,
    /// The unfinished nodes of the current bucket, beginning with the leaf.
    nodes: Vec<Vec<Element>>,
    /// The root page of each finished bucket.
    buckets: BTreeMap<&'static str, u64>,
}

impl<'a> Writer<'a> {
    /// Begins the first bucket in an empty file.
    pub(in crate::server::node::etcd) fn new(file: &'a File) -> io::Result<Writer<'a>> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
        out.write_all(&[0; META_PAGES as usize * PAGE_BYTES])?;
        Ok(Writer { out, pages: META_PAGES, nodes: vec![Vec::new()], buckets: BTreeMap::new() })
    }

    pub(in crate::server::node::etcd) fn size_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Adds a row to the current bucket. Its key must be greater than the previous one.
    pub(in crate::server::node::etcd) fn put(&mut self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        self.push(0, Element { key: key.to_vec(), value, word: 0 })
    }

    /// Names the current bucket, and begins the next one.
    pub(in crate::server::node::etcd) fn end_bucket(&mut self, name: &'static str) -> io::Result<()> {
        let root = self.end_tree()?;
        let earlier = self.buckets.insert(name, root);
        assert!(earlier.is_none(), "a second bucket of one name would hide the first");
        Ok(())
    }

    /// Writes the list of buckets and the meta pages. Returns the size of the file.
    pub(in crate::server::node::etcd) fn finish(mut self) -> io::Result<u64> {
        assert!(
            self.nodes.iter().all(Vec::is_empty),
            "the rows of an unnamed bucket would be taken for buckets"
        );
        for (name, root) in mem::take(&mut self.buckets) {
            let mut value = Vec::new();
            put_numbers(&mut value, &[(root, 8), (0, 8)]);
            self.push(0, Element { key: name.into(), value, word: IS_BUCKET })?;
        }
        let root = self.end_tree()?;
        self.out.rewind()?;
        for id in 0..META_PAGES {
            let mut page = Vec::new();
            put_numbers(&mut page, &[(id, 8), (META, 2), (0, 2), (0, 4)]);
            put_numbers(&mut page, &[(MAGIC, 4), (VERSION, 4), (PAGE_BYTES as u64, 4), (0, 4)]);
            put_numbers(&mut page, &[(root, 8), (0, 8), (NO_FREE_LIST, 8), (self.pages, 8), (id, 8)]);
            let checksum = fnv1a(&page[PAGE_HEADER_BYTES..]);
            put_numbers(&mut page, &[(checksum, 8)]);
            page.resize(PAGE_BYTES, 0);
            self.out.write_all(&page)?;
        }
        self.out.flush()?;
        Ok(self.size_bytes())
    }

    /// A node that has outgrown its page is split only when another element arrives. Both parts then have enough.
    fn push(&mut self, height: usize, element: Element) -> io::Result<()> {
        if height == self.nodes.len() {
            self.nodes.push(Vec::new());
        }
        let node = &mut self.nodes[height];
        if node.len() > ELEMENTS_MIN && node_bytes(node) > PAGE_BYTES {
            let rest = node.split_off(node.len() + 1 - ELEMENTS_MIN);
            let full = mem::replace(node, rest);
            self.write_child(height, full)?;
        }
        self.nodes[height].push(element);
        Ok(())
    }

    /// Writes the unfinished nodes, and returns the page of the root.
    fn end_tree(&mut self) -> io::Result<u64> {
        let mut height = 0;
        loop {
            let node = mem::take(&mut self.nodes[height]);
            if height + 1 == self.nodes.len() {
                self.nodes.truncate(1);
                return self.write_node(height, &node);
            }
            self.write_child(height, node)?;
            height += 1;
        }
    }

    fn write_child(&mut self, height: usize, mut node: Vec<Element>) -> io::Result<()> {
        let page = self.write_node(height, &node)?;
        self.push(height + 1, Element { key: node.swap_remove(0).key, value: Vec::new(), word: page })
    }

    /// Returns the first page of the node.
    fn write_node(&mut self, height: usize, node: &[Element]) -> io::Result<u64> {
        let id = self.pages;
        let pages = node_bytes(node).div_ceil(PAGE_BYTES);
        let kind = if height == 0 { LEAF } else { BRANCH };
        let mut page = Vec::with_capacity(pages * PAGE_BYTES);
        put_numbers(&mut page, &[(id, 8), (kind, 2), (node.len() as u64, 2), (pages as u64 - 1, 4)]);
        let mut key_at = PAGE_HEADER_BYTES + node.len() * ELEMENT_BYTES;
        for Element { key, value, word } in node {
            let offset = (key_at - page.len()) as u64;
            let key_bytes = key.len() as u64;
            if kind == LEAF {
                put_numbers(&mut page, &[(*word, 4), (offset, 4), (key_bytes, 4), (value.len() as u64, 4)]);
            } else {
                put_numbers(&mut page, &[(offset, 4), (key_bytes, 4), (*word, 8)]);
            }
            key_at += key.len() + value.len();
        }
        for Element { key, value, .. } in node {
            page.extend_from_slice(key);
            page.extend_from_slice(value);
        }
        page.resize(pages * PAGE_BYTES, 0);
        self.out.write_all(&page)?;
        self.pages += pages as u64;
        Ok(id)
    }
}
