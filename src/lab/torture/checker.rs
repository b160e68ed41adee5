//! Checks a history against the store's guarantees.
//!
//! | guarantee | check |
//! |---|---|
//! | operations are linearizable, and no acknowledged write is lost | [`linearizable::check`], including the final read of all keys |
//! | a serializable read returns an earlier state of the store | [`linearizable::check_revisions`], with such reads moved to the start |
//! | a member's state never goes back, however often it is killed | [`find_regression`] |
//! | replicas are equal | [`first_difference`] at the same revision, and the hashes of their snapshots |
//!
//! After a real power failure a member may serve an older state than before. The third check holds because only processes
//! die here.

use std::collections::BTreeMap;

use super::history::Entry;
use crate::core::raft::Bytes;
use crate::sim::history::{Found, Operation};
use crate::sim::linearizable::{self, Start, Verdict};

/// The search limit for each key. A step takes about 100 bytes.
const STEPS_MAX: u64 = 5_000_000;

/// A member's state.
#[derive(Clone, Debug)]
pub(super) struct Content {
    pub(super) revision: u64,
    pub(super) keys: Vec<(Bytes, Found)>,
    /// The hash of its snapshot, which also covers sessions, members and the applied index.
    pub(super) hash: Vec<u8>,
}

/// A violated guarantee.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    /// Which guarantee was violated.
    pub(super) what: String,
    /// The evidence.
    pub(super) detail: String,
    /// The operations that prove it, as positions among the history's entries.
    pub(super) entries: Vec<usize>,
}

impl Finding {
    pub(super) fn new(what: &str, detail: String) -> Finding {
        Finding { what: what.to_owned(), detail, entries: Vec::new() }
    }
}

/// Returns the violations in a history, and whether the linearizability search reached its limit.
pub(super) fn check(entries: &[Entry]) -> (Vec<Finding>, bool) {
    let mut findings = Vec::new();
    let with_all: Vec<_> = history(entries, |_| true);
    let without: Vec<_> = history(entries, |entry| entry.serializable.is_none());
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
        findings.push(find(violation, "the history is not linearizable", &without));
    } else if let Err(violation) = linearizable::check_revisions(&operations(&with_all), &Start::default()) {
        findings.push(find(violation, "a serializable read returned a state that never existed", &with_all));
    }
    findings.extend(find_regression(entries));
    (findings, is_undecided)
}

/// The operations to check, each with its position among the entries. A serializable read may return any earlier state, so
/// its invocation is moved before all other operations.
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

/// Finds a member that served a revision and later a lower one from the same data directory.
fn find_regression(entries: &[Entry]) -> Option<Finding> {
    // The invocations and completions of serializable reads, in order.
    let mut events = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        if let (Some(Some(generation)), Some((returned, answer))) =
            (entry.serializable, &entry.operation.returned)
        {
            let of = (entry.member, generation);
            let revision = answer.revision.unwrap_or_default();
            events.push((entry.operation.invoked, at, of, revision, false));
            events.push((*returned, at, of, revision, true));
        }
    }
    events.sort_unstable();
    // Each member's highest revision with the read that saw it, and that pair at the invocation of each open read.
    let mut highest = BTreeMap::new();
    let mut floors = BTreeMap::new();
    for (_, at, of, revision, is_return) in events {
        let seen = highest.entry(of).or_insert((0, at));
        if !is_return {
            floors.insert(at, *seen);
        } else if let Some((floor, by)) = floors.remove(&at).filter(|(floor, _)| *floor > revision) {
            let detail = format!(
                "member {} returned revision {floor}, and then {revision}:\n  {}\n  {}",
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

/// The first difference between the keys of members that have the same revision.
pub(super) fn first_difference(contents: &[Content]) -> Option<Finding> {
    let (first, others) = contents.split_first()?;
    for (member, other) in (2..).zip(others) {
        let all = |content: &Content| content.keys.iter().cloned().collect::<BTreeMap<_, _>>();
        let left = all(first);
        let right = all(other);
        let key = left.keys().chain(right.keys()).find(|key| left.get(*key) != right.get(*key));
        if let Some(key) = key {
            let describe = |found: Option<&Found>| found.map_or("nothing".to_owned(), ToString::to_string);
            let detail = format!(
                "at revision {} member 1 has {key:?}={}, and member {member} has {}",
                first.revision,
                describe(left.get(key)),
                describe(right.get(key))
            );
            return Some(Finding::new("the replicas differ", detail));
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::sim::history::{Call, Return, Step};

    pub(in crate::lab::torture) fn entry(
        invoked: u64,
        returned: u64,
        member: usize,
        serializable: Option<Option<u64>>,
        revision: u64,
    ) -> Entry {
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
            operation: Operation { call, invoked, returned: Some((returned, answer)) },
            invoked: Duration::ZERO,
            took: Duration::ZERO,
            client: 0,
            member,
            serializable,
        }
    }

    #[test]
    fn a_member_may_lag_but_not_regress() {
        let own = Some(Some(1));
        let mut entries = vec![
            entry(1, 2, 0, None, 2),
            entry(3, 4, 0, None, 3),
            entry(5, 6, 1, own, 1),
            entry(7, 8, 1, own, 2),
            entry(9, 10, 0, own, 3),
            // A read from a new member in the slot, and one during a replacement.
            entry(11, 12, 1, Some(Some(3)), 1),
            entry(13, 14, 0, Some(None), 2),
        ];
        assert!(check(&entries).0.is_empty(), "{:?}", check(&entries));
        entries.push(entry(15, 16, 0, own, 2));
        let (findings, _) = check(&entries);
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].entries, [4, 7]);
    }

    #[test]
    fn a_serializable_read_must_return_an_earlier_state() {
        let early = vec![entry(1, 2, 0, Some(Some(1)), 2), entry(3, 4, 0, None, 2)];
        assert_eq!(check(&early).0[0].what, "a serializable read returned a state that never existed");
    }

    #[test]
    fn replicas_are_compared_with_revisions() {
        let found = |version| Found { value: "v".into(), create_revision: 2, mod_revision: 3, version };
        let holding = |keys| Content { revision: 3, keys, hash: Vec::new() };
        let content = |version| holding(vec![(Bytes::from("k"), found(version))]);
        assert!(first_difference(&[content(2), content(2), content(2)]).is_none());
        assert!(first_difference(&[content(2), content(2), content(1)]).is_some());
        assert!(first_difference(&[content(2), holding(Vec::new())]).is_some());
    }
}
