//! The bounds on a member's files.

use std::io;

use super::history::last_committed;
use super::member::{Context, Member};
use super::{Property, Stop};
use crate::lab::bench::scratch::disk_bytes;
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{archive_of, image_end, is_snapshot, segment_number, store_of};

/// What a store may take beside its content.
const STORE_OVERHEAD_BYTES: u64 = 2 << 20;

/// A store takes at most this multiple of the data that it must hold. redb copies on write, and doubles its file.
const STORE_FACTOR: u64 = 8;

/// A log without entries has at most the segment that it writes, one purged segment and a header.
const IDLE_SEGMENTS_MAX: usize = 3;

/// The most data that the live store has had to hold since its last rewrite.
#[derive(Debug, Default)]
pub(super) struct Demand {
    peak_bytes: u64,
    /// What was flushed while the current reads kept their views, which keep the pages that it has replaced.
    pinned_bytes: u64,
    /// The disk space of the live store when it was last measured.
    store_bytes: u64,
}

/// The names of the files of one kind, and the space that they take.
fn measure(disk: &AnyDisk, is_of_kind: impl Fn(&str) -> bool) -> io::Result<(Vec<String>, u64)> {
    let mut names = disk.names()?;
    names.retain(|name| is_of_kind(name));
    let mut size_bytes = 0;
    for name in &names {
        size_bytes += match disk.path().map(|path| path.join(name)) {
            Some(path) if path.is_dir() => disk_bytes(&path),
            _ => disk.open(name)?.length_bytes()?,
        };
    }
    Ok((names, size_bytes))
}

impl Demand {
    /// Checks the bounds that hold after every step.
    pub(super) fn check(&mut self, member: &Member, context: &Context<'_>) -> Result<(), Stop> {
        let disk = &member.disk.disk;
        let (archived, archive_bytes) = measure(disk, |name| archive_of(name).is_some())?;
        Property::SpaceBounded.require(archive_bytes <= context.sizes.archive_bytes, || {
            format!("the archive takes {archive_bytes} bytes, more than its budget: {archived:?}")
        })?;

        let Some(writer) = &member.writer else { return Ok(()) };
        let (_, store_bytes) = measure(disk, |name| name == writer.name())?;
        // A read keeps every page that is replaced after it began, so growth under a read is no leak.
        if !member.readers.is_empty() {
            self.pinned_bytes += store_bytes.saturating_sub(self.store_bytes);
        }
        self.store_bytes = store_bytes;
        self.peak_bytes = self.peak_bytes.max(member.machine.engine().size_bytes());
        let limit_bytes = STORE_OVERHEAD_BYTES + STORE_FACTOR * self.peak_bytes + self.pinned_bytes;
        Property::SpaceBounded.require(store_bytes <= limit_bytes, || {
            format!("{} takes {store_bytes} bytes for at most {} of content", writer.name(), self.peak_bytes)
        })
    }
}

impl Member {
    /// Ends all long work, frees what can be freed, and checks that little is left. The disk must not fail meanwhile.
    pub(super) fn shrink(&mut self, context: &mut Context<'_>) -> Result<Demand, Stop> {
        while !self.readers.is_empty() {
            self.end_read(context)?;
        }
        if let Some(mut copying) = self.copying.take() {
            copying.discard_copy()?;
        }
        let missing =
            context.highest_uncommitted.0.saturating_sub(last_committed(&context.promises.log).index.0);
        self.append(missing + 1, context)?;
        self.apply(u64::MAX, context)?;
        self.sweep(usize::MAX)?;
        self.snapshot(0, context)?;
        self.flush(context)?;
        if let Some(writer) = &mut self.writer {
            // A rewrite that is under way has copied rows that are gone by now.
            writer.cancel_rewrite()?;
        }
        self.rewrite(context)?;
        while self.writer.as_ref().is_some_and(|writer| writer.is_rewriting()) {
            self.rewrite(context)?;
        }
        self.end_step()?;
        self.release_log()?;
        self.check_little_is_left(context)?;
        Ok(Demand::default())
    }

    pub(super) fn images(&self) -> io::Result<Vec<String>> {
        let (images, _) = measure(&self.disk.disk, |name| image_end(name).is_some())?;
        Ok(images)
    }

    /// Checks that a copy which did not fit has left no image on the full disk.
    pub(super) fn check_no_new_image(&self, before: &[String]) -> Result<(), Stop> {
        let images = self.images()?;
        Property::SpaceBounded.require(images == before, || format!("a discarded copy leaves {images:?}"))
    }

    fn check_little_is_left(&self, context: &mut Context<'_>) -> Result<(), Stop> {
        let disk = &self.disk.disk;
        let require = |holds: bool, names: &[String]| {
            Property::SpaceBounded.require(holds, || format!("an idle member keeps {names:?}"))
        };
        let (stores, _) = measure(disk, |name| store_of(name).is_some())?;
        require(stores.len() == usize::from(self.writer.is_some()), &stores)?;
        let (snapshots, _) = measure(disk, |name| is_snapshot(name) || image_end(name).is_some())?;
        require(snapshots.len() <= 1, &snapshots)?;
        let (segments, _) =
            measure(disk, |name| segment_number(name).is_some() || archive_of(name).is_some())?;
        require(segments.len() <= IDLE_SEGMENTS_MAX, &segments)?;
        context.situations.count("checks_of_an_idle_member");
        Ok(())
    }
}
