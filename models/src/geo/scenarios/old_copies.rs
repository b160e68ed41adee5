//! The scripts in which regions have epochs, and may therefore start from old copies of their directories.
//!
//! No write leaves the list of writes, even if all regions have lost it. So `no_write_lost` fails as soon as a
//! frontier covers a lost put.

use super::Step::*;
use super::{BASE, PAIR, Script};

/// A chain of three regions. Only the middle one has epochs, so the others run the rules of release 0.1.2.
const CHAIN: Script = Script { with_epochs: &[1], clocks: &[10], is_strict: false, ..BASE };

const BOTH: Script = Script { with_epochs: &[0, 1], is_strict: false, ..PAIR };

/// Elections without an old copy change no result. The regions remember only one epoch.
pub(super) const TERMS: Script = Script {
    setup: &[Link(0, 1), Put(0, "/a"), Settle],
    steps: &[Restart(0), Delete(0, "/a"), Restart(0), Put(0, "/b"), Restart(1), Put(1, "/a")],
    sizes: |sizes| {
        sizes.keys_per_step = 1;
        sizes.gaps_max = 1;
    },
    is_strict: true,
    witnesses: &["ends_without_tombstones", "cursor_outlasts_epoch", "cursor_is_unknown"],
    ..BOTH
};

/// The copy lacks a place of its feed that the third region has passed. Another key then takes that place.
pub(super) const FEED: Script = Script {
    setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle, Copy(1), Put(0, "/a"), Settle],
    steps: &[Rollback(1), Put(0, "/b"), Put(0, "/a")],
    final_keys: Some(&["/a", "/b"]),
    witnesses: &["cursor_is_unknown"],
    ..CHAIN
};

/// The copy lacks a write of its own, which any of the others may have.
pub(super) const WRITES: Script = Script {
    setup: &[Link(0, 1), Link(1, 2), Settle, Copy(1)],
    steps: &[Put(1, "/a"), Rollback(1), Put(1, "/b")],
    clocks: &[10, 20],
    witnesses: &["lost_write_returns"],
    ..CHAIN
};

/// The copy has a value whose tombstone both regions have collected since.
pub(super) const DELETES: Script = Script {
    setup: &[Link(0, 1), Run(0, "txn put /a, put /b"), Settle, Copy(0)],
    steps: &[Delete(0, "/a"), Settle, Rollback(0), Delete(1, "/b"), Put(0, "/c")],
    final_keys: Some(&["/c"]),
    ..BOTH
};

/// An operator goes back and forth between two sets of directories, which reach the same terms.
pub(super) const TWICE: Script = Script {
    setup: &[Link(0, 1), Settle, Copy(0)],
    steps: &[Exchange(0), Put(0, "/a"), Exchange(0), Put(0, "/b"), Exchange(0), Delete(0, "/a")],
    witnesses: &["lost_write_returns"],
    ..BOTH
};

/// The first change after each start from the copy is the end of the same lease.
pub(super) const LEASES: Script = Script {
    setup: &[Run(0, "grant 1"), Run(0, "put /a lease 1"), Link(0, 1), Settle, Copy(0)],
    steps: &[Restart(0), Run(0, "revoke 1"), Put(0, "/b"), Rollback(0), Run(0, "revoke 1"), Put(0, "/c")],
    witnesses: &["lost_write_returns"],
    ..BOTH
};

/// The copy has an id and no prefix. It replicates the prefix a second time, with a key that the other has not seen.
pub(super) const BEFORE_LINK: Script = Script {
    setup: &[Tidy(0), Copy(0), Link(0, 1), Put(0, "/a"), Settle],
    steps: &[Rollback(0), Put(0, "/b"), Link(0, 1)],
    final_keys: Some(&["/a", "/b"]),
    ..BOTH
};

/// As [`WRITES`], with all pairs linked, so that a frontier reaches each region in two ways.
pub(super) const ALL_PAIRS: Script = Script {
    with_epochs: &[0, 1, 2],
    setup: &[Link(0, 1), Link(0, 2), Link(1, 2), Settle, Copy(1)],
    clocks: &[10],
    ..WRITES
};
