//! Decides whether healed clusters hold the right values. It is pure, and shares no code with the merge.
//!
//! Each key must hold the acknowledged write with the highest stamp, or a write of unknown outcome with a higher one.
//! A member may have collected a tombstone. A state that passes counts as acknowledged in all later checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// How many checks accept a write of unknown outcome. Without a limit, one unanswered delete would excuse every later
/// loss of its key.
const CHECKS_IN_DOUBT: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub(super) time: u64,
    pub(super) origin: u64,
}

impl Stamp {
    /// Parses `TIME.ORIGIN`.
    pub(super) fn parse(text: &str) -> Option<Stamp> {
        let (time, origin) = text.split_once('.')?;
        Some(Stamp { time: time.parse().ok()?, origin: origin.parse().ok()? })
    }
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) stamp: Stamp,
    /// `None` for a delete. No value is put twice.
    pub(super) value: Option<String>,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stamp { time, origin } = self.stamp;
        match &self.value {
            Some(value) => write!(f, "{value:?} with stamp {time}.{origin}"),
            None => write!(f, "a delete with stamp {time}.{origin}"),
        }
    }
}

/// The replicated keys at one member.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) member: String,
    /// What a client reads.
    pub(super) values: BTreeMap<String, String>,
    /// The stamps, including the tombstones.
    pub(super) versions: BTreeMap<String, Version>,
}

/// What is wrong with a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) what: &'static str,
    pub(super) detail: String,
}

const DIVERGED: &str = "the regions do not converge";
const MISMATCHED: &str = "a value does not match its stamp";
const OUTRANKED: &str = "an acknowledged write was lost";
const RESURRECTED: &str = "a deleted key returned";
const INVENTED: &str = "a key holds a write that no client made";

/// The writes that may still win one key.
#[derive(Default)]
struct Candidates {
    /// The acknowledged write with the highest stamp.
    highest: Option<Version>,
    /// The values of the writes of unknown outcome, each with the number of checks that still accept it.
    in_doubt: Vec<(Option<String>, u8)>,
}

impl Candidates {
    /// Checks the version that all members agree on. It is `None` if none of them has even a tombstone.
    fn admit(&self, held: Option<&Version>) -> Result<(), &'static str> {
        let value = held.and_then(|held| held.value.as_ref());
        let is_in_doubt = self.in_doubt.iter().any(|(written, _)| written.as_ref() == value);
        match (held, self.highest.as_ref()) {
            (held, highest) if held == highest => Ok(()),
            (None, Some(Version { value: None, .. })) => Ok(()),
            (Some(held), Some(highest)) if held.stamp <= highest.stamp => {
                Err(if value.is_some() && highest.value.is_none() { RESURRECTED } else { OUTRANKED })
            }
            _ if is_in_doubt => Ok(()),
            (None, _) => Err(OUTRANKED),
            (Some(_), _) => Err(INVENTED),
        }
    }

    /// Takes an admitted version as acknowledged.
    fn settle(&mut self, held: Option<&Version>) {
        let collected = self.highest.take().map(|highest| Version { value: None, ..highest });
        self.highest = held.cloned().or(collected);
        self.in_doubt.retain_mut(|(value, checks)| {
            *checks -= 1;
            let has_won = value.is_some() && held.is_some_and(|held| held.value == *value);
            *checks > 0 && !has_won
        });
    }
}

/// The clients' writes, reduced to those that may still win.
#[derive(Default)]
pub(super) struct Checker {
    keys: BTreeMap<String, Candidates>,
}

fn first_version<'a>(states: &'a [State], key: &str) -> Option<&'a Version> {
    states.iter().find_map(|state| state.versions.get(key))
}

impl Checker {
    pub(super) fn acknowledged(&mut self, key: String, version: Version) {
        let highest = &mut self.keys.entry(key).or_default().highest;
        if highest.as_ref().is_none_or(|highest| highest.stamp < version.stamp) {
            *highest = Some(version);
        }
    }

    /// Records a write of unknown outcome.
    pub(super) fn unknown(&mut self, key: String, value: Option<String>) {
        self.keys.entry(key).or_default().in_doubt.push((value, CHECKS_IN_DOUBT));
    }

    /// Checks the states of all members, and returns the number of keys. A check that fails changes nothing, so it can be
    /// repeated while the links catch up.
    pub(super) fn check(&mut self, states: &[State]) -> Result<usize, Violation> {
        let held = states.iter().flat_map(|state| state.values.keys().chain(state.versions.keys()));
        for key in held.chain(self.keys.keys()).collect::<BTreeSet<_>>() {
            self.check_key(states, key)
                .map_err(|what| Violation { what, detail: self.describe(states, key) })?;
        }
        for (key, candidates) in &mut self.keys {
            candidates.settle(first_version(states, key));
        }
        Ok(self.keys.len())
    }

    fn check_key(&self, states: &[State], key: &str) -> Result<(), &'static str> {
        let first = first_version(states, key);
        for state in states {
            let version = state.versions.get(key);
            if version.and_then(|version| version.value.as_ref()) != state.values.get(key) {
                return Err(MISMATCHED);
            }
            let is_collected = version.is_none() && first.is_some_and(|first| first.value.is_none());
            if version != first && !is_collected {
                return Err(DIVERGED);
            }
        }
        self.keys.get(key).unwrap_or(&Candidates::default()).admit(first)
    }

    fn describe(&self, states: &[State], key: &str) -> String {
        let text = |version: Option<&Version>| version.map_or("nothing".to_owned(), Version::to_string);
        let highest = text(self.keys.get(key).and_then(|candidates| candidates.highest.as_ref()));
        let mut lines = vec![format!("the highest known write to {key} is {highest}")];
        lines.extend(states.iter().map(|State { member, values, versions }| {
            let value = values.get(key).map_or("nothing".to_owned(), |value| format!("{value:?}"));
            format!("{member} holds {}, and a read returns {value}", text(versions.get(key)))
        }));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `VALUE@TIME.ORIGIN`. A delete has no value.
    fn version(text: &str) -> Option<Version> {
        let (value, stamp) = text.split_once('@')?;
        Some(Version { stamp: Stamp::parse(stamp)?, value: (!value.is_empty()).then(|| value.to_owned()) })
    }

    /// Writes to one key. The stamp of an unknown outcome is `?`.
    fn checker(writes: &str) -> Checker {
        let mut checker = Checker::default();
        for write in writes.split_whitespace() {
            match write.strip_suffix("@?") {
                Some(value) => checker.unknown("k".into(), (!value.is_empty()).then(|| value.to_owned())),
                None => checker.acknowledged("k".into(), version(write).expect("the write is valid")),
            }
        }
        checker
    }

    /// That key's version at each member, or `-`.
    fn states(held: &str) -> Vec<State> {
        let state = |(number, held)| State {
            member: format!("n{number}"),
            values: version(held).and_then(|held| Some(("k".into(), held.value?))).into_iter().collect(),
            versions: version(held).map(|held| ("k".into(), held)).into_iter().collect(),
        };
        (1..).zip(held.split(' ')).map(state).collect()
    }

    fn verdict(checker: &mut Checker, held: &str) -> Option<&'static str> {
        checker.check(&states(held)).err().map(|violation| violation.what)
    }

    #[test]
    fn correct_histories_pass() {
        for (writes, held) in [
            ("b@2.1 a@1.2", "b@2.1 b@2.1"),
            ("a@1.1 b@1.2", "b@1.2"),
            ("a@1.1 @2.2", "- @2.2 -"),
            ("a@1.1 @2.2", "- -"),
            ("a@1.1 b@?", "a@1.1"),
            ("a@1.1 b@?", "b@2.2"),
            ("a@1.1 @?", "@2.2 -"),
            ("a@1.1 @?", "-"),
            ("a@?", "-"),
        ] {
            assert_eq!(verdict(&mut checker(writes), held), None, "{writes} -> {held}");
        }
    }

    #[test]
    fn wrong_histories_are_caught() {
        for (writes, held, expected) in [
            ("a@1.1 b@2.2", "b@2.2 a@1.1", DIVERGED),
            ("a@?", "- a@1.1", DIVERGED),
            ("a@?", "a@1.1 a@2.2", DIVERGED),
            ("@1.1 @2.2", "@2.2 @1.1", DIVERGED),
            ("a@1.1 b@2.2", "a@1.1 a@1.1", OUTRANKED),
            ("a@1.1 b@1.2", "a@1.1", OUTRANKED),
            ("a@2.1 b@?", "b@1.2", OUTRANKED),
            ("a@2.1 @?", "@1.2", OUTRANKED),
            ("a@2.1 @1.2 b@?", "-", OUTRANKED),
            ("a@1.1 @2.2", "a@1.1", RESURRECTED),
            ("a@1.1", "a@2.2", INVENTED),
            ("a@1.1 b@?", "@2.2", INVENTED),
            ("", "a@1.1", INVENTED),
        ] {
            assert_eq!(verdict(&mut checker(writes), held), Some(expected), "{writes} -> {held}");
        }
    }

    #[test]
    fn an_outcome_that_a_check_has_seen_is_final() {
        for (writes, first, second, expected) in [
            ("a@1.1 b@?", "b@2.2", "a@1.1", OUTRANKED),
            ("b@?", "b@2.2", "b@3.1", INVENTED),
            ("a@1.1 @?", "-", "a@1.1", RESURRECTED),
        ] {
            let mut checker = checker(writes);
            assert_eq!([first, second].map(|held| verdict(&mut checker, held)), [None, Some(expected)]);
        }
    }

    #[test]
    fn an_unknown_delete_excuses_a_missing_key_for_two_successful_checks() {
        let last = |checks: [&str; 3]| {
            let mut checker = checker("a@1.1 @?");
            checks.map(|held| verdict(&mut checker, held))[2]
        };
        assert_eq!(last(["a@1.1", "a@1.1 -", "-"]), None);
        assert_eq!(last(["a@1.1", "a@1.1", "-"]), Some(OUTRANKED));
    }

    #[test]
    fn a_read_must_return_the_stamped_value() {
        let mut states = states("@2.1");
        states[0].values.insert("k".into(), "a".into());
        let detail = "the highest known write to k is a delete with stamp 2.1\n\
                      n1 holds a delete with stamp 2.1, and a read returns \"a\"";
        assert_eq!(
            checker("@2.1").check(&states),
            Err(Violation { what: MISMATCHED, detail: detail.into() })
        );
    }
}
