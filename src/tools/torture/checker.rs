//! Whether what was seen can be seen of a store that keeps its promises.
//!
//! | promise | judged by |
//! |---|---|
//! | there is one order of all operations, which explains every answer; nothing that was acknowledged is lost | [`linearizable::check`], up to a read of all keys when all was healed |
//! | a member's own state is an earlier one of the store | the same, where such a read may have taken place at any time before it was answered |
//! | it does not go back, however often its process is killed | [`goes_back`] |
//! | replicas are equal | their keys at the same revision, and the bytes that each would save at the same entry |
//!
//! After a power failure a member may show less than before, and starts that follow are not told from one of those: here only
//! processes die.

use std::collections::BTreeMap;

use super::history::Entry;
use crate::raft::Bytes;
use crate::sim::history::{Found, Operation};
use crate::sim::linearizable::{self, Start, Verdict};

/// For each key; each step remembers a hundred bytes.
const STEPS_MAX: u64 = 5_000_000;

/// What a member holds.
#[derive(Clone, Debug)]
pub(super) struct Content {
    pub(super) revision: u64,
    pub(super) keys: Vec<(Bytes, Found)>,
    /// The hash of everything, sessions and members too, with the last entry that is applied.
    pub(super) saved: Vec<u8>,
}

/// A promise that did not hold.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// Which.
    pub(super) what: String,
    /// How it shows.
    pub(super) detail: String,
    /// In which operations, as positions among the entries.
    pub(super) entries: Vec<usize>,
}

impl Finding {
    pub(super) fn new(what: &str, detail: String) -> Finding {
        Finding { what: what.to_owned(), detail, entries: Vec::new() }
    }
}

/// All that is wrong with what clients saw, and whether the search for an order of the values was given up.
pub(super) fn judge(entries: &[Entry]) -> (Vec<Finding>, bool) {
    let mut findings = Vec::new();
    let (with_all, without): (Vec<_>, Vec<_>) =
        (history(entries, |_| true), history(entries, |entry| entry.serializable.is_none()));
    let find = |violation: linearizable::Violation, what: &str, history: &[(usize, Operation)]| Finding {
        what: what.to_owned(),
        detail: violation.detail,
        entries: violation.operations.iter().map(|at| history[*at].0).collect(),
    };
    let operations = |history: &[(usize, Operation)]| -> Vec<Operation> {
        history.iter().map(|(_, operation)| operation.clone()).collect()
    };
    let verdict = linearizable::check(&operations(&without), &Start::default(), STEPS_MAX);
    let is_undecided = matches!(verdict, Verdict::Undecided { .. });
    if let Verdict::Violation(violation) = verdict {
        findings.push(find(violation, "what clients saw is not linearizable", &without));
    } else if let Err(violation) = linearizable::check_revisions(&operations(&with_all), &Start::default()) {
        findings.push(find(violation, "a member showed what never was", &with_all));
    }
    findings.extend(goes_back(entries));
    (findings, is_undecided)
}

/// The operations to judge, and which entries they are. A read of whatever a member has may show any earlier state: so it
/// is put as if it had begun before everything else.
fn history(entries: &[Entry], is_wanted: impl Fn(&Entry) -> bool) -> Vec<(usize, Operation)> {
    let early = entries.iter().filter(|entry| entry.serializable.is_some()).count() as u64;
    let wanted = entries.iter().enumerate().filter(|(_, entry)| is_wanted(entry));
    let mut earlier = 0..early;
    let operations = wanted.map(|(at, entry)| {
        let mut operation = entry.operation.clone();
        operation.invoked += early;
        if let Some((returned, _)) = &mut operation.returned {
            *returned += early;
        }
        if entry.serializable.is_some() {
            operation.invoked = earlier.next().unwrap_or_default();
        }
        (at, operation)
    });
    operations.collect()
}

/// A member that showed a revision and then an earlier one, with the same directory.
fn goes_back(entries: &[Entry]) -> Option<Finding> {
    // Calls and returns in their order, of reads that one member answered.
    let mut moments = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        if let (Some(Some(life)), Some((returned, answer))) = (entry.serializable, &entry.operation.returned)
        {
            let (of, revision) = ((entry.member, life), answer.revision.unwrap_or_default());
            moments.push((entry.operation.invoked, at, of, revision, false));
            moments.push((*returned, at, of, revision, true));
        }
    }
    moments.sort_unstable();
    // The highest revision that was seen of each, and where; and what that was when a read began.
    let (mut highest, mut floors) = (BTreeMap::new(), BTreeMap::new());
    for (_, at, of, revision, is_return) in moments {
        let seen = highest.entry(of).or_insert((0, at));
        if !is_return {
            floors.insert(at, *seen);
        } else if let Some((floor, by)) = floors.remove(&at).filter(|(floor, _)| *floor > revision) {
            let detail = format!(
                "member {} showed revision {floor}, and then {revision}:\n  {}\n  {}",
                of.0 + 1,
                entries[by].operation,
                entries[at].operation
            );
            let what = "a member went back to an earlier state".to_owned();
            return Some(Finding { what, detail, entries: vec![by, at] });
        } else {
            *seen = (*seen).max((revision, at));
        }
    }
    None
}

/// The first difference between the keys of members, which all have the same revision.
pub(super) fn differ(contents: &[Content]) -> Option<Finding> {
    let (first, others) = contents.split_first()?;
    for (member, other) in (2..).zip(others) {
        let all = |content: &Content| content.keys.iter().cloned().collect::<BTreeMap<_, _>>();
        let (left, right) = (all(first), all(other));
        let key = left.keys().chain(right.keys()).find(|key| left.get(*key) != right.get(*key));
        if let Some(key) = key {
            let say = |found: Option<&Found>| found.map_or("nothing".to_owned(), ToString::to_string);
            let detail = format!(
                "at revision {} member 1 has {key:?}={}, and member {member} has {}",
                first.revision,
                say(left.get(key)),
                say(right.get(key))
            );
            return Some(Finding::new("the replicas differ", detail));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::sim::history::{Call, Return, Step};

    fn entry(times: (u64, u64), member: usize, serializable: Option<Option<u64>>, revision: u64) -> Entry {
        let key = Bytes::from("k");
        let put = |revision: u64| Found {
            value: Bytes::from(revision.to_string().into_bytes()),
            create_revision: 2,
            mod_revision: revision,
            version: revision - 1,
        };
        let (call, found) = if serializable.is_some() {
            let found = (revision > 1).then(|| put(revision));
            (Call::Read(vec![key.clone()]), vec![(key, found)])
        } else {
            let then = vec![Step::Put(key, Bytes::from(revision.to_string().into_bytes()))];
            (Call::Write { compares: Vec::new(), then, otherwise: Vec::new() }, Vec::new())
        };
        let answer = Return { succeeded: true, revision: Some(revision), found };
        Entry {
            operation: Operation { call, invoked: times.0, returned: Some((times.1, answer)) },
            invoked: Duration::ZERO,
            took: Duration::ZERO,
            client: 0,
            member,
            serializable,
        }
    }

    #[test]
    fn a_member_may_be_behind_and_not_go_back() {
        let own = Some(Some(1));
        let mut entries = vec![
            entry((1, 2), 0, None, 2),
            entry((3, 4), 0, None, 3),
            entry((5, 6), 1, own, 1),
            entry((7, 8), 1, own, 2),
            entry((9, 10), 0, own, 3),
            // Of somebody new in its place, and of either.
            entry((11, 12), 1, Some(Some(3)), 1),
            entry((13, 14), 0, Some(None), 2),
        ];
        assert!(judge(&entries).0.is_empty(), "{:?}", judge(&entries));
        entries.push(entry((15, 16), 0, own, 2));
        let (findings, _) = judge(&entries);
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].entries, [4, 7]);
    }

    #[test]
    fn a_member_shows_nothing_that_never_was() {
        let early = vec![entry((1, 2), 0, Some(Some(1)), 2), entry((3, 4), 0, None, 2)];
        assert_eq!(judge(&early).0[0].what, "a member showed what never was");
    }

    #[test]
    fn replicas_are_compared_with_revisions() {
        let found = |version| Found { value: "v".into(), create_revision: 2, mod_revision: 3, version };
        let holding = |keys| Content { revision: 3, keys, saved: Vec::new() };
        let content = |version| holding(vec![(Bytes::from("k"), found(version))]);
        assert!(differ(&[content(2), content(2), content(2)]).is_none());
        assert!(differ(&[content(2), content(2), content(1)]).is_some());
        assert!(differ(&[content(2), holding(Vec::new())]).is_some());
    }
}
