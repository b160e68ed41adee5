//! Uncached steps, computed each time on parts that the state owns.

use super::*;

impl<P: Subject> Memo<P> {
    /// Steps the member where it is.
    #[inline(never)] // it would be in the way of what is recalled
    pub(super) fn compute(
        &mut self,
        sync: DiskSync,
        state: &mut State<P>,
        id: usize,
        event: &Event,
    ) -> Result<bool, Broken> {
        let bug = self.bug;
        let configuration = state.configuration;
        let count = state.count();
        let losing = self.losing(state);
        let parts = state.parts.owned_mut();
        let is_plain = self.stepping == Stepping::Plain;
        let member = &mut parts.members[id];
        // A replica knows what it asked for and has not heard of. So if it is the same, so is all around it.
        let hash = |member: &Member<P>| match is_plain {
            true => content_hash(&member.executor),
            false => content_hash(&member.executor.replica()),
        };
        let may_be_idle = match event {
            Event::Timeout(_) => is_plain || !votes_with_others(member),
            event => matches!(event, Event::Compact),
        };
        let hash_before = may_be_idle.then(|| hash(member));
        with_bug(bug, || P::run(configuration, sync, member, event, &mut self.outcome));
        let Outcome { before, midway, sent, told, noted, verdict, .. } = &mut self.outcome;
        self.noted.add(*noted);
        let has_moved = before.is_some() || !told.is_empty();
        let is_heard = has_moved || !sent.is_empty();
        for packet in sent.drain(..) {
            let link = link_between(count, id, index_of(packet.to()));
            if !losing.contains(link) {
                parts.on_link(link, |queue| queue.push(configuration.network, packet));
            }
        }
        verdict.clone()?;
        if is_plain || has_moved {
            // It learns where it is.
            std::mem::swap(&mut parts.ledger, &mut self.no_ledger);
            let known = &mut self.no_ledger;
            let replay = &mut self.tables.replay;
            let before = before.as_ref().unwrap_or(&state.member(id).standing);
            let learns =
                || guarded_check(|| check_cluster(before, midway.as_deref(), id, state, told, known, replay));
            let verdict = with_bug(bug, learns);
            std::mem::swap(&mut state.parts.owned_mut().ledger, &mut self.no_ledger);
            conclude(&mut self.heard, state, verdict, told)?;
        }
        Ok(is_heard || hash_before.is_none_or(|before| before != hash(state.member(id))))
    }
}

/// Whether a member is one of several voters. Each of its timers does something then, and a walk saves itself the look. Under a bug
/// one may not, and the walk pays for it from its budget though it need not.
fn votes_with_others<P: Subject>(member: &Member<P>) -> bool {
    member.node().is_some_and(|node| {
        let voters = &node.configuration().voters;
        voters.len() > 1 && voters.contains(&node.id())
    })
}
