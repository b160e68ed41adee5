//! The feature level of a running cluster, and the members that keep it from rising. A low level is not a problem.

use std::fmt;

use serde::Serialize;

use crate::cli::output::member_table::label;
use crate::core::machine::Level;
use crate::server::proto::Member;
use crate::server::proto::dkv::Levels;

/// The levels of a cluster and its members.
#[derive(Serialize)]
pub(crate) struct LevelReport {
    cluster: u32,
    members: Vec<MemberLevel>,
}

#[derive(Serialize)]
struct MemberLevel {
    id: String,
    name: String,
    #[serde(skip)]
    label: String,
    /// The highest level that the member agrees to, if that is known.
    highest: Option<u32>,
    /// Why the member keeps the cluster at its level.
    obstacle: Option<String>,
}

impl LevelReport {
    /// `answers` has the id of each member that has answered, with its levels unless it runs release 0.1.0.
    pub(super) fn of(members: &[Member], answers: &[(u64, Option<&Levels>)]) -> LevelReport {
        let [first, latest] = [Level::FIRST, Level::LATEST].map(|level| u32::from(level.number()));
        let reported = || answers.iter().filter_map(|(_, levels)| *levels);
        let cluster = reported().map(|levels| levels.cluster).max().unwrap_or(first);
        let member = |member: &Member| {
            let (highest, obstacle) = match answers.iter().find(|(id, _)| *id == member.id) {
                Some(&(_, Some(&Levels { highest, .. }))) => (
                    Some(highest),
                    (highest <= cluster).then(|| match highest {
                        2 => "it runs release 0.1.1, or with --max-level 2".to_owned(),
                        3 => "it runs release 0.1.2, or with --max-level 3".to_owned(),
                        _ => format!("it runs with --max-level {highest}"),
                    }),
                ),
                Some((_, None)) => (Some(first), Some("it runs release 0.1.0".to_owned())),
                None => {
                    let advertised = reported().find_map(|levels| levels.advertised.get(&member.id).copied());
                    // The members list only those that the level waits for.
                    let is_counted = advertised.is_some() || reported().next().is_none();
                    let reason =
                        if member.name.is_empty() { "it has never started" } else { "it does not answer" };
                    (advertised.filter(|_| !member.name.is_empty()), is_counted.then(|| reason.to_owned()))
                }
            };
            let obstacle = obstacle.filter(|_| cluster < latest);
            MemberLevel {
                id: format!("{:x}", member.id),
                name: member.name.clone(),
                label: label(members, member.id),
                highest,
                obstacle,
            }
        };
        LevelReport { cluster, members: members.iter().map(member).collect() }
    }
}

impl fmt::Display for LevelReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "The cluster is at feature level {}.", self.cluster)?;
        for MemberLevel { label, highest, obstacle, .. } in &self.members {
            let highest = highest.map_or("unknown".to_owned(), |level| level.to_string());
            write!(f, "  member {label}: highest level {highest}")?;
            match obstacle {
                Some(obstacle) => writeln!(f, "; it holds the level back because {obstacle}")?,
                None => writeln!(f)?,
            }
        }
        if self.cluster < Level::HISTORY.number().into() {
            writeln!(
                f,
                "  History, watches and leases need level {}. The level rises once the leader reaches every member \
                 that has ever started, and all agree to it.",
                Level::HISTORY
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_that_holds_the_level_back_is_named_with_its_reason() {
        let members = [1, 2, 3, 4, 5].map(|id| Member { id, name: format!("n{id}"), ..Member::default() });
        let levels = |cluster, highest| Levels { cluster, highest, advertised: [(4, 2)].into() };
        let ready = levels(1, 2);
        let limited = levels(1, 1);
        let report = LevelReport::of(&members, &[(1, Some(&ready)), (2, Some(&limited)), (3, None)]);
        let found: Vec<_> = report.members.iter().map(|one| (one.highest, one.obstacle.as_deref())).collect();
        let expected = [
            (Some(2), None),
            (Some(1), Some("it runs with --max-level 1")),
            (Some(1), Some("it runs release 0.1.0")),
            (Some(2), Some("it does not answer")),
            (None, None),
        ];
        assert_eq!((report.cluster, found), (1, expected.into()));

        let report = LevelReport::of(&members, &[(1, Some(&levels(4, 4))), (2, Some(&limited))]);
        assert_eq!(report.cluster, 4, "a member that lags does not lower the level");
        assert!(report.members.iter().all(|member| member.obstacle.is_none()));
    }
}
