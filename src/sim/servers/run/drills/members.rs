//! Drills in which an operator changes the members. Each reply must be the right one, and the member list must show it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result};
use crate::core::apply::Flushable;
use crate::core::host::MembershipError::{NotFound, NotInSync, NotLearner, TooFewStarted, UrlExists};
use crate::core::host::metadata::Listed;
use crate::core::host::{Reply, Rules};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::{Action, Call, Release, Worker};

/// Each row has spellings of one address.
const ADDRESSES: [&[&str]; 5] = [
    &["http://127.0.0.1:7", "localhost:007/", "http://0x7f.1:7", "0177.0.0.1:7", "[::ffff:127.0.0.1]:7"],
    &["http://127.0.0.1:8", "http://2130706433:8"],
    &["http://127.0.0.1.0:7"],
    &["http://127.0.0.10:7", "http://127.0.012:7"],
    &["http://peer:7", "http://PEER.:7/"],
];

const UNKNOWN: NodeId = NodeId(999);

/// A member that was added.
#[derive(Clone, Copy)]
struct Addition {
    /// The member that has answered the request.
    at: NodeId,
    new: NodeId,
    url: &'static str,
    is_learner: bool,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Two URLs, and whether they have the same address.
    fn draw_urls(&mut self) -> ([&'static str; 2], bool) {
        let first = *self.random.pick(&ADDRESSES);
        let second = if self.random.chance(300) { first } else { *self.random.pick(&ADDRESSES) };
        ([first, second].map(|spellings| *self.random.pick(spellings)), first == second)
    }

    /// How the member `at` lists the member `id`.
    fn listed(&self, at: NodeId, id: NodeId) -> Result<Listed> {
        let mut all = self.cluster.roster(at).into_iter().flat_map(|roster| roster.list(&BTreeMap::new()));
        all.find(|member| member.id == id).ok_or_else(|| format!("{at} does not list {id}"))
    }

    fn expect_url(&self, at: NodeId, id: NodeId, url: &str) -> Result {
        let listed = self.listed(at, id)?;
        require!(listed.note.peer_urls == [url], "{at} lists {listed:?}, whose URL should be {url}");
        Ok(())
    }

    /// Adds a member beside a competing request, makes it a voter, and removes one.
    pub(super) fn change_members(&mut self) -> Result {
        let at = self.any_voter();
        let other = self.any_voter();
        let is_learner = self.random.chance(500);
        if self.voters.len() == 1 {
            // The only voter cannot be removed.
            self.expect(at, Call::Remove(at), 2 * ELECTION, Ok(Reply::Rejected(TooFewStarted)))?;
            require!(!self.listed(at, at)?.note.is_removed, "{at} stays marked after a refused removal");
        }

        let addition = self.add_concurrently(at, other, is_learner)?;
        self.expect_refusals(addition)?;
        self.make_voter(addition)?;

        // The member that takes the requests must stay for the last step.
        let Addition { at, new, .. } = addition;
        let leaving = Some(self.any_voter()).filter(|id| *id != at).unwrap_or(new);
        self.expect(at, Call::Remove(leaving), REQUEST_TIMEOUT, Ok(Reply::Done))?;
        require!(self.cluster.roster(at).is_some_and(|it| it.has_lost(leaving)), "{leaving} is not removed");
        // A leader has transferred its leadership before its removal, so no election is needed.
        self.call(at, Call::Read)?;
        self.add_with_slow_store(at)
    }

    /// Adds a member through `at` and one through `other`, at the same time. If their URLs have the same address,
    /// exactly one request must succeed, and otherwise both. Returns one that has succeeded.
    fn add_concurrently(&mut self, at: NodeId, other: NodeId, is_learner: bool) -> Result<Addition> {
        let (urls, is_same) = self.draw_urls();
        let first = self.send(at, Call::Add { url: urls[0], is_learner });
        let second = self.send(other, Call::Add { url: urls[1], is_learner });
        let outcomes = [self.outcome_within(ELECTION, first)?, self.outcome_within(ELECTION, second)?];
        let (at, new, url) = match outcomes {
            [Ok(Reply::Added(a)), Ok(Reply::Added(b))] if !is_same && a != b => (at, a, urls[0]),
            [Ok(Reply::Added(id)), Ok(Reply::Rejected(UrlExists))] if is_same => (at, id, urls[0]),
            [Ok(Reply::Rejected(UrlExists)), Ok(Reply::Added(id))] if is_same => (other, id, urls[1]),
            _ => return Err(format!("the additions of {urls:?} end with {outcomes:?}")),
        };
        require!(self.listed(at, new)?.is_learner, "{new} votes before it has started");
        Ok(Addition { at, new, url, is_learner })
    }

    /// Makes invalid requests before the new member starts. None may change the member list.
    fn expect_refusals(&mut self, addition: Addition) -> Result {
        let Addition { at, new, url, is_learner } = addition;
        // `at` may not have heard yet of the entries that the competing request has committed.
        self.call(at, Call::Read)?;
        for (call, error) in [
            (Call::Add { url, is_learner }, UrlExists),
            (Call::SetUrl(at, url), UrlExists),
            (Call::Promote(new), NotInSync),
            (Call::Promote(at), NotLearner),
            (Call::Promote(UNKNOWN), NotFound),
            (Call::Update(UNKNOWN), NotFound),
            (Call::Remove(UNKNOWN), NotFound),
        ] {
            let before = self.cluster.roster(at).cloned();
            self.expect(at, call, ELECTION + 1, Ok(Reply::Rejected(error)))?;
            require!(self.cluster.roster(at) == before.as_ref(), "{call:?} is refused, and has an effect");
        }
        // A member's own URL is not a conflict.
        self.call(at, Call::SetUrl(new, url)).map(drop)
    }

    /// Starts the new member. One that was added as a voter must be promoted without a request.
    fn make_voter(&mut self, addition: Addition) -> Result {
        let Addition { at, new, url, is_learner } = addition;
        let release = self.cluster.release_at(at).unwrap_or(Release::Latest);
        self.perform(Action::Install(new, release));
        self.start(new);
        self.settle()?;

        self.expect_url(at, new, url)?;
        let listed = self.listed(at, new)?;
        require!(listed.is_learner == is_learner && !listed.note.name.is_empty(), "{listed:?} has started");
        if is_learner {
            self.expect(at, Call::Promote(new), ELECTION, Ok(Reply::Done))?;
            require!(!self.listed(at, new)?.is_learner, "{new} is a learner after its promotion");
        }
        Ok(())
    }

    /// The reply to a change waits until this member lists its result, even if the leader has answered long before.
    fn add_with_slow_store(&mut self, at: NodeId) -> Result {
        self.stalled.push((at, Worker::Apply));
        let ticket = self.send(at, Call::AddLearner);

        // The stalled apply worker takes one step at a time, and only when nothing else is left to do.
        while !self.holds_within(0, |drill| drill.outcomes.contains_key(&ticket))
            && let Some(work) = self.cluster.next_in_order()
        {
            self.perform(work);
        }
        match self.expect_success(0, ticket)? {
            Reply::Added(id) => self.listed(at, id).map(drop),
            reply => Err(format!("an addition ends with {reply:?}")),
        }
    }

    /// The last upgrade and a new member reach a leader that has run out of request ids. Both are then attempted in one
    /// step, and the level must not rise beside a member that has not advertised it.
    pub(super) fn add_during_raise(&mut self) -> Result {
        const IDS: u64 = 8;
        let last = self.any_voter();
        for id in self.cluster.configured().collect::<Vec<_>>() {
            self.perform(Action::Install(id, if id == last { Release::Held } else { Release::Latest }));
        }
        self.restart(|settings| settings.ids_per_generation = IDS)?;
        let others: Vec<NodeId> = self.voters.iter().copied().filter(|id| *id != last).collect();
        let leader = others[0];
        let at = others[1];
        self.call(self.leader()?, Call::Transfer(leader))?;

        // Use up the leader's request ids. It gets no new ones while its admission worker is stalled.
        self.stalled = vec![(leader, Worker::Admission)];
        for _ in 0..2 * IDS {
            if self.call(leader, Call::Read).is_err() {
                break;
            }
        }
        // The new member's metadata is committed, and its change of the configuration waits for this worker.
        self.stalled.push((at, Worker::Apply));
        let addition = self.send(at, Call::AddLearner);
        self.drain();
        self.perform(Action::Crash(last, usize::MAX));
        self.perform(Action::Install(last, Release::Latest));
        self.start(last);
        self.wait(2);

        // Resume the apply worker first, so that the change waits at the leader when that gets new ids.
        while self.stalled.pop().is_some() {
            self.drain();
        }
        self.outcome_within(REQUEST_TIMEOUT, addition).map(drop)
    }

    /// An operator's update of a peer URL holds until the member's flag names another address or scheme.
    pub(super) fn change_url(&mut self) -> Result {
        const UPDATED: &str = "http://updated";
        let at = self.any_voter();
        let id = self.any_voter();
        let ([first, mut second], mut is_same) = self.draw_urls();

        // Another scheme counts as a change, even for the same address.
        if self.random.chance(200) {
            second = "https://peer:7";
            is_same = false;
        }
        self.restart(|settings| _ = settings.peer_urls.insert(id, first))?;
        self.expect_url(at, id, first)?;
        self.call(at, Call::SetUrl(id, UPDATED))?;
        self.expect_url(at, id, UPDATED)?;
        self.restart(|settings| _ = settings.peer_urls.insert(id, second))?;
        self.expect_url(at, id, if is_same { UPDATED } else { second })
    }
}
