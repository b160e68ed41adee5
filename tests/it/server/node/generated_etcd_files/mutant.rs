//! A data directory of etcd with a few faults, and the properties of its readers.
//!
//! The files are built from valid rows and records. A fault changes one of those, a number of the format, or any byte.
//! The checksums are computed afterwards, so most faults get past them. The fuzzer in `tests/fuzz` compiles this file
//! too, so it imports only `dkv`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use dkv::auth::Accounts;
use dkv::codec::crc32c;
use dkv::geo;
use dkv::machine::{Machine, QuotaState, RateLimit, Settings, Snapshot};
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::{EngineKind, EngineOptions, StoredEngine};
use dkv::policy::EtcdReadings;

const MEMBER: &str = r#"{"id":7,"peerURLs":["http://127.0.0.1:1"],"name":"a"}"#;
const FINGERPRINT: &str = r#"{"transaction":1,"size_bytes":4096,"modified_seconds":1,"checksum":1}"#;

/// The kinds of page.
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
const META: u64 = 4;

/// A key and its value.
type Row = (Vec<u8>, Vec<u8>);

/// Turns the input into decisions. After its end every decision is 0, which adds no fault.
struct Choices<'a>(std::slice::Iter<'a, u8>);

impl Choices<'_> {
    fn below(&mut self, bound: usize) -> usize {
        let width = if bound <= 256 { 1 } else { 3 };
        let drawn =
            self.0.by_ref().take(width).fold(0_usize, |drawn, byte| (drawn << 8) | usize::from(*byte));
        drawn % bound.max(1)
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// Another number for a place that holds `old`.
    fn number(&mut self, old: u64) -> u64 {
        let edge = match self.below(4) {
            0 => old,
            1 => self.below(40) as u64,
            2 => self.pick(&[0, 1 << 15, 1 << 31, 1 << 32, 1 << 62, 1 << 63]),
            _ => 1 << self.below(64),
        };
        edge.wrapping_add_signed(self.pick(&[-1, 0, 1]))
    }

    fn change_bytes(&mut self, bytes: &mut Vec<u8>) {
        let at = self.below(bytes.len());
        let number = self.number(bytes.get(at).copied().unwrap_or_default().into());
        match self.below(8) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, number as u8),
            2 => overwrite(bytes, at, &number.to_be_bytes()),
            3 => overwrite(bytes, at, &number.to_le_bytes()),
            4 => overwrite(bytes, at, &number.to_le_bytes()[..4]),
            _ => overwrite(bytes, at, &[number as u8]),
        }
    }

    /// Changes a field if the bytes are a protobuf message, and otherwise any part of them.
    fn change_value(&mut self, bytes: &mut Vec<u8>) {
        let Some(mut fields) = decode(bytes).filter(|fields| !fields.is_empty() && self.below(8) < 7) else {
            return self.change_bytes(bytes);
        };
        let at = self.below(fields.len());
        match (self.below(8), &mut fields[at].1) {
            (0, _) => drop(fields.remove(at)),
            (1, _) => fields.push((self.below(8) as u64, Field::Number(self.number(0)))),
            (_, Field::Number(number)) => *number = self.number(*number),
            (2, Field::Bytes(inner)) => inner.resize(self.pick(&[0, 300, 70_000]), b'k'),
            (_, Field::Bytes(inner)) => self.change_value(inner),
        }
        *bytes = encode(&fields);
    }

    /// Removes, repeats, moves or changes an item.
    fn change_list<T: Clone>(&mut self, list: &mut Vec<T>, change: impl FnOnce(&mut Self, &mut T)) {
        if list.is_empty() {
            return;
        }
        let at = self.below(list.len());
        let other = self.below(list.len());
        match self.below(12) {
            0 => drop(list.remove(at)),
            1 => list.insert(other, list[at].clone()),
            2 => list.swap(at, other),
            _ => change(self, &mut list[at]),
        }
    }
}

fn overwrite(bytes: &mut [u8], at: usize, new: &[u8]) {
    bytes.iter_mut().skip(at).zip(new).for_each(|(old, new)| *old = *new);
}

#[derive(Clone)]
enum Field {
    Number(u64),
    Bytes(Vec<u8>),
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    let digits = bytes.split_off(..length)?;
    Some(digits.iter().rfold(0, |number, digit| (number << 7) | u64::from(digit & 0x7f)))
}

fn encode(fields: &[(u64, Field)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, field) in fields {
        match field {
            Field::Number(number) => {
                put_varint(&mut out, tag << 3);
                put_varint(&mut out, *number);
            }
            Field::Bytes(bytes) => {
                put_varint(&mut out, (tag << 3) | 2);
                put_varint(&mut out, bytes.len() as u64);
                out.extend(bytes);
            }
        }
    }
    out
}

fn decode(mut bytes: &[u8]) -> Option<Vec<(u64, Field)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = take_varint(&mut bytes).filter(|key| *key >= 8)?;
        let number = take_varint(&mut bytes)?;
        let field = match key & 7 {
            0 => Field::Number(number),
            2 => Field::Bytes(bytes.split_off(..usize::try_from(number).ok()?)?.to_vec()),
            _ => return None,
        };
        fields.push((key >> 3, field));
    }
    Some(fields)
}

/// The content of a file, and where the numbers of its format are.
#[derive(Default)]
struct Image {
    bytes: Vec<u8>,
    /// The position and the width of each number.
    numbers: Vec<(usize, usize)>,
}

impl Image {
    /// Appends little-endian numbers, each with its width.
    fn put(&mut self, numbers: &[(u64, usize)]) {
        for (number, width) in numbers {
            self.numbers.push((self.bytes.len(), *width));
            self.bytes.extend(&number.to_le_bytes()[..*width]);
        }
    }

    fn change_number(&mut self, choices: &mut Choices<'_>) {
        let (at, width) = choices.pick(&self.numbers);
        let mut old = [0; 8];
        overwrite(&mut old, 0, &self.bytes[at..at + width]);
        overwrite(&mut self.bytes, at, &choices.number(u64::from_le_bytes(old)).to_le_bytes()[..width]);
    }

    /// Appends the elements of a leaf, and then its rows.
    fn put_leaf(&mut self, id: u64, overflow: u64, rows: &[Row]) {
        self.put(&[(id, 8), (LEAF, 2), (rows.len() as u64, 2), (overflow, 4)]);
        let mut offset = 16 * rows.len() as u64;
        for (key, value) in rows {
            self.put(&[(0, 4), (offset, 4), (key.len() as u64, 4), (value.len() as u64, 4)]);
            offset = offset + (key.len() + value.len()) as u64 - 16;
        }
        for (key, value) in rows {
            self.bytes.extend(key.iter().chain(value));
        }
    }
}

/// A bbolt file under construction.
pub(crate) struct Database {
    image: Image,
    page_bytes: usize,
}

impl Database {
    pub(crate) fn new(page_bytes: usize) -> Database {
        Database { image: Image { bytes: vec![0; 2 * page_bytes], numbers: Vec::new() }, page_bytes }
    }

    /// Fills the last page, and returns the id of the next one.
    fn next_page(&mut self) -> u64 {
        let pages = self.image.bytes.len().div_ceil(self.page_bytes);
        self.image.bytes.resize(pages * self.page_bytes, 0);
        pages as u64
    }

    fn leaf(&mut self, rows: &[Row]) -> u64 {
        let id = self.next_page();
        let bytes: usize = 16 + rows.iter().map(|(key, value)| 16 + key.len() + value.len()).sum::<usize>();
        self.image.put_leaf(id, bytes.div_ceil(self.page_bytes) as u64 - 1, rows);
        id
    }

    /// Writes a leaf, or a branch above two trees. Returns the root.
    fn tree(&mut self, rows: &[Row], leaf_rows: usize) -> u64 {
        if rows.len() <= leaf_rows {
            return self.leaf(rows);
        }
        let (left, right) = rows.split_at(rows.len() / 2);
        let children = [self.tree(left, leaf_rows), self.tree(right, leaf_rows)];
        let id = self.next_page();
        self.image.put(&[(id, 8), (BRANCH, 2), (2, 2), (0, 4)]);
        // A reader that visits every row needs no keys in a branch.
        children.iter().for_each(|child| self.image.put(&[(0, 8), (*child, 8)]));
        id
    }

    /// Returns the value that describes a bucket. A bucket with one row or none is inside that value.
    pub(crate) fn bucket(&mut self, rows: &[Row]) -> Vec<u8> {
        let mut value = Image::default();
        if rows.len() <= 1 {
            value.put(&[(0, 8), (0, 8)]);
            value.put_leaf(0, 0, rows);
        } else {
            value.put(&[(self.tree(rows, 3), 8), (0, 8)]);
        }
        value.bytes
    }

    /// Writes the list of buckets and the meta pages, without their checksums.
    pub(crate) fn end(&mut self, buckets: &[Row]) {
        let root = self.tree(buckets, 6);
        let pages = self.next_page();
        for id in 0..2 {
            let mut meta = Image::default();
            meta.put(&[(id, 8), (META, 2), (0, 6), (0xED0C_DAED, 4), (2, 4), (self.page_bytes as u64, 4)]);
            meta.put(&[(0, 4), (root, 8), (0, 8), (u64::MAX, 8), (pages, 8), (id, 8)]);
            let start = id as usize * self.page_bytes;
            overwrite(&mut self.image.bytes, start, &meta.bytes);
            self.image.numbers.extend(meta.numbers.iter().map(|(at, width)| (start + at, *width)));
        }
    }

    /// Adds the checksums, and returns the file.
    pub(crate) fn seal(self) -> Vec<u8> {
        let mut bytes = self.image.bytes;
        for start in [16, self.page_bytes + 16] {
            let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
            let hash = bytes[start..start + 56].iter().fold(0xCBF2_9CE4_8422_2325, step);
            overwrite(&mut bytes, start + 56, &hash.to_le_bytes());
        }
        bytes
    }
}

/// The rows of a valid database, each after its bucket.
fn valid_rows() -> Vec<(&'static str, Row)> {
    let bytes = |hex: &str| -> Vec<u8> {
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("the text is hexadecimal");
        (0..hex.len()).step_by(2).map(byte).collect()
    };
    let mut rows = vec![
        ("members", (b"7".to_vec(), MEMBER.into())),
        ("meta", (b"consistent_index".to_vec(), 3_u64.to_be_bytes().into())),
    ];
    for line in include_str!("rows.txt").lines().filter(|line| !line.starts_with('#')) {
        let [bucket, key, value] = Vec::from_iter(line.split(' '))[..] else { panic!("not a row: {line}") };
        rows.push((bucket, (bytes(key), bytes(value))));
    }
    rows
}

fn database(choices: &mut Choices<'_>) -> Vec<u8> {
    let mut rows = valid_rows();
    for _ in 0..choices.pick(&[0, 1, 1, 1, 2, 4]) {
        choices.change_list(&mut rows, |choices, (_, (key, value))| match choices.below(6) {
            0 => choices.change_bytes(key),
            _ => choices.change_value(value),
        });
    }
    let mut contents = BTreeMap::from(["alarm", "auth", "key", "lease"].map(|name| (name, Vec::new())));
    for (bucket, row) in rows {
        contents.entry(bucket).or_default().push(row);
    }

    let mut database = Database::new(choices.pick(&[512, 1024, 4096]));
    let mut buckets =
        Vec::from_iter(contents.iter().map(|(name, rows)| (name.as_bytes().to_vec(), database.bucket(rows))));
    let fault = choices.below(12);
    if fault == 1 {
        choices.change_list(&mut buckets, |choices, (_, value)| choices.change_bytes(value));
    }
    database.end(&buckets);
    if (2..=4).contains(&fault) {
        (0..=choices.below(3)).for_each(|_| database.image.change_number(choices));
    }
    let mut bytes = database.seal();
    if fault == 5 {
        choices.change_bytes(&mut bytes);
    }
    bytes
}

/// The type and the data of each record of a sole member's log.
fn valid_records() -> Vec<(u64, Vec<u8>)> {
    use self::Field::{Bytes, Number};
    let entry = |kind, term, index, data| {
        (2, encode(&[(1, Number(kind)), (2, Number(term)), (3, Number(index)), (4, Bytes(data))]))
    };
    vec![
        (4, Vec::new()),
        (1, encode(&[(1, Number(7)), (2, Number(9))])),
        (5, encode(&[(1, Number(0)), (2, Number(0))])),
        entry(1, 1, 1, encode(&[(2, Number(0)), (3, Number(7)), (4, Bytes(MEMBER.into()))])),
        (3, encode(&[(1, Number(2)), (2, Number(7)), (3, Number(1))])),
        entry(0, 2, 2, Vec::new()),
        entry(0, 2, 3, encode(&[(4, Bytes(encode(&[(1, Bytes(b"key".to_vec()))])))])),
        entry(0, 2, 4, encode(&[(2, Bytes(Vec::new()))])),
    ]
}

/// The two files of a log.
fn log(choices: &mut Choices<'_>) -> [Vec<u8>; 2] {
    let mut records = valid_records();
    for _ in 0..choices.pick(&[0, 1, 1, 3]) {
        choices.change_list(&mut records, |choices, (kind, data)| match choices.below(8) {
            0 => *kind = choices.below(7) as u64,
            _ => choices.change_value(data),
        });
    }
    let mut files = [Image::default(), Image::default()];
    let mut summed = Vec::<u8>::new();
    for (at, (kind, data)) in records.into_iter().enumerate() {
        summed.extend(&data);
        let sum = Field::Number(crc32c(&summed).into());
        let record = encode(&[(1, Field::Number(kind)), (2, sum), (3, Field::Bytes(data))]);
        let padding = record.len().next_multiple_of(8) - record.len();
        let file = &mut files[usize::from(at > 4)];
        file.put(&[(record.len() as u64, 7), (0x80 | padding as u64, 1)]);
        file.bytes.extend(record);
        file.bytes.extend(vec![0; padding]);
    }
    // etcd preallocates its files.
    files.iter_mut().for_each(|file| file.put(&[(0, 8), (0, 8)]));
    let file = &mut files[choices.below(2)];
    match choices.below(8) {
        1 => file.change_number(choices),
        2 => choices.change_bytes(&mut file.bytes),
        _ => {}
    }
    files.map(|file| file.bytes)
}

/// Writes the files that the input describes into `data`, and reads them. An empty input describes valid files.
pub(crate) fn check(input: &[u8], data: &Path) -> EtcdReadings {
    let mut choices = Choices(input.iter());
    let database = database(&mut choices);
    let [first, second] = log(&mut choices);
    let mut fingerprint = FINGERPRINT.as_bytes().to_vec();
    choices.change_bytes(&mut fingerprint);
    let files = [
        ("member/snap/db", database),
        ("member/wal/0.wal", first),
        ("member/wal/1.wal", second),
        ("dkv/.from-etcd", fingerprint),
    ];
    for (name, bytes) in files {
        let path = data.join(name);
        fs::create_dir_all(path.parent().expect("the file is in a directory")).expect("the disk works");
        fs::write(path, bytes).expect("the disk works");
    }
    let readings = EtcdReadings::of(data).expect("the disk works");
    if let Ok(snapshot) = &readings.converted {
        assert_usable(snapshot);
    }
    readings
}

/// A damaged database must fail its conversion, and not the member that starts afterwards.
fn assert_usable(snapshot: &[u8]) {
    let snapshot = Snapshot::from_bytes(snapshot).expect("a member loads the converted store");
    let engine = StoredEngine::open(SimulatedDisk::new(), EngineOptions::new(EngineKind::Memory));
    let mut machine: Machine<StoredEngine> = Machine::open(engine.expect("the disk works"));
    machine.restore(snapshot).expect("a member installs the converted store");
    let store = machine.engine();
    Accounts::of(store).expect("a member reads the users");
    Settings::of(store).expect("a member reads the settings");
    QuotaState::all(store).expect("a member reads the quotas");
    RateLimit::all(store).expect("a member reads the rate limits");
    geo::State::of(store).expect("a member reads the links");
}
