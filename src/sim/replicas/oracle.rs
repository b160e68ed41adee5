//! The oracle: a reference store that applies every committed entry.
//!
//! It reads the ledger instead of the replicas, and always uses the production rules. It keeps the responses
//! and state hashes of recent entries, so it can also check late responses and lagging replicas.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use core::hash::{Hash, Hasher};

use super::client;
use crate::core::kv::{BTreeEngine, KeyRange, Range, Response, Revision, Rules, SessionTag, Store};
use crate::core::raft::invariants::{Invariant, Verdict, Violation, ensure};
use crate::core::raft::{Bytes, EntryId, Index, Payload};
use crate::core::replica::StateMachine;
use crate::sim::cluster::invariants::{Ledger, exactly_once};
use crate::sim::cluster::trace::Fnv;
use crate::sim::linearizable::Start;

/// The number of recent entries whose results are kept. For an older entry, the oracle only checks that it is
/// committed.
const APPLIED_MAX: usize = 1 << 14;

/// The result of applying a committed entry.
struct Applied {
    id: EntryId,
    /// The entry's command and the store's response, if the entry has a command.
    answer: Option<(Bytes, Response)>,
    /// The hash of the store after the entry.
    digest: u64,
}

/// The reference store, and the results of the entries that it applied recently.
pub(super) struct Oracle {
    store: Store,
    entries: VecDeque<Applied>,
    /// The revision at which each request in a session took effect.
    effects: BTreeMap<SessionTag, Revision>,
    /// The counts for each encoded command of the round.
    submissions: BTreeMap<Bytes, Submissions>,
}

#[derive(Clone, Copy, Default)]
struct Submissions {
    submitted: u32,
    failed: u32,
    committed: u32,
    /// Whether the command has a session tag, which makes it safe to retry.
    is_repeatable: bool,
}

/// Hashes a store's contents. The rules are left out, because the members' rules may differ from the oracle's.
pub(super) fn digest<K: Rules>(store: &Store<BTreeEngine, K>) -> u64 {
    let mut hash = Fnv::default();
    store.engine().hash(&mut hash);
    hash.finish()
}

impl Oracle {
    /// Creates the oracle for a cluster whose stores have the rules `K`. It takes only their session lifetime.
    pub(super) fn new<K: Rules>() -> Oracle {
        Oracle {
            store: Store::open(BTreeEngine::new(K::session_ttl_entries())),
            entries: VecDeque::new(),
            effects: BTreeMap::new(),
            submissions: BTreeMap::new(),
        }
    }

    /// Applies the entries committed since the last call. Returns how many of them were retries within a session.
    ///
    /// # Errors
    /// A command was committed more often than it was submitted, not counting submissions that definitely failed.
    pub(super) fn follow(&mut self, ledger: &Ledger<Bytes>) -> Result<u32, Violation> {
        let mut retries = 0;
        while self.store.applied() != ledger.last() {
            let index = self.store.applied().index.next();
            let entry =
                ledger.entry(index).expect("the ledger keeps an entry during the step that commits it");
            let answer = match &entry.payload {
                Payload::Command(command) => {
                    let counts = self.submissions.entry(command.clone()).or_default();
                    counts.committed += 1;
                    retries += u32::from(counts.committed > 1 && counts.is_repeatable);
                    counts.check(command)?;
                    let response = StateMachine::apply(&mut self.store, entry.id, command)
                        .expect("simulated commands are valid");
                    Some((command.clone(), response))
                }
                Payload::Noop | Payload::Configuration(_) => {
                    StateMachine::skip(&mut self.store, entry.id).expect("the in-memory engine cannot fail");
                    None
                }
            };
            self.entries.push_back(Applied { id: entry.id, answer, digest: digest(&self.store) });
            if self.entries.len() > APPLIED_MAX {
                self.entries.pop_front();
            }
        }
        Ok(retries)
    }

    fn applied_at(&self, index: Index) -> Option<&Applied> {
        let first = self.entries.front()?.id.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Checks that a member's store equals the reference store at the same applied entry.
    pub(super) fn check_store<K: Rules>(&self, store: &Store<BTreeEngine, K>) -> Verdict {
        let applied = store.applied();
        let Some(known) = self.applied_at(applied.index) else {
            let is_committed = applied.index <= self.store.applied().index;
            return ensure(is_committed, Invariant::StateMachineSafety, || {
                format!("a store applied {applied}, but the last committed entry is {}", self.store.applied())
            });
        };
        ensure(known.id == applied && known.digest == digest(store), Invariant::StateMachineSafety, || {
            format!("the state at {applied} differs from the reference store at {}", known.id)
        })
    }

    /// Records a submission of a command, which may be a retry.
    pub(super) fn submitted(&mut self, command: &Bytes, is_repeatable: bool) {
        let counts = self.submissions.entry(command.clone()).or_default();
        counts.submitted += 1;
        counts.is_repeatable = is_repeatable;
    }

    /// Records that a submission definitely failed, and checks that it was not committed.
    pub(super) fn failed(&mut self, command: &Bytes) -> Verdict {
        let counts = self.submissions.entry(command.clone()).or_default();
        counts.failed += 1;
        counts.check(command)
    }

    /// Checks a client's response: `command` must be the committed entry `id`, and the reference store must have given
    /// the same response.
    pub(super) fn answered(&self, command: &Bytes, id: EntryId, response: &Response) -> Verdict {
        let Some(known) = self.applied_at(id.index) else {
            return ensure(id.index <= self.store.applied().index, Invariant::StateMachineSafety, || {
                format!("a client got a response for {id}, which is not committed")
            });
        };
        let is_expected = known.id == id
            && known
                .answer
                .as_ref()
                .is_some_and(|(submitted, expected)| submitted == command && expected == response);
        ensure(is_expected, Invariant::StateMachineSafety, || {
            format!(
                "{command:?} at {id} returned {response:?}, but the reference store has {:?}",
                known.answer
            )
        })
    }

    /// Checks that all responses to one request in a session report the same revision.
    pub(super) fn took_effect(&mut self, tag: SessionTag, revision: Revision) -> Verdict {
        let first = *self.effects.entry(tag).or_insert(revision);
        exactly_once([(tag, first), (tag, revision)])
    }

    /// The current state, as the start of a new history.
    pub(super) fn start(&self) -> Start {
        let all = self.store.range(&Range::new(KeyRange::all())).expect("the in-memory engine cannot fail");
        let keys = all.kvs.iter().map(|kv| (Bytes::from(kv.key.as_slice()), client::found(kv)));
        Start { revision: self.store.revision().0, keys: keys.collect() }
    }

    /// Forgets the round's requests, which can no longer be retried.
    pub(super) fn close_round(&mut self) {
        self.effects.clear();
        self.submissions.clear();
    }
}

impl Submissions {
    /// Checks that each submission committed at most once, and not at all if it definitely failed.
    fn check(self, command: &Bytes) -> Verdict {
        let Submissions { submitted, failed, committed, .. } = self;
        ensure(committed + failed <= submitted, Invariant::Linearizable, || {
            format!(
                "{command:?} was submitted {submitted} times, failed definitely {failed} times, but was \
                 committed {committed} times"
            )
        })
    }
}
