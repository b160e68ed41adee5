//! Checks how one entry changes the keys and stamps of a linked cluster, and that its tables are consistent afterwards.
//!
//! The [parent module](super) defines link, space, stamp, version, frontier and tidying. The table `Stamps` has the
//! stamp of each replicated key. The table `Feed` lists those keys in the order of their last change, for pulls.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::core::geo::{self, Batch, Change, Conflict, Phase, Refusal, Reply, Space, State};
use crate::core::kv::{Key, KeyRange, Revision};
use crate::core::machine::{ChangeId, Row, Table, Tables, changes};
use crate::core::raft::Bytes;
use crate::core::state_machine::{Command, Envelope};
use crate::sim::isolation::Anomaly;

pub(super) const IN_MEMORY: &str = "an engine in memory does not fail";

/// Fails with the property `name` and the text of `witness`, unless `holds`.
pub(super) fn require(
    holds: bool,
    name: &'static str,
    witness: impl FnOnce() -> String,
) -> Result<(), Anomaly> {
    if holds { Ok(()) } else { Err(Anomaly { name, witness: witness() }) }
}

/// The replicated part of a store.
pub(super) struct Observation {
    pub(super) state: State,
    /// The values and tombstones of all prefixes that are not being forgotten.
    pub(super) versions: BTreeSet<Change>,
    revision: Revision,
}

impl Observation {
    pub(super) fn of(view: &impl Tables) -> Observation {
        let state = State::of(view).expect(IN_MEMORY);
        let prefixes = state.spaces.iter().filter(|it| it.phase != Phase::Forgetting).map(|it| &it.prefix);
        let versions = prefixes.flat_map(|prefix| geo::versions(view, prefix.clone(), prefix.clone()));
        let versions = versions.collect::<Result<_, _>>().expect(IN_MEMORY);
        Observation { state, versions, revision: view.position().revision }
    }

    fn space_of(&self, key: &[u8]) -> Option<&Space> {
        self.state
            .spaces
            .iter()
            .find(|space| key.starts_with(&space.prefix) && space.phase != Phase::Forgetting)
    }

    fn version(&self, key: &Key) -> Option<&geo::Version> {
        self.versions.iter().find(|change| change.key == *key).map(|change| &change.version)
    }
}

/// One applied entry. `view` is the state after it.
pub(super) struct Transition<'a, V> {
    pub(super) view: &'a V,
    pub(super) before: &'a Observation,
    pub(super) after: &'a Observation,
    pub(super) reply: Option<&'a Reply>,
}

impl<V: Tables> Transition<'_, V> {
    /// Checks the entry by its kind: a merge of another cluster's batch, a refused command, a command that manages
    /// links or tidies, or any other entry, which counts as a local write.
    pub(super) fn check(&self, entry: &Bytes) -> Result<(), Anomaly> {
        let envelope = Envelope::open(entry);
        let Transition { before, after, .. } = self;

        // `changed` has the keys for which a watcher would see an event, and `new` has the versions that appeared.
        let events = changes(self.view, ChangeId::first_of(before.revision.next()));
        let changed = BTreeSet::from_iter(events.map(|change| Key::from(&change.expect(IN_MEMORY).key)));
        let new = Vec::from_iter(after.versions.difference(&before.versions));
        match (envelope.command(), self.reply) {
            (Ok(Command::Geo(geo::Command::Merge(batch))), Some(Reply::Merged(conflicts))) => {
                self.check_merge(&batch, &changed, &new)?;
                self.check_link(&batch)?;
                self.check_conflicts(&batch, conflicts)
            }
            (_, Some(Reply::Refused(refusal))) => {
                // Only the refusal that detects a rolled-back cluster may change the state of the links.
                let is_same = before.state == after.state || *refusal == Refusal::RolledBack;
                let is_same = is_same && before.versions == after.versions && changed.is_empty();
                require(is_same, "refusals_have_no_effect", || format!("{refusal:?} has changed the store"))
            }
            (Ok(Command::Geo(command)), _) => {
                // Such a command changes no value. It may only give the lowest time to keys that had no stamp.
                let is_existing =
                    |it: &&Change| it.version.stamp.time == 1 && before.version(&it.key).is_none();
                require(changed.is_empty() && new.iter().all(is_existing), "only_clients_write", || {
                    format!("{command:?} changes {changed:?}, and stamps {new:?}")
                })?;

                // Without a link, no other cluster can have acknowledged a tombstone, so none may be collected.
                let is_unlinked =
                    |it: &Change| after.space_of(&it.key).is_some_and(|space| space.links.is_empty());
                let gone = before.versions.difference(&after.versions).find(|it| is_unlinked(it));
                require(gone.is_none(), "acknowledgements_are_true", || {
                    format!("{gone:?} was discarded although its prefix has no link")
                })?;

                // One step of tidying does a bounded amount of work, and reports whether more is left.
                let touched = before.versions.symmetric_difference(&after.versions).count();
                let is_bounded = !matches!(command, geo::Command::Tidy(_))
                    || touched <= self.view.sizes().keys_per_step * before.state.spaces.len();
                require(is_bounded, "work_is_bounded", || {
                    format!("one step of tidying changes {touched} stamps")
                })?;
                let has_work = after.state.is_tidy_due::<geo::Shipped>();
                let is_hidden =
                    matches!(command, geo::Command::Tidy(_)) && has_work && self.reply != Some(&Reply::More);
                require(!is_hidden, "work_makes_progress", || {
                    "tidying does not report its remaining work".into()
                })
            }
            _ => self.check_write(envelope.clock, &changed, &new),
        }
    }

    /// Checks that a write stamps exactly the replicated keys that it changes, with one stamp per prefix.
    fn check_write(
        &self,
        clock: Option<u64>,
        changed: &BTreeSet<Key>,
        new: &[&Change],
    ) -> Result<(), Anomaly> {
        let replicated = changed.iter().filter(|key| self.after.space_of(key).is_some());
        let is_stamped = |Change { key, version }: &&Change| {
            self.after.space_of(key).is_some_and(|space| {
                (version.stamp.origin, version.stamp.time) == (space.origin, space.clock)
                    && Some(space.clock) >= clock
            })
        };
        require(
            replicated.eq(new.iter().map(|it| &it.key)) && new.iter().all(is_stamped),
            "writes_get_stamps",
            || format!("a write at {clock:?} changes {changed:?}, and stamps {new:?}"),
        )?;
        let reported = if let Some(Reply::Written(stamp, _)) = self.reply { Some(*stamp) } else { None };
        let highest = clock.and(new.iter().map(|change| change.version.stamp).max());
        require(reported == highest, "writes_get_stamps", || {
            format!("the response has the stamp {reported:?}, not {highest:?}")
        })
    }

    /// Checks that a merge takes values only from the batch, emits an event for each visible change within one
    /// revision, leaves other prefixes alone, does bounded work, and counts the keys that it changes.
    fn check_merge(&self, batch: &Batch, changed: &BTreeSet<Key>, new: &[&Change]) -> Result<(), Anomaly> {
        let Transition { before, after, .. } = self;
        let prefix = &batch.pull.prefix;
        let is_sent = |it: &&Change| {
            it.key.starts_with(prefix) && (it.version.value.is_none() || batch.changes.contains(it))
        };
        require(new.iter().all(is_sent), "only_clients_write", || {
            format!("{batch:?} does not have {new:?}")
        })?;
        let has_value = |key| before.version(key).is_some_and(|version| version.value.is_some());
        let visible =
            new.iter().filter(|it| it.version.value.is_some() || has_value(&it.key)).map(|it| &it.key);
        let is_atomic = after.revision.0 == before.revision.0 + u64::from(!changed.is_empty());
        require(visible.eq(changed) && is_atomic, "merges_match_events", || {
            format!("a merge of {new:?} has events for {changed:?}, up to {:?}", after.revision)
        })?;
        let others = |it: &Observation| {
            Vec::from_iter(it.state.spaces.iter().filter(|it| it.prefix != *prefix).cloned())
        };
        require(others(before) == others(after), "merges_match_events", || {
            "a merge changes another prefix".into()
        })?;
        let replaced = changed.iter().rev().skip(1).filter_map(|key| before.version(key)?.value.as_ref());
        let bytes: usize = replaced.map(|value| value.len()).sum();
        require(bytes < self.view.sizes().replaced_bytes_per_merge, "work_is_bounded", || {
            format!("a merge continues after replacing {bytes} bytes")
        })?;
        require(
            new.len() <= batch.changes.len() + self.view.sizes().keys_per_step,
            "work_is_bounded",
            || format!("a merge of {} keys changes {}", batch.changes.len(), new.len()),
        )?;
        let [old, new] = [before, after].map(|it| link(it, batch).merged);
        require(new - old == changed.len() as u64, "counters_match", || {
            format!("{changed:?} count as {}", new - old)
        })
    }

    /// Checks that a link adopts a batch's acknowledgement only if the batch is complete and was merged in full. The
    /// start of a full state copy resets the acknowledgement.
    fn check_link(&self, batch: &Batch) -> Result<(), Anomaly> {
        let [old, new] = [self.before, self.after].map(|it| link(it, batch));
        let begins_copy = batch.copied_from.as_ref() == Some(&batch.pull.prefix) && new.cursor != old.cursor;
        let most = match batch.is_complete && new.cursor == batch.next {
            _ if begins_copy => 0,
            true => old.acknowledged.max(batch.acknowledged),
            false => old.acknowledged,
        };
        require(new.acknowledged <= most, "acknowledgements_are_true", || format!("{old:?} becomes {new:?}"))
    }

    /// Checks the conflicts that a merge reports. Two writes conflict if their values differ and neither cluster had
    /// seen the other's write.
    fn check_conflicts(&self, batch: &Batch, listed: &[Conflict]) -> Result<(), Anomaly> {
        let frontier = &self.before.state.space(&batch.pull.prefix).expect("it has merged").frontier;
        let conflict = |Change { key, version: remote }: &Change| {
            let local = self.before.version(key).filter(|local| local.value != remote.value)?;
            let own = local.stamp;
            let other = remote.stamp;
            let is_ordered =
                own.origin == other.origin || frontier.covers(other) || batch.frontier.covers(own);
            let (winner, loser) = if own > other { (own, other) } else { (other, own) };
            (!is_ordered).then(|| Conflict { key: key.clone(), winner, loser, is_overwritten: loser == own })
        };
        let mut all = Vec::from_iter(batch.changes.iter().filter_map(conflict));
        all.sort();
        let [old, new] = [self.before, self.after].map(|it| link(it, batch));
        // A merge that stops early has processed only the first keys.
        if new.cursor != batch.next || new.cursor == old.cursor {
            all.truncate((new.conflicts - old.conflicts) as usize);
        }
        let counts = (all.len() as u64, all.iter().filter(|conflict| conflict.is_overwritten).count() as u64);
        all.truncate(self.view.sizes().listed_conflicts_max);
        let found = (new.conflicts - old.conflicts, new.overwritten - old.overwritten);
        require(listed == all && found == counts, "counters_match", || {
            format!("a merge lists {listed:?} and counts {found:?}, not {all:?} and {counts:?}")
        })
    }
}

fn link<'a>(observation: &'a Observation, batch: &Batch) -> &'a geo::Link {
    let space = observation.state.space(&batch.pull.prefix);
    space.and_then(|space| space.link(batch.pull.source)).expect("only a link merges")
}

/// Checks that each replicated key has exactly one stamp and one row in the feed, and that neither table has other
/// rows.
pub(super) fn check_tables(view: &impl Tables, state: &State) -> Result<(), Anomaly> {
    const NAME: &str = "stamps_match_keys";
    let rows = |table| view.rows(table, "".into()).map(|found| found.expect(IN_MEMORY));
    let stamps: BTreeMap<Key, [u64; 4]> = rows(Table::Stamps).map(|(key, row)| (key, row.words)).collect();
    let listed =
        |(_, Row { words: [sequence, _, is_deleted, _], bytes })| (Key::from(&bytes), sequence, is_deleted);
    let mut feed = Vec::from_iter(rows(Table::Feed).map(listed));
    feed.sort();
    let places = Vec::from_iter(stamps.iter().map(|(key, words)| (key.clone(), words[2], words[3])));
    require(feed == places, NAME, || format!("the feed has {feed:?}, and the stamps have {places:?}"))?;
    let stray = stamps.keys().find(|key| !state.spaces.iter().any(|space| key.starts_with(&space.prefix)));
    require(stray.is_none(), NAME, || format!("{stray:?} has a stamp, and is not replicated"))?;
    let live = BTreeSet::from_iter(view.range(&KeyRange::all()).map(|found| found.expect(IN_MEMORY).key));
    for space in state.spaces.iter().filter(|space| space.phase != Phase::Forgetting) {
        let mut tombstones = 0;
        for (key, &[time, _, sequence, is_deleted]) in
            stamps.iter().filter(|(key, _)| key.starts_with(&space.prefix))
        {
            let is_valid = live.contains(key) == (is_deleted == 0) && sequence <= space.sequence;
            require(is_valid, NAME, || format!("the stamp of {key:?} does not match the key or the feed"))?;
            require(time <= space.clock, "writes_outrank_what_they_saw", || {
                format!("the clock is behind {key:?}")
            })?;
            tombstones += is_deleted;
        }
        require(tombstones == space.tombstones, NAME, || {
            format!("{tombstones} tombstones count as {}", space.tombstones)
        })?;
        let is_due = |key: &&Key| {
            key.starts_with(&space.prefix) && !matches!(&space.phase, Phase::Stamping(next) if *key >= next)
        };
        let missing = live.iter().filter(is_due).find(|key| !stamps.contains_key(*key));
        require(missing.is_none(), NAME, || format!("{missing:?} has no stamp"))?;
    }
    Ok(())
}
