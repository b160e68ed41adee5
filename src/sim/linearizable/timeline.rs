//! Checks that the facts about one key are consistent in revision order.
//!
//! A [`Fact`] states that the key was put, deleted, read or absent at a revision. A *gap* is a revision that no known
//! write owns. A write is *unresolved* if it has no response and none of its values were read. It may own any gap
//! above its *floor*, the revision that the store had reached before its call. The rules are:
//!
//! - A value stays until a later fact changes it, or an unresolved write deletes it in a gap after it was last read.
//! - A put over an existing key keeps `create_revision` and increments `version`. Each gap in which an unresolved
//!   write may have put the key can add one more version.
//! - A put of an absent key creates it, unless a write in an earlier gap did.
//!
//! The resulting [`Timeline`] gives the revisions at which each value, or the key's absence, can be observed.
//!
//! Each fact is explained separately, so two explanations may use the same gap or unresolved write. A value
//! that was compared but never read does not give its write a revision.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use crate::core::raft::Bytes;
use crate::sim::history::Found;

/// The revisions that known writes own.
pub(super) struct Owned {
    /// The revision at which the history starts. Revisions up to it have no owner and are not gaps.
    start: u64,
    /// The owned revisions in ascending order. All are larger than `start`.
    revisions: Vec<u64>,
}

impl Owned {
    pub(super) fn new(start: u64, revisions: Vec<u64>) -> Owned {
        Owned { start, revisions }
    }

    /// Whether `revision` is after the start and has no known owner.
    pub(super) fn is_gap(&self, revision: u64) -> bool {
        revision > self.start && self.revisions.binary_search(&revision).is_err()
    }

    /// The number of gaps strictly between `from` and `to`.
    fn gaps_between(&self, from: u64, to: u64) -> u64 {
        let from = from.max(self.start);
        let below = |revision| self.revisions.partition_point(|owned| *owned < revision);
        let owned = below(to).saturating_sub(below(from.saturating_add(1))) as u64;
        to.saturating_sub(from).saturating_sub(1).saturating_sub(owned)
    }

    /// Whether there is a gap in `from + 1..=to`.
    pub(super) fn has_gap(&self, from: u64, to: u64) -> bool {
        self.gaps_between(from, to.saturating_add(1)) > 0
    }

    /// The first gap after `from`.
    pub(super) fn gap_after(&self, from: u64) -> u64 {
        let next = from.max(self.start).saturating_add(1);
        let rest = &self.revisions[self.revisions.partition_point(|owned| *owned < next)..];
        // Binary search: `rest[i] == next + i` holds before the first gap, and never after it.
        let mut low = 0;
        let mut high = rest.len();
        while low < high {
            let middle = low.midpoint(high);
            if rest[middle] - next == middle as u64 {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        next.saturating_add(low as u64)
    }
}

/// The unresolved writes that may affect one key.
#[derive(Default)]
pub(super) struct Unresolved {
    /// The floors of the writes that may put the key, in ascending order.
    pub(super) put_floors: Vec<u64>,
    /// The floors of the writes that may delete the key, in ascending order.
    pub(super) delete_floors: Vec<u64>,
    /// The call time of the first write that may delete the key.
    pub(super) first_delete_invoked: Option<u64>,
}

/// A fact about a key at a revision. `by` is the operation that states it.
pub(super) struct Fact<'a> {
    pub(super) revision: u64,
    pub(super) kind: FactKind<'a>,
    pub(super) by: usize,
}

/// The content of a [`Fact`]. Facts of the same revision are processed in the order of these variants.
pub(super) enum FactKind<'a> {
    /// The revision's owner put this value.
    Put(&'a Bytes),
    /// The revision's owner deleted the key.
    Delete,
    /// The key is absent. If it existed just before, this operation may have deleted it.
    MaybeDelete,
    /// The key is absent.
    Absent,
    /// A read returned this value and metadata.
    Present(&'a Found),
    /// The key compared equal to this value. If an unresolved write puts the value, the second field is that write's
    /// floor.
    Equals(&'a Bytes, Option<u64>),
    /// The key may differ from this value, because some comparison of the operation failed.
    MaybeDiffers(Option<&'a Bytes>),
}

impl FactKind<'_> {
    fn rank(&self) -> u8 {
        match self {
            FactKind::Put(_) => 0,
            FactKind::Delete => 1,
            FactKind::MaybeDelete => 2,
            FactKind::Absent => 3,
            FactKind::Present(_) => 4,
            FactKind::Equals(..) => 5,
            FactKind::MaybeDiffers(_) => 6,
        }
    }
}

/// A contradiction between facts, and the operations involved.
pub(super) struct Inconsistency {
    pub(super) operations: Vec<usize>,
    pub(super) detail: String,
}

/// The revisions at which each state of a key can be observed.
#[derive(Default)]
pub(super) struct Timeline {
    /// For each put, its revision and the last revision at which its value can be current.
    lifetimes: Vec<(u64, u64)>,
    /// The inclusive ranges of revisions in which the key can be absent according to the known writes.
    absences: Vec<(u64, u64)>,
    /// The further ranges in which the key is absent if an unresolved delete took effect.
    possible_absences: Vec<(u64, u64)>,
    first_delete_invoked: Option<u64>,
}

impl Timeline {
    /// The lowest revision, at least `floor`, at which a read that returned at time `returned` can have seen `found`.
    pub(super) fn lowest_revision(&self, found: Option<&Found>, floor: u64, returned: u64) -> Option<u64> {
        if let Some(found) = found {
            let lifetime =
                self.lifetimes.binary_search_by_key(&found.mod_revision, |(from, _)| *from).ok()?;
            let (from, until) = self.lifetimes[lifetime];
            return Some(floor.max(from)).filter(|revision| *revision <= until);
        }
        let first = |absences: &[(u64, u64)]| {
            let next = absences.partition_point(|(_, until)| *until < floor);
            absences.get(next).map(|(from, _)| floor.max(*from))
        };
        let is_deletable = self.first_delete_invoked.is_some_and(|invoked| invoked < returned);
        let possible = is_deletable.then(|| first(&self.possible_absences)).flatten();
        first(&self.absences).into_iter().chain(possible).min()
    }
}

/// The result of [`walk`] for one key.
#[derive(Default)]
pub(super) struct Walk {
    pub(super) timeline: Timeline,
    /// The revisions that a delete may own.
    pub(super) claims: Vec<u64>,
    /// The revisions that one of the listed deletes must own, because nothing else explains the key's absence.
    pub(super) forced: Vec<(u64, Vec<usize>)>,
    /// The operations that reported a failed comparison, each listed once per comparison that certainly held.
    pub(super) held: Vec<usize>,
}

/// A state of the key: a value or its absence. It began at revision `at`, and was last observed at `seen`.
struct Point<'a> {
    at: u64,
    seen: u64,
    value: Option<&'a Bytes>,
    by: Option<usize>,
}

struct Walker<'a> {
    owned: &'a Owned,
    unresolved: &'a Unresolved,
    /// The last state whose metadata is fully known, followed by the later puts. It is never empty.
    points: Vec<Point<'a>>,
    /// The create revision and version of the first point, or `None` if the key was absent there.
    metadata: Option<(u64, u64)>,
    walk: Walk,
}

/// Checks a key's facts in revision order. `found` is the key's state at the start of the history.
pub(super) fn walk<'a>(
    owned: &'a Owned,
    unresolved: &'a Unresolved,
    found: Option<&'a Found>,
    mut facts: Vec<Fact<'a>>,
) -> Result<Walk, Inconsistency> {
    facts.sort_by_key(|fact| (fact.revision, fact.kind.rank()));
    let at = found.map_or(owned.start, |found| found.mod_revision);
    let first = Point { at, seen: owned.start, value: found.map(|found| &found.value), by: None };
    let mut walker = Walker {
        owned,
        unresolved,
        points: vec![first],
        metadata: found.map(|found| (found.create_revision, found.version)),
        walk: Walk::default(),
    };
    walker.walk.timeline.first_delete_invoked = unresolved.first_delete_invoked;
    for fact in &facts {
        walker.visit(fact)?;
    }
    walker.end_latest(u64::MAX);
    Ok(walker.walk)
}

impl<'a> Walker<'a> {
    fn latest(&self) -> &Point<'a> {
        &self.points[self.points.len() - 1]
    }

    /// Reports that `fact` contradicts the latest known state of the key. `claim` says what the fact shows.
    fn inconsistency(&self, fact: &Fact<'_>, claim: &str) -> Inconsistency {
        let latest = self.latest();
        let state = match (latest.value, latest.by) {
            (Some(value), _) => format!("{value:?}, put at revision {}", latest.at),
            (None, _) => format!("absent since revision {}", latest.at),
        };
        let operations = latest.by.into_iter().chain([fact.by]).collect();
        Inconsistency {
            operations,
            detail: format!("{claim} at revision {}, but it was {state}", fact.revision),
        }
    }

    /// Extends the key's timeline by one fact, or fails if the fact contradicts it.
    fn visit(&mut self, fact: &Fact<'a>) -> Result<(), Inconsistency> {
        let Fact { revision, by, .. } = *fact;
        match fact.kind {
            FactKind::Put(value) => {
                self.end_latest(revision - 1);
                self.points.push(Point { at: revision, seen: revision, value: Some(value), by: Some(by) });
            }
            FactKind::Delete | FactKind::MaybeDelete | FactKind::Absent => self.visit_absent(fact)?,
            FactKind::Present(found) => self.visit_present(fact, found)?,
            FactKind::Equals(value, floor) => {
                let last = self.points.len() - 1;
                let latest = &mut self.points[last];
                if latest.value == Some(value) {
                    latest.seen = revision;
                } else if floor.is_none_or(|floor| !self.owned.has_gap(latest.seen.max(floor), revision)) {
                    return Err(self.inconsistency(fact, &format!("it compared equal to {value:?}")));
                }
            }
            FactKind::MaybeDiffers(value) => {
                let Unresolved { put_floors, delete_floors, .. } = self.unresolved;
                let latest = self.latest();
                let may_differ = self.may_happen(put_floors, latest.seen, revision)
                    || (value.is_some() && self.may_happen(delete_floors, latest.seen, revision));
                if latest.value == value && !may_differ {
                    self.walk.held.push(by);
                }
            }
        }
        Ok(())
    }

    /// Whether an unresolved write with one of these floors may own a revision in `from + 1..=to`. The lowest floor is
    /// the least restricted, so only that one is tested.
    fn may_happen(&self, floors: &[u64], from: u64, to: u64) -> bool {
        floors.first().is_some_and(|floor| self.owned.has_gap(from.max(*floor), to))
    }

    /// Adds the latest point to the timeline, as lasting until revision `until` at most.
    fn end_latest(&mut self, until: u64) {
        let Point { at, seen, value, .. } = *self.latest();
        let timeline = &mut self.walk.timeline;
        if value.is_none() {
            timeline.absences.push((at, until));
            return;
        }
        timeline.lifetimes.push((at, until));
        if let Some(floor) = self.unresolved.delete_floors.first() {
            let gap = self.owned.gap_after(seen.max(*floor));
            if gap <= until {
                timeline.possible_absences.push((gap, until));
            }
        }
    }

    /// Handles a fact after which the key is absent. If it was present, a known or an unresolved delete must explain
    /// that.
    fn visit_absent(&mut self, fact: &Fact<'a>) -> Result<(), Inconsistency> {
        let Fact { revision, by, .. } = *fact;
        let Unresolved { put_floors, delete_floors, .. } = self.unresolved;
        let Point { seen, value, .. } = *self.latest();
        let is_maybe_delete = matches!(fact.kind, FactKind::MaybeDelete);
        if value.is_none() {
            if is_maybe_delete && self.may_happen(put_floors, seen, revision - 1) {
                self.walk.claims.push(revision);
            }
            if is_maybe_delete
                && let Some((same, deletes)) = self.walk.forced.last_mut()
                && *same == revision
            {
                deletes.push(by);
            }
            let last = self.points.len() - 1;
            self.points[last].seen = revision;
            return Ok(());
        }

        let is_explained = self.may_happen(delete_floors, seen, revision);
        if is_maybe_delete {
            self.walk.claims.push(revision);
            if !is_explained {
                self.walk.forced.push((revision, vec![by]));
            }
        } else if matches!(fact.kind, FactKind::Absent) && !is_explained {
            return Err(self.inconsistency(fact, "it was observed as absent"));
        }
        self.end_latest(revision - 1);
        self.points.clear();
        self.points.push(Point { at: revision, seen: revision, value: None, by: Some(by) });
        self.metadata = None;
        Ok(())
    }

    /// Checks that a read found the latest put, with a version and a create revision that are possible.
    fn visit_present(&mut self, fact: &Fact<'a>, found: &'a Found) -> Result<(), Inconsistency> {
        let latest = self.latest();
        let metadata = (found.create_revision, found.version);
        if latest.value != Some(&found.value) || latest.at != found.mod_revision {
            return Err(self.inconsistency(fact, &format!("it was read as {found}")));
        }
        let is_possible = if self.points.len() == 1 {
            self.metadata == Some(metadata)
        } else {
            self.is_metadata_possible(found.create_revision, found.version)
        };
        if !is_possible {
            return Err(self.inconsistency(
                fact,
                &format!("its version or create revision is impossible: it was read as {found}"),
            ));
        }
        let seen = Point { seen: fact.revision, ..*latest };
        self.points.clear();
        self.points.push(seen);
        self.metadata = Some(metadata);
        Ok(())
    }

    /// Whether the last of several points can have this create revision and version.
    fn is_metadata_possible(&self, created: u64, version: u64) -> bool {
        let last = self.points.len() - 1;
        if self.metadata.is_some_and(|(same, _)| same == created) {
            let known = self.metadata.map_or(0, |(_, version)| version) + last as u64;
            return self.is_within(version, known, self.puts_in_gaps(0));
        }
        // The key was created after the first point, either by a later point or in a gap between two points.
        let next = self.points.partition_point(|point| point.at <= created);
        let Some(before) = next.checked_sub(1) else { return false };
        if before >= 1 && self.points[before].at == created {
            let known = (last - before + 1) as u64;
            return self.is_absent_between(before - 1, created - 1)
                && self.is_within(version, known, self.puts_in_gaps(before));
        }
        let Some(following) = self.points.get(next) else { return false };
        let puts = self.puts_before(self.points[last].at);
        let in_gaps = self.owned.gaps_between(created, following.at).saturating_add(self.gaps_since(next));
        self.owned.is_gap(created)
            && created > self.points[before].seen
            && self.may_happen(&self.unresolved.put_floors, created - 1, created)
            && self.is_absent_between(before, created - 1)
            && self.is_within(version, 1 + (last - before) as u64, in_gaps.min(puts.saturating_sub(1)))
    }

    fn is_within(&self, version: u64, known: u64, more: u64) -> bool {
        (known..=known.saturating_add(more)).contains(&version)
    }

    /// Whether the key can have been absent at some revision between this point and `to`.
    fn is_absent_between(&self, point: usize, to: u64) -> bool {
        let Point { seen, value, .. } = self.points[point];
        value.is_none() || self.may_happen(&self.unresolved.delete_floors, seen, to)
    }

    /// The number of gaps between consecutive points, starting at the point `from`.
    fn gaps_since(&self, from: usize) -> u64 {
        let pairs = self.points[from..].windows(2);
        pairs.map(|pair| self.owned.gaps_between(pair[0].seen, pair[1].at)).fold(0, u64::saturating_add)
    }

    /// The number of unresolved writes that can have put the key before `revision`.
    fn puts_before(&self, revision: u64) -> u64 {
        // A write can only own a revision above its floor.
        let below = |floor: &u64| floor.saturating_add(1) < revision;
        self.unresolved.put_floors.partition_point(below) as u64
    }

    /// The maximum number of unresolved puts in the gaps after the point `from`.
    fn puts_in_gaps(&self, from: usize) -> u64 {
        let last = self.points[self.points.len() - 1].at;
        self.gaps_since(from).min(self.puts_before(last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_the_revisions_without_an_owner() {
        let owned = Owned::new(3, vec![4, 5, 7, 10]);
        let gaps: Vec<u64> = (0..13).filter(|revision| owned.is_gap(*revision)).collect();
        assert_eq!(gaps, [6, 8, 9, 11, 12]);
        for from in 0..13 {
            let after = gaps.iter().copied().find(|gap| *gap > from).unwrap_or(13);
            assert_eq!(owned.gap_after(from), after, "after {from}");
            for to in 0..13 {
                let between = gaps.iter().filter(|gap| (from + 1..to).contains(*gap)).count() as u64;
                assert_eq!(owned.gaps_between(from, to), between, "{from} to {to}");
                assert_eq!(owned.has_gap(from, to), gaps.iter().any(|gap| from < *gap && *gap <= to));
            }
        }
    }

    #[test]
    fn a_read_is_placed_at_the_lowest_revision_at_which_it_held() {
        let [x, y] = ["x", "y"].map(Bytes::from);
        let owned = Owned::new(1, vec![2, 5, 7]);
        let facts = vec![
            Fact { revision: 2, kind: FactKind::Put(&x), by: 0 },
            Fact { revision: 5, kind: FactKind::Put(&y), by: 1 },
            Fact { revision: 7, kind: FactKind::Delete, by: 2 },
        ];
        let found = |value: &Bytes, mod_revision| Found {
            value: value.clone(),
            create_revision: 2,
            mod_revision,
            version: 1,
        };
        let unknown =
            Unresolved { put_floors: vec![], delete_floors: vec![3], first_delete_invoked: Some(40) };
        let Ok(Walk { timeline, .. }) = walk(&owned, &unknown, None, facts) else {
            panic!("the facts are consistent")
        };
        assert_eq!(timeline.lowest_revision(Some(&found(&x, 2)), 1, 90), Some(2));
        assert_eq!(timeline.lowest_revision(Some(&found(&x, 2)), 4, 90), Some(4));
        assert_eq!(timeline.lowest_revision(Some(&found(&x, 2)), 5, 90), None);
        assert_eq!(timeline.lowest_revision(Some(&found(&y, 5)), 1, 90), Some(5));
        assert_eq!(timeline.lowest_revision(None, 1, 90), Some(1));
        assert_eq!(timeline.lowest_revision(None, 2, 90), Some(4), "the unknown delete may own 4");
        assert_eq!(timeline.lowest_revision(None, 2, 30), Some(7), "but was not yet invoked");
    }
}
