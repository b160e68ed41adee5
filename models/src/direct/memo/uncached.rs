//! Uncached steps, computed each time on parts that the state owns.

use super::*;

impl<P: Subject> Memo<P> {
    /// Runs a step on the member in place, and checks it. Returns whether the step changed anything.
    #[inline(never)] // keeps the cached path small
    pub(super) fn step_uncached(
        &mut self,
        sync: DiskSync,
        state: &mut State<P>,
        id: usize,
        event: &Event,
    ) -> Result<bool, PropertyFailure> {
        let bug = self.bug;
        let configuration = state.configuration;
        let count = state.count();
        let dropping_links = self.dropping_links(state);
        let parts = state.parts.owned_mut();
        let is_plain = self.stepping == Stepping::Plain;
        let member = &mut parts.members[id];

        // A replica tracks its outstanding writes and jobs. If the replica is unchanged, so is the rest of the
        // executor, and `Stepping::Once` need not hash it.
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
        self.witnesses.add(*noted);
        let needs_check = before.is_some() || !told.is_empty();
        let is_visible = needs_check || !sent.is_empty();

        for packet in sent.drain(..) {
            let link = link_between(count, id, index_of(packet.to()));
            if !dropping_links.contains(link) {
                parts.on_link(link, |queue| queue.push(configuration.network, packet));
            }
        }
        verdict.clone()?;

        if is_plain || needs_check {
            // The check updates the ledger while it borrows the state, so move the ledger out of the state meanwhile.
            std::mem::swap(&mut parts.ledger, &mut self.spare_ledger);
            let known = &mut self.spare_ledger;
            let replay = &mut self.tables.replay;
            let before = before.as_ref().unwrap_or(&state.member(id).summary);
            let check =
                || guarded_check(|| check_cluster(before, midway.as_deref(), id, state, told, known, replay));
            let verdict = with_bug(bug, check);
            std::mem::swap(&mut state.parts.owned_mut().ledger, &mut self.spare_ledger);
            finish_step(&mut self.answers, state, verdict, told)?;
        }
        Ok(is_visible || hash_before.is_none_or(|before| before != hash(state.member(id))))
    }
}

/// Whether a member is one of several voters. Each of its timers then has an effect, so a walk need not compare hashes.
/// Under an injected bug a timer may have none, and the walk merely spends budget on it.
fn votes_with_others<P: Subject>(member: &Member<P>) -> bool {
    member.node().is_some_and(|node| {
        let voters = &node.configuration().voters;
        voters.len() > 1 && voters.contains(&node.id())
    })
}
