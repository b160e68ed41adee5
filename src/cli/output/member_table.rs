//! The table of members that `member list` and `status` print. Each fills the columns that it knows.

use std::collections::{BTreeMap, BTreeSet};

use super::table::align;
use crate::cli::output::escape;
use crate::server::proto::Member;
use crate::server::proto::dkv::MemberState;

/// The columns, from left to right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) enum Column {
    Name,
    Id,
    Role,
    Peers,
    Clients,
    Region,
    Liveness,
    Leader,
    Term,
    Applied,
    Revision,
    Cluster,
    Size,
    Used,
    Quota,
    Problems,
}

pub(in crate::cli) type Row = BTreeMap<Column, String>;

/// What a sentence calls a member. One that has never started has only an id.
pub(in crate::cli) fn name(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { escape::line(&member.name) }
}

/// The name and the id of a member, as in `b (2)`. One that has never started, or is not in `members`, has only an id.
pub(in crate::cli) fn label(members: &[Member], id: u64) -> String {
    match members.iter().find(|member| member.id == id && !member.name.is_empty()) {
        Some(member) => format!("{} ({id:x})", name(member)),
        None => format!("{id:x}"),
    }
}

/// The cells that say who a member is.
pub(in crate::cli) fn row(member: &Member, leader: u64, state: Option<&MemberState>) -> Row {
    let role = match member.is_learner {
        _ if member.id == leader => "leader",
        true if state.is_some_and(|state| state.is_spare) => "spare",
        true => "learner",
        false => "voter",
    };
    let name = if member.name.is_empty() { "unstarted" } else { &member.name };
    Row::from([
        (Column::Name, name.to_owned()),
        (Column::Id, format!("{:x}", member.id)),
        (Column::Role, role.to_owned()),
        (Column::Region, state.and_then(|state| state.region.clone()).unwrap_or_default()),
    ])
}

/// Sorts the rows by name, and leaves out the columns that are empty.
pub(in crate::cli) fn render(mut rows: Vec<Row>) -> String {
    rows.iter_mut().for_each(|row| row.retain(|_, cell| !cell.is_empty()));
    rows.sort();
    let columns = BTreeSet::from_iter(rows.iter().flat_map(Row::keys));
    let header = columns.iter().map(|column| format!("{column:?}").to_lowercase()).collect();
    let cells = |row: &Row| {
        columns.iter().map(|column| row.get(column).map_or("-", String::as_str).to_owned()).collect()
    };
    align(header, rows.iter().map(cells).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_name_if_there_is_one() {
        let members = [(10, "a"), (11, ""), (12, "c\u{1b}")];
        let members = members.map(|(id, name)| Member { id, name: name.to_owned(), ..Member::default() });
        assert_eq!([10, 11, 12, 13].map(|id| label(&members, id)), ["a (a)", "b", r"c\u001b (c)", "d"]);
    }
}
