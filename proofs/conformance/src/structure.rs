//! A finite structure: one specification state, packed into a few hundred bytes that are cheap to copy and hash.
//!
//! The elements of a sort are numbers from 0. A relation has one bit per tuple and a function one small number, at
//! the position that its [`Table`] gives.

use dkv_models::support::interned::content_hash;
use dkv_proofs::finite::Sizes;
use dkv_proofs::spec::{Spec, Symbol};

/// An element of a sort, or a truth: 0 or 1.
pub type Element = u8;

/// All facts of one moment.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Structure(Box<[u64]>);

impl Structure {
    /// The value at a bit, of the width that `mask` has.
    #[inline]
    pub(crate) fn read(&self, bit: u32, mask: u8) -> Element {
        #[allow(clippy::cast_possible_truncation)] // what is left is as wide as the mask
        let byte = (self.0[(bit >> 6) as usize] >> (bit & 63)) as u8;
        byte & mask
    }

    #[inline]
    pub(crate) fn write(&mut self, bit: u32, mask: u8, value: Element) {
        let word = &mut self.0[(bit >> 6) as usize];
        *word = *word & !(u64::from(mask) << (bit & 63)) | u64::from(value & mask) << (bit & 63);
    }
}

/// Where the facts of a relation are, or the values of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The relation or function.
    pub name: String,
    /// The bit of its first value.
    pub(crate) first: u32,
    /// As wide as its values.
    pub(crate) mask: u8,
    /// For each argument how many elements its sort has, and how many bits it is from one to the next.
    pub(crate) arguments: Vec<(Element, u32)>,
}

impl Table {
    /// # Panics
    /// An argument is no element of its sort: the sizes are those of another world.
    fn bit(&self, tuple: &[Element]) -> u32 {
        assert_eq!(tuple.len(), self.arguments.len(), "wrong number of arguments for {}", self.name);
        tuple.iter().zip(&self.arguments).fold(self.first, |bit, (element, (size, stride))| {
            assert!(element < size, "element {element} is out of range for {}", self.name);
            bit + u32::from(*element) * stride
        })
    }

    /// The value of a function, or whether a fact holds.
    #[must_use]
    pub fn get(&self, structure: &Structure, tuple: &[Element]) -> Element {
        structure.read(self.bit(tuple), self.mask)
    }

    /// Whether a fact holds.
    #[must_use]
    pub fn holds(&self, structure: &Structure, tuple: &[Element]) -> bool {
        self.get(structure, tuple) != 0
    }

    /// Sets a value or a fact.
    pub fn set(&self, structure: &mut Structure, tuple: &[Element], value: Element) {
        structure.write(self.bit(tuple), self.mask, value);
    }

    /// The least element that makes a fact of a tuple when put at its end.
    #[must_use]
    pub fn least(&self, structure: &Structure, tuple: &[Element]) -> Option<Element> {
        let mut longer = tuple.to_vec();
        longer.push(0);
        self.last_argument().find(|last| {
            *longer.last_mut().expect("it has one more") = *last;
            self.holds(structure, &longer)
        })
    }

    /// Of an element and a row of others, such as a node and the states of its disk: the one at `from` takes the first
    /// place, those behind it follow, and the last places become empty.
    pub(crate) fn move_up(&self, structure: &mut Structure, owner: Element, from: Element, count: Element) {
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

    /// Every tuple, in order.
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
                    Element::try_from(element).expect("it is below a size")
                })
                .collect();
            tuple.reverse();
            tuple
        })
    }
}

/// The most nodes of which a set has a bit each.
pub(crate) const NODES_MAX: usize = 8;

/// All sets of nodes, one bit each.
pub(crate) fn sets_of(nodes: usize) -> impl Iterator<Item = u8> {
    (1..1_u16 << nodes.min(NODES_MAX)).map(|set| u8::try_from(set).expect("it has a bit for each node"))
}

/// The smallest majorities of all nodes.
pub(crate) fn majorities(nodes: usize) -> Vec<u8> {
    sets_of(nodes).filter(|set| set.count_ones() as usize == nodes / 2 + 1).collect()
}

/// Where everything is.
#[derive(Clone, Debug)]
pub struct Layout {
    sizes: Sizes,
    /// Each quorum as the set of its nodes, one bit each.
    pub(crate) quorums: Vec<u8>,
    tables: Vec<Table>,
    words: usize,
}

impl Layout {
    /// The tables of everything that changes, and of what the spec leaves free, for sorts of these sizes and these sets of
    /// nodes.
    ///
    /// # Errors
    /// Says which sort has no size, or too many elements.
    pub fn new(spec: &Spec, sizes: &Sizes, quorums: Vec<u8>) -> Result<Layout, String> {
        if sizes.get("Node").is_some_and(|nodes| *nodes > NODES_MAX) {
            return Err(format!("at most {NODES_MAX} nodes are supported"));
        }
        let mut sizes = sizes.clone();
        sizes.insert("Quorum".to_string(), quorums.len());
        let mut layout = Layout { sizes, quorums, tables: Vec::new(), words: 0 };
        let mut next_bit = 0;
        let is_free = |symbol: &&Symbol| symbol.reading.as_deref() == Some("free");
        for symbol in spec.state.iter().chain(spec.immutable.iter().filter(is_free)) {
            let table = layout.table(symbol, &mut next_bit)?;
            layout.tables.push(table);
        }
        layout.words = (next_bit as usize).div_ceil(64);
        Ok(layout)
    }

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
        // Widths are powers of two, so that no value lies across two words.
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

    /// How many elements a sort has.
    ///
    /// # Errors
    /// Nobody said so, or there are too many.
    pub fn size(&self, sort: &str) -> Result<Element, String> {
        let size = self.sizes.get(sort).ok_or_else(|| format!("the sort {sort} has no size"))?;
        let size = Element::try_from(*size).ok().filter(|size| *size > 0);
        size.ok_or_else(|| format!("the sort {sort} must have 1 to {} elements", Element::MAX))
    }

    /// The table of a relation or function that changes.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Table> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// All tables.
    #[must_use]
    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// What makes a structure of this layout known by its facts.
    pub(crate) fn meanings(&self) -> Meanings {
        let mut bits = vec![0; self.words * 64];
        for table in &self.tables {
            for tuple in table.tuples() {
                for place in 0..table.mask.count_ones() {
                    bits[(table.bit(&tuple) + place) as usize] = content_hash(&(&table.name, &tuple, place));
                }
            }
        }
        let names: Vec<&str> = self.tables.iter().map(|table| table.name.as_str()).collect();
        Meanings { theory: content_hash(&(names, &self.quorums)), bits }
    }

    /// A structure without any fact; all functions are 0.
    #[must_use]
    pub fn empty(&self) -> Structure {
        Structure(vec![0; self.words].into())
    }
}

/// A hash for each fact that there may be, or bit of a function's value, which is the same in every layout of a theory for the
/// same nodes.
#[derive(Clone, Debug)]
pub(crate) struct Meanings {
    theory: u64,
    bits: Vec<u64>,
}

impl Meanings {
    /// The hash of all facts of a structure. Equal ones have the same, however many other elements there are room for.
    pub(crate) fn hash(&self, structure: &Structure) -> u64 {
        let mut hash = self.theory;
        for (word, bits) in structure.0.iter().zip(self.bits.chunks_exact(64)) {
            let mut left = *word;
            while left != 0 {
                hash = hash.wrapping_add(bits[left.trailing_zeros() as usize]);
                left &= left - 1;
            }
        }
        hash
    }
}
