//! Classifies actions and generates simpler variants of them for shrinking. Client requests are not
//! simplified.

use alloc::vec::Vec;

use super::Step;
use crate::core::raft::{MemberChange, NodeId, Timer};
use crate::sim::cluster::links::Link;
use crate::sim::replicas::action::{Action, ClientNumber};

/// A class of steps that shrinking tries to remove together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Category {
    Kind(u8),
    Timer(Timer),
    Client(ClientNumber),
    Member(NodeId),
    Link(Link),
    Gist(Link, u64),
}

/// Rewrites an action for a cluster without `gone`, one of `members` initial members. The initial members after it move
/// down by one id. Returns `None` if the action needs that member.
pub(super) fn without_member(action: &Action, gone: NodeId, members: u64) -> Option<Action> {
    let renumber = |id: NodeId| {
        let is_after = id > gone && id.0 < members;
        (id != gone).then_some(if is_after { NodeId(id.0 - 1) } else { id })
    };
    let link = |(from, to): Link| renumber(from).zip(renumber(to));
    let links = |links: &[Link]| links.iter().filter_map(|one| link(*one)).collect();
    let change = |change: &MemberChange| {
        Some(match change {
            MemberChange::AddLearner(id) => MemberChange::AddLearner(renumber(*id)?),
            MemberChange::Promote(id) => MemberChange::Promote(renumber(*id)?),
            MemberChange::Remove(id) => MemberChange::Remove(renumber(*id)?),
        })
    };
    let mut action = action.clone();
    match &mut action {
        Action::Deliver { link: on, .. }
        | Action::Drop { link: on, .. }
        | Action::Duplicate { link: on, .. } => {
            *on = link(*on)?;
        }
        Action::Sync { id, .. }
        | Action::Work { id, .. }
        | Action::Timeout { id, .. }
        | Action::Crash { id, .. }
        | Action::Restart(id)
        | Action::BackUp(id)
        | Action::LoseDisk(id)
        | Action::RollBackDisk(id)
        | Action::SetClockRate { id, .. }
        | Action::Compact(id)
        | Action::Join(id)
        | Action::Retire(id) => *id = renumber(*id)?,
        Action::OpenSession { at, .. } | Action::Call { at, .. } | Action::Retry { at, .. } => {
            *at = renumber(*at)?
        }
        Action::GiveUp { .. } | Action::Replace { .. } => {}
        Action::Cut(all) | Action::Restore(all) => *all = links(all),
        Action::ChangeMembers { at, changes } => {
            *at = renumber(*at)?;
            *changes = changes.iter().filter_map(change).collect();
            if changes.is_empty() {
                // All changes were about that member, and a scenario cannot express an empty change.
                return None;
            }
        }
        Action::Transfer { at, to } => {
            *at = renumber(*at)?;
            *to = renumber(*to)?;
        }
    }
    Some(action)
}

/// Whether the action identifies a message by its position on a link.
pub(super) fn has_position(action: &Action) -> bool {
    matches!(action, Action::Deliver { .. } | Action::Drop { .. } | Action::Duplicate { .. })
}

/// Returns the simpler variants of an action, simplest first.
pub(super) fn simpler_actions(action: &Action) -> Vec<Action> {
    match action {
        Action::Deliver { link, position } if *position > 0 => {
            Vec::from([Action::Deliver { link: *link, position: 0 }])
        }
        Action::Crash { id, keep } if *keep > 0 => Vec::from([Action::Crash { id: *id, keep: 0 }]),
        Action::Cut(links) => shorter_lists(links).map(Action::Cut).collect(),
        Action::Restore(links) => shorter_lists(links).map(Action::Restore).collect(),
        Action::ChangeMembers { at, changes } => {
            shorter_lists(changes).map(|changes| Action::ChangeMembers { at: *at, changes }).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns each single element as a list, and then each list with one element removed.
fn shorter_lists<T: Clone>(list: &[T]) -> impl Iterator<Item = Vec<T>> + '_ {
    let is_long = list.len() > 1;
    let single = list.iter().filter(move |_| is_long).map(|one| Vec::from([one.clone()]));
    let lacking = (0..list.len()).filter(move |_| is_long).map(|out| {
        let rest = list.iter().enumerate().filter(move |(at, _)| *at != out);
        rest.map(|(_, one)| one.clone()).collect()
    });
    single.chain(lacking)
}

/// Ranks the action's kind. Kinds that a failure is less likely to need come first.
fn kind(action: &Action) -> u8 {
    match action {
        Action::SetClockRate { .. } => 0,
        Action::Drop { .. } => 1,
        Action::Duplicate { .. } => 2,
        Action::Restore(_) => 3,
        Action::Cut(_) => 4,
        Action::BackUp(_) => 5,
        Action::RollBackDisk(_) => 6,
        Action::LoseDisk(_) => 7,
        Action::Retire(_) => 8,
        Action::Transfer { .. } => 9,
        Action::Compact(_) => 10,
        Action::GiveUp { .. } => 11,
        Action::Replace { .. } => 12,
        Action::Retry { .. } => 13,
        Action::OpenSession { .. } => 14,
        Action::ChangeMembers { .. } => 15,
        Action::Join(_) => 16,
        Action::Restart(_) => 17,
        Action::Crash { .. } => 18,
        Action::Timeout { .. } => 19,
        Action::Call { .. } => 20,
        Action::Work { .. } => 21,
        Action::Sync { .. } => 22,
        Action::Deliver { .. } => 23,
    }
}

/// The categories that a step belongs to: its kind, and the members, link, timer or client that it involves.
pub(super) fn categories(step: &Step) -> Vec<Category> {
    let mut categories = Vec::from([Category::Kind(kind(&step.action))]);
    match &step.action {
        Action::Deliver { link, .. } | Action::Drop { link, .. } | Action::Duplicate { link, .. } => {
            categories.extend([Category::Link(*link), Category::Member(link.0), Category::Member(link.1)]);
            categories.extend(step.message.map(|message| Category::Gist(*link, message.gist)));
        }
        Action::Timeout { id, timer } => categories.extend([Category::Timer(*timer), Category::Member(*id)]),
        Action::Sync { id, .. }
        | Action::Work { id, .. }
        | Action::Crash { id, .. }
        | Action::Restart(id)
        | Action::BackUp(id)
        | Action::LoseDisk(id)
        | Action::RollBackDisk(id)
        | Action::SetClockRate { id, .. }
        | Action::Compact(id)
        | Action::Join(id)
        | Action::Retire(id) => categories.push(Category::Member(*id)),
        Action::OpenSession { client, at }
        | Action::Call { client, at, .. }
        | Action::Retry { client, at } => {
            categories.extend([Category::Client(*client), Category::Member(*at)])
        }
        Action::GiveUp { client } | Action::Replace { client } => categories.push(Category::Client(*client)),
        Action::ChangeMembers { at, .. } | Action::Transfer { at, .. } => {
            categories.push(Category::Member(*at))
        }
        Action::Cut(_) | Action::Restore(_) => {}
    }
    categories
}
