//! The regions of a tool and the round-trip times between them: the values of `--regions` and `--rtt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::core::machine;

/// The most regions on one machine.
const REGIONS_MAX: usize = 5;

/// The longest round trip. It is half of the default election timeout.
const MILLIS_MAX: u64 = 500;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRegions {
    #[error("--regions needs 2 to {REGIONS_MAX} different names, such as eu,us,ap")]
    Count,
    #[error("{0:?} is not a region name: use 1 to 32 of a-z, 0-9 and -")]
    Name(String),
    #[error("--rtt {0:?}: expected two regions and 0 to {MILLIS_MAX} milliseconds, such as eu-us=80")]
    Time(String),
    #[error("--rtt {given:?} does not name exactly one pair of the regions {}", names.join(", "))]
    Pair { given: String, names: Vec<String> },
    #[error("--rtt {0:?} repeats a pair: give each pair once, for both directions")]
    Repeated(String),
}

/// A region is identified by its position in the list of names.
#[derive(Debug)]
pub(crate) struct RoundTrips {
    names: Vec<String>,
    given: BTreeMap<(usize, usize), u64>,
}

/// All pairs of `count` regions, with the lower position first.
pub(super) fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |a| (a + 1..count).map(move |b| (a, b)))
}

impl RoundTrips {
    /// Reads `times` such as `eu-us=80`.
    pub(crate) fn parse(names: &[String], times: &[String]) -> Result<RoundTrips, InvalidRegions> {
        if let Some(name) = names.iter().find(|name| name.parse::<machine::Region>().is_err()) {
            return Err(InvalidRegions::Name(name.clone()));
        } else if !(2..=REGIONS_MAX).contains(&names.len()) || BTreeSet::from_iter(names).len() < names.len()
        {
            return Err(InvalidRegions::Count);
        }
        let mut parsed = RoundTrips { names: names.to_vec(), given: BTreeMap::new() };
        for time in times {
            let parts = time.split_once('=').and_then(|(label, millis)| {
                Some((label, millis.strip_suffix("ms").unwrap_or(millis).parse().ok()?))
            });
            let Some((label, millis @ ..=MILLIS_MAX)) = parts else {
                return Err(InvalidRegions::Time(time.clone()));
            };
            // A name may contain a hyphen, so the label cannot be split.
            let is_meant = |&(a, b): &_| parsed.label(a, b) == label || parsed.label(b, a) == label;
            let [pair] = Vec::from_iter(pairs(names.len()).filter(is_meant))[..] else {
                return Err(InvalidRegions::Pair { given: time.clone(), names: names.to_vec() });
            };
            if parsed.given.insert(pair, millis).is_some() {
                return Err(InvalidRegions::Repeated(time.clone()));
            }
        }
        Ok(parsed)
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    fn label(&self, a: usize, b: usize) -> String {
        format!("{}-{}", self.names[a], self.names[b])
    }

    pub(crate) fn between(&self, a: usize, b: usize) -> Duration {
        let default = match [a, b].map(|region| self.names[region].as_str()) {
            _ if a == b => 0,
            ["eu", "ap"] | ["ap", "eu"] => 200,
            ["us", "ap"] | ["ap", "us"] => 120,
            _ => 80,
        };
        Duration::from_millis(self.given.get(&(a.min(b), a.max(b))).copied().unwrap_or(default))
    }

    /// Each pair as `--rtt` names it, with its milliseconds.
    pub(crate) fn all(&self) -> impl Iterator<Item = (String, u64)> {
        pairs(self.names.len()).map(|(a, b)| (self.label(a, b), self.between(a, b).as_millis() as u64))
    }
}

impl fmt::Display for RoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            &Vec::from_iter(self.all().map(|(pair, millis)| format!("{pair} {millis} ms"))).join(", "),
        )
    }
}
