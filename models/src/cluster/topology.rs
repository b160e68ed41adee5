//! How members and the directed links between them are numbered.

use dkv::raft::NodeId;

/// The maximum number of members in a model.
pub const MEMBERS_MAX: usize = 5;
/// The maximum number of directed links.
pub(crate) const LINKS_MAX: usize = MEMBERS_MAX * (MEMBERS_MAX - 1);

/// For each cluster size, the sender and the receiver of each link. It is a table because every step reads it.
pub(crate) const DIRECTIONS: [[(u8, u8); LINKS_MAX]; MEMBERS_MAX + 1] = {
    let mut tables = [[(0, 0); LINKS_MAX]; MEMBERS_MAX + 1];
    let mut count = 0;
    while count <= MEMBERS_MAX {
        let mut link = 0;
        let mut pair = 0;
        while pair < count * count {
            let from = pair / count;
            let to = pair % count;
            if from != to {
                tables[count][link] = (from as u8, to as u8);
                link += 1;
            }
            pair += 1;
        }
        count += 1;
    }
    tables
};

/// For each cluster size and member, the bit sets of its incoming links and of its outgoing links.
pub(crate) const AROUND: [[(u32, u32); MEMBERS_MAX]; MEMBERS_MAX + 1] = {
    let mut tables = [[(0, 0); MEMBERS_MAX]; MEMBERS_MAX + 1];
    let mut count = 2;
    while count <= MEMBERS_MAX {
        let mut link = 0;
        while link < count * (count - 1) {
            let (from, to) = DIRECTIONS[count][link];
            tables[count][to as usize].0 |= 1 << link;
            tables[count][from as usize].1 |= 1 << link;
            link += 1;
        }
        count += 1;
    }
    tables
};

/// The index of a directed link in a cluster of `count` members.
#[inline]
pub(crate) fn link_between(count: usize, from: usize, to: usize) -> usize {
    from * (count - 1) + to - usize::from(to > from)
}

/// The index of a member. Ids count from 0, so it equals the id.
pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.0).expect("members are few")
}

/// The id of the member at an index.
pub(crate) fn id_of(index: usize) -> NodeId {
    NodeId(index as u64)
}
