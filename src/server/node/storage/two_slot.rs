//! A small file that is updated atomically and in place.
//!
//! The file has two slots, which are written in turn. A crash can corrupt only the slot that is being written. The other
//! one then holds the previous content.
//!
//! ```text
//! slot    sequence u64  length u32  crc32c u32 of these two and the content  content  zeros up to 4096
//! ```

use std::io;

use crate::core::codec::{Crc32c, Reader, Writer};
use crate::server::node::storage::corruption::{Corruption, Kind, PUT_BACK};
use crate::server::node::storage::disk::{Disk, DiskFile, explain_overwrite};

const SLOT_BYTES: usize = 4096;

/// The size of a slot's header.
const HEADER_BYTES: usize = 16;

/// The file, open for writing.
#[derive(Debug)]
pub(crate) struct TwoSlotFile<F> {
    file: F,
    /// The sequence number of the latest content. Its parity selects the slot.
    sequence: u64,
    /// Both slots have only zeros from this offset on, so a write can end there.
    used_bytes: usize,
}

impl<F: DiskFile> TwoSlotFile<F> {
    /// Durably creates the file with this content, replacing any existing one.
    ///
    /// # Errors
    /// The disk failed or is full, or the content is too long.
    pub(crate) fn create(
        disk: &impl Disk<File = F>,
        name: &str,
        content: &[u8],
    ) -> io::Result<TwoSlotFile<F>> {
        let writing = format!("{name}-writing");
        let mut file = disk.create(&writing)?;
        file.write_at(0, &[0; 2 * SLOT_BYTES])?;
        let mut slots = TwoSlotFile { file, sequence: 0, used_bytes: 0 };
        slots.set(content)?;
        disk.rename(&writing, name)?;
        disk.sync_names()?;
        Ok(slots)
    }

    /// Opens the file and returns its latest content, or nothing if it does not exist.
    ///
    /// # Errors
    /// Both slots are corrupt, or the file cannot be read.
    pub(crate) fn open(
        disk: &impl Disk<File = F>,
        name: &str,
    ) -> io::Result<Option<(TwoSlotFile<F>, Vec<u8>)>> {
        let Some((file, bytes)) = read(disk, name)? else { return Ok(None) };
        let latest = bytes.chunks(SLOT_BYTES).filter_map(Slot::decode).max_by_key(|slot| slot.sequence);
        let Some(Slot { sequence, content }) = latest else {
            let file = name.to_owned();
            let reason = "both slots of the file are corrupt".to_owned();
            return Err(
                Corruption { kind: Kind::Altered, file, offset_bytes: 0, reason, remedy: PUT_BACK }.into()
            );
        };
        let used_bytes = bytes.chunks(SLOT_BYTES).map(length_without_zeros).max().unwrap_or(0);
        Ok(Some((TwoSlotFile { file, sequence, used_bytes }, content.to_vec())))
    }

    /// As [`open`](TwoSlotFile::open), for a file that is never synced and that a member can do without. One that cannot
    /// be used counts as missing.
    pub(crate) fn open_if_usable(
        disk: &impl Disk<File = F>,
        name: &str,
    ) -> Option<(TwoSlotFile<F>, Vec<u8>)> {
        match TwoSlotFile::open(disk, name) {
            Ok(found) => found,
            // A power failure may corrupt both slots.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            Err(error) => {
                tracing::warn!("going on without the file {name}: {error}");
                None
            }
        }
    }

    /// Makes the content that [`open`](TwoSlotFile::open) has returned durable, before the other slot is overwritten.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn make_durable(&mut self, content: &[u8]) -> io::Result<()> {
        // A sync alone would skip the pages of an earlier sync that failed, which Linux keeps and marks as clean.
        self.write_slot(self.sequence, content)?;
        self.file.sync().map_err(explain_overwrite)
    }

    /// Changes the content, durably.
    ///
    /// # Errors
    /// The content is too long, and nothing has changed; or the disk failed: it holds the old content or the new one, and
    /// must not be written any more.
    pub(crate) fn set(&mut self, content: &[u8]) -> io::Result<()> {
        self.write(content)?;
        self.file.sync().map_err(explain_overwrite)
    }

    /// Changes the content without a sync. A power failure before the next sync may corrupt both slots.
    ///
    /// # Errors
    /// As for [`set`](TwoSlotFile::set).
    pub(crate) fn write(&mut self, content: &[u8]) -> io::Result<()> {
        if content.len() > SLOT_BYTES - HEADER_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                "too many members: the record does not fit in its 4096-byte slot",
            ));
        }
        self.write_slot(self.sequence + 1, content)
    }

    fn write_slot(&mut self, sequence: u64, content: &[u8]) -> io::Result<()> {
        self.used_bytes = self.used_bytes.max(HEADER_BYTES + content.len());
        let mut slot = Vec::with_capacity(self.used_bytes);
        slot.put_u64(sequence);
        slot.put_count(content.len());
        slot.put_u32(checksum(sequence, content));
        slot.extend_from_slice(content);
        slot.resize(self.used_bytes, 0);
        assert!(slot.len() <= SLOT_BYTES, "a write must not reach the slot with the previous content");
        let offset = sequence % 2 * SLOT_BYTES as u64;
        self.file.write_at(offset, &slot).map_err(explain_overwrite)?;
        self.sequence = sequence;
        Ok(())
    }
}

/// Opens and reads the file. A file of the wrong length reads as zeros.
fn read<D: Disk>(disk: &D, name: &str) -> io::Result<Option<(D::File, Vec<u8>)>> {
    let file = match disk.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; 2 * SLOT_BYTES];
    if file.length_bytes()? == bytes.len() as u64 {
        file.read_at(0, &mut bytes)?;
    }
    Ok(Some((file, bytes)))
}

/// Whether one slot is corrupt and the other valid. The valid one may then be out of date.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn is_half_damaged(disk: &impl Disk, name: &str) -> io::Result<bool> {
    let Some((_, bytes)) = read(disk, name)? else { return Ok(false) };
    let mut has_valid = false;
    let mut has_corrupt = false;
    for slot in bytes.chunks(SLOT_BYTES) {
        if Slot::decode(slot).is_some() {
            has_valid = true;
        } else if length_without_zeros(slot) > 0 {
            // A new file has one slot of zeros, so only other bytes show corruption.
            has_corrupt = true;
        }
    }
    Ok(has_valid && has_corrupt)
}

/// The length of a slot without the zeros at its end.
fn length_without_zeros(slot: &[u8]) -> usize {
    slot.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn checksum(sequence: u64, content: &[u8]) -> u32 {
    let mut salt = Vec::with_capacity(16);
    salt.put_u64(sequence);
    salt.put_u64(content.len() as u64);
    Crc32c::new().update(&salt).update(content).finish()
}

/// A valid slot.
struct Slot<'a> {
    sequence: u64,
    content: &'a [u8],
}

impl Slot<'_> {
    fn decode(bytes: &[u8]) -> Option<Slot<'_>> {
        let mut reader = Reader::new(bytes);
        let sequence = reader.u64().ok()?;
        let length = reader.u32().ok()?;
        let expected = reader.u32().ok()?;
        let content = reader.take(length as usize).ok()?;
        // The first write has sequence number 1, so a slot with 0 was never written.
        if sequence == 0 || checksum(sequence, content) != expected {
            return None;
        }
        Some(Slot { sequence, content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::random::Random;
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

    /// Whatever a crash interrupts, what was there last is there, or what was being set.
    #[test]
    fn a_crash_leaves_the_old_content_or_the_new_one() {
        let content = |round: u8| vec![round; 700];
        for crash_at in 1..=20 {
            let disk = SimulatedDisk::new();
            let mut slots = TwoSlotFile::create(&&disk, "it", &content(0)).expect("the disk works");
            disk.fail_at(disk.operations() + crash_at, Fault::PowerLoss);
            let failed = (1..=20).find(|round| slots.set(&content(*round)).is_err()).expect("the power goes");
            disk.crash(&mut Random::new(crash_at));
            let (mut slots, found) =
                TwoSlotFile::open(&&disk, "it").expect("it is intact").expect("it is there");
            assert!(found == content(failed) || found == content(failed - 1), "crash at {crash_at}");
            slots.set(&content(99)).expect("the disk works");
            assert_eq!(
                TwoSlotFile::open(&&disk, "it").expect("it is intact").expect("it is there").1,
                content(99)
            );
        }
    }

    #[test]
    fn shorter_content_leaves_only_zeros_behind_it() {
        for reopens in [false, true] {
            let disk = SimulatedDisk::new();
            let mut slots = TwoSlotFile::create(&&disk, "it", &[7; 700]).expect("the disk works");
            if reopens {
                (slots, _) = TwoSlotFile::open(&&disk, "it").expect("it is intact").expect("it is there");
            }
            slots.set(b"a").expect("the disk works");
            slots.set(b"b").expect("the disk works");
            let (_, bytes) = read(&&disk, "it").expect("the disk works").expect("it is there");
            for slot in bytes.chunks(SLOT_BYTES) {
                assert!(slot[HEADER_BYTES + 1..].iter().all(|byte| *byte == 0), "reopens: {reopens}");
            }
        }
    }

    #[test]
    fn a_damaged_place_is_passed_over_and_two_are_refused() {
        let disk = SimulatedDisk::new();
        assert!(TwoSlotFile::open(&&disk, "it").expect("the disk works").is_none());
        let mut slots = TwoSlotFile::create(&&disk, "it", b"old").expect("the disk works");
        slots.set(b"new").expect("the disk works");
        assert!(slots.set(&[0; SLOT_BYTES]).is_err());
        // The sequence numbers are 1 and 2, so the later content is in the first place.
        assert!(!is_half_damaged(&&disk, "it").expect("the disk works"));
        disk.damage("it", |bytes| bytes[HEADER_BYTES] ^= 1);
        assert!(is_half_damaged(&&disk, "it").expect("the disk works"));
        assert_eq!(TwoSlotFile::open(&&disk, "it").expect("one is intact").expect("it is there").1, b"old");
        disk.damage("it", |bytes| bytes[SLOT_BYTES + HEADER_BYTES] ^= 1);
        let refused = TwoSlotFile::open(&&disk, "it").expect_err("none is intact").to_string();
        assert!(refused.contains("both slots of the file are corrupt"), "{refused}");
    }
}
