//! A finite structure: one specification state, packed into a few hundred bytes that are cheap to copy and hash.
//!
//! The elements of a sort are numbers from 0. A relation has one bit per tuple and a function one small number, at
//! the position that its [`Table`] gives.

use dkv_models::support::interned::content_hash;
use dkv_proofs::finite::Sizes;
use dkv_proofs::spec::{Spec, Symbol};

/// An element of a sort, or a truth value (0 or 1).
pub type Element = u8;

/// One specification state: the values of all relations and functions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Structure(Box<[u64]>);

impl Structure {
    /// Reads the value that starts at `bit` and is as wide as `mask`.
    #[inline]
    pub(crate) fn read(&self, bit: u32, mask: u8) -> Element {
        #[allow(clippy::cast_possible_truncation)] // a value is at most one byte wide
        let byte = (self.0[(bit >> 6) as usize] >> (bit & 63)) as u8;
        byte & mask
    }

    #[inline]
    pub(crate) fn write(&mut self, bit: u32, mask: u8, value: Element) {
        let word = &mut self.0[(bit >> 6) as usize];
        *word = *word & !(u64::from(mask) << (bit & 63)) | u64::from(value & mask) << (bit & 63);
    }
}

/// The position of one relation or function within a structure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The name of the relation or function.
    pub name: String,
    /// The position of its first value, in bits.
    pub(crate) first: u32,
    /// The bit mask of one value.
    pub(crate) mask: u8,
    /// For each argument, the size of its sort and its stride in bits.
    pub(crate) arguments: Vec<(Element, u32)>,
}

impl Table {
    /// Returns the position of the value for `tuple`, in bits.
    ///
    /// # Panics
    /// If the tuple has the wrong length, or an element is outside its sort.
    fn bit(&self, tuple: &[Element]) -> u32 {
        assert_eq!(tuple.len(), self.arguments.len(), "wrong number of arguments for {}", self.name);
        tuple.iter().zip(&self.arguments).fold(self.first, |bit, (element, (size, stride))| {
            assert!(element < size, "element {element} is out of range for {}", self.name);
            bit + u32::from(*element) * stride
        })
    }

    /// Returns the value of a function, or the truth value of a relation.
    #[must_use]
    pub fn get(&self, structure: &Structure, tuple: &[Element]) -> Element {
        structure.read(self.bit(tuple), self.mask)
    }

    /// Whether the relation holds for `tuple`.
    #[must_use]
    pub fn holds(&self, structure: &Structure, tuple: &[Element]) -> bool {
        self.get(structure, tuple) != 0
    }

    /// Sets the value for `tuple`.
    pub fn set(&self, structure: &mut Structure, tuple: &[Element], value: Element) {
        structure.write(self.bit(tuple), self.mask, value);
    }

    /// Returns the least last argument that completes `tuple` to a true fact.
    #[must_use]
    pub fn least(&self, structure: &Structure, tuple: &[Element]) -> Option<Element> {
        let mut longer = tuple.to_vec();
        longer.push(0);
        self.last_argument().find(|last| {
            *longer.last_mut().expect("an element was pushed") = *last;
            self.holds(structure, &longer)
        })
    }

    /// Shifts the second argument down by `from`, where the first argument is `owner`. Keeps `count` rows and clears
    /// the rest. This renumbers the writes of a node's disk.
    pub(crate) fn shift_rows(
        &self,
        structure: &mut Structure,
        owner: Element,
        from: Element,
        count: Element,
    ) {
        let (_, owner_stride) = self.arguments[0];
        let (size, stride) = self.arguments[1];
        let first = self.first + u32::from(owner) * owner_stride;
        let width = self.mask.count_ones() as usize;
        let kept = u32::from(count) * stride;
        let moved = u32::from(from) * stride;
        for bit in (0..u32::from(size) * stride).step_by(width) {
            let value = if bit < kept { structure.read(first + bit + moved, self.mask) } else { 0 };
            structure.write(first + bit, self.mask, value);
        }
    }

    /// The elements of the last argument's sort.
    pub fn last_argument(&self) -> std::ops::Range<Element> {
        0..self.arguments.last().map_or(0, |(size, _)| *size)
    }

    /// Iterates over all argument tuples in lexicographic order.
    pub fn tuples(&self) -> impl Iterator<Item = Vec<Element>> + use<> {
        let sizes: Vec<Element> = self.arguments.iter().map(|(size, _)| *size).collect();
        let count = sizes.iter().map(|size| usize::from(*size)).product();
        (0..count).map(move |number: usize| {
            let mut rest = number;
            let mut tuple: Vec<Element> = sizes
                .iter()
                .rev()
                .map(|size| {
                    let element = rest % usize::from(*size);
                    rest /= usize::from(*size);
                    Element::try_from(element).expect("the remainder is below the size of a sort")
                })
                .collect();
            tuple.reverse();
            tuple
        })
    }
}

/// The maximum number of nodes, because a set of nodes is one byte.
pub(crate) const NODES_MAX: usize = 8;

/// All non-empty sets of nodes, as bit sets.
pub(crate) fn sets_of(nodes: usize) -> impl Iterator<Item = u8> {
    (1..1_u16 << nodes.min(NODES_MAX)).map(|set| u8::try_from(set).expect("a set of nodes fits in a byte"))
}

/// The smallest majorities of all nodes.
pub(crate) fn majorities(nodes: usize) -> Vec<u8> {
    sets_of(nodes).filter(|set| set.count_ones() as usize == nodes / 2 + 1).collect()
}

/// The sizes of the sorts, and the position of each table within a structure.
#[derive(Clone, Debug)]
pub struct Layout {
    sizes: Sizes,
    /// The nodes of each quorum, as a bit set.
    pub(crate) quorums: Vec<u8>,
    tables: Vec<Table>,
    words: usize,
}

impl Layout {
    /// Lays out a table for each state symbol and each `free` immutable symbol.
    ///
    /// # Errors
    /// If a sort has no size or too many elements.
    pub fn new(spec: &Spec, sizes: &Sizes, quorums: Vec<u8>) -> Result<Layout, String> {
        if sizes.get("Node").is_some_and(|nodes| *nodes > NODES_MAX) {
            return Err(format!("at most {NODES_MAX} nodes are supported"));
        }
        let mut sizes = sizes.clone();
        sizes.insert("Quorum".to_string(), quorums.len());
        let mut layout = Layout { sizes, quorums, tables: Vec::new(), words: 0 };
        let mut next_bit = 0;
        let is_free = |symbol: &&Symbol| symbol.interpretation.as_deref() == Some("free");
        for symbol in spec.state.iter().chain(spec.immutable.iter().filter(is_free)) {
            let table = layout.table(symbol, &mut next_bit)?;
            layout.tables.push(table);
        }
        layout.words = (next_bit as usize).div_ceil(64);
        Ok(layout)
    }

    /// Lays out the values of `symbol` from the first aligned bit at or after `free`, and moves `free` past them.
    fn table(&self, symbol: &Symbol, free: &mut u32) -> Result<Table, String> {
        let mask = match symbol.result.as_str() {
            "Bool" => 1,
            sort => match self.size(sort)? {
                0..=2 => 1,
                3..=4 => 3,
                5..=16 => 15,
                _ => u8::MAX,
            },
        };
        // Widths are powers of two, so an aligned value never spans two words.
        let width = mask.count_ones();
        let first = free.next_multiple_of(width);
        let mut arguments = Vec::new();
        let mut stride = width;
        for sort in symbol.arguments.iter().rev() {
            let size = self.size(sort)?;
            arguments.push((size, stride));
            stride *= u32::from(size);
        }
        arguments.reverse();
        *free = first + stride;
        Ok(Table { name: symbol.name.clone(), first, mask, arguments })
    }

    /// Returns the number of elements of a sort.
    ///
    /// # Errors
    /// If the sort has no size, or one outside the range of an element.
    pub fn size(&self, sort: &str) -> Result<Element, String> {
        let size = self.sizes.get(sort).ok_or_else(|| format!("the sort {sort} has no size"))?;
        let size = Element::try_from(*size).ok().filter(|size| *size > 0);
        size.ok_or_else(|| format!("the sort {sort} must have 1 to {} elements", Element::MAX))
    }

    /// Looks up the table of a state symbol or a `free` immutable symbol.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Table> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// All tables.
    #[must_use]
    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// Computes a hash for each bit of a structure, from the fact that the bit stands for.
    pub(crate) fn fact_hashes(&self) -> FactHashes {
        let mut bits = vec![0; self.words * 64];
        for table in &self.tables {
            for tuple in table.tuples() {
                for place in 0..table.mask.count_ones() {
                    bits[(table.bit(&tuple) + place) as usize] = content_hash(&(&table.name, &tuple, place));
                }
            }
        }
        let names: Vec<&str> = self.tables.iter().map(|table| table.name.as_str()).collect();
        FactHashes { theory: content_hash(&(names, &self.quorums)), bits }
    }

    /// Returns a structure in which all relations are false and all functions are 0.
    #[must_use]
    pub fn empty(&self) -> Structure {
        Structure(vec![0; self.words].into())
    }
}

/// A hash for each bit of a structure. A fact has the same hash in all layouts with the same theory and quorums.
#[derive(Clone, Debug)]
pub(crate) struct FactHashes {
    theory: u64,
    bits: Vec<u64>,
}

impl FactHashes {
    /// Hashes the true facts of a structure. The result does not depend on how many unused elements the sorts have.
    pub(crate) fn hash(&self, structure: &Structure) -> u64 {
        let mut hash = self.theory;
        for (word, bits) in structure.0.iter().zip(self.bits.as_chunks::<64>().0) {
            let mut left = *word;
            while left != 0 {
                hash = hash.wrapping_add(bits[left.trailing_zeros() as usize]);
                left &= left - 1;
            }
        }
        hash
    }
}
