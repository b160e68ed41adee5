//! Computes a step for all renamings at once, in configurations with symmetry.

use super::*;

impl<P: Subject> CachedStep<P> {
    /// Whether `other` is the image of this step under `renaming`. Compares the packets to each member in order, the
    /// answers, the witnesses and the violated property.
    fn corresponds(&self, other: &CachedStep<P>, renaming: &Renaming) -> bool {
        let mut sent: Vec<Packet> = self.sent.iter().map(|(_, packet)| renaming.packet(packet)).collect();
        let mut others: Vec<&Packet> = other.sent.iter().map(|(_, packet)| &**packet).collect();
        sent.sort_by_key(Packet::to);
        others.sort_by_key(|packet| packet.to());
        let told = |known: &CachedStep<P>| known.moved.map_or(Vec::new(), |moved| moved.told.clone());
        let told_now: Vec<ClientAnswer> = told(self).iter().map(|told| renaming.told(told)).collect();
        sent.iter().eq(others)
            && told_now == told(other)
            && (self.noted, self.moved.is_some()) == (other.noted, other.moved.is_some())
            && self.broken.as_ref().map(|broken| broken.property)
                == other.broken.as_ref().map(|broken| broken.property)
    }
}

impl<P: Subject> Tables<P> {
    /// Records the images of a queue, and of each of its suffixes on a FIFO link.
    pub(super) fn relate_queue(&mut self, network: Network, renamings: &Renamings, queue: Interned<Queue>) {
        if queue.is_related() {
            return;
        }
        let images = renamings.iter().map(|(_, renaming)| self.queue_image(network, renaming, &queue));
        renamings.relate(&images.collect::<Vec<_>>()).expect("a packet has exactly one image per renaming");
        if let Link(Some(rest)) = queue.rest {
            self.relate_queue(network, renamings, rest);
        }
    }

    fn queue_image(&mut self, network: Network, renaming: &Renaming, queue: &Queue) -> Interned<Queue> {
        let rest = queue.rest.queue().map(|rest| self.queue_image(network, renaming, rest));
        let images = queue.packets.iter().map(|packet| self.packets.intern(renaming.packet(packet)).into());
        let image = Queue::of(network, images.collect(), Link(rest));
        self.queues.intern(image)
    }

    /// Computes a step under every renaming, starting with the identity. Fails unless the results are images of each
    /// other.
    pub(super) fn run_images(
        &mut self,
        renamings: &Renamings,
        configuration: &Configuration,
        sync: DiskSync,
        id: usize,
        before: Interned<Member<P>>,
        event: &Event,
    ) -> Result<Vec<(StepKey, CachedStep<P>)>, PropertyFailure> {
        let mut images: Vec<(StepKey, CachedStep<P>)> = Vec::new();
        for (number, renaming) in renamings.iter() {
            let before = self.members.named(before.image_hash(number));
            let event = renaming.event(event, |packet| self.packets.intern(packet).into());
            let (key, known) = self.run(configuration, sync, renaming.position(id), before, &event);
            if known.moved.is_some_and(|moved| moved.midway.is_some()) {
                return Err(asymmetric(
                    "symmetry reduction does not support entries that are committed and compacted in one step",
                ));
            }
            if images.first().is_some_and(|(_, first)| !first.corresponds(&known, renaming)) {
                return Err(asymmetric(&format!("{event:?} has a different result")));
            }
            images.push((key, known));
        }
        let members = images.iter().map(|(_, known)| known.member);
        renamings.relate(&members.collect::<Vec<_>>())?;
        Ok(images)
    }

    /// Runs [`Tables::check`] under every renaming. Fails unless the verdicts are images of each other.
    pub(super) fn check_images(
        &mut self,
        renamings: &Renamings,
        before: Interned<Member<P>>,
        id: usize,
        state: &State<P>,
        told: &[ClientAnswer],
    ) -> Result<Vec<(VerdictKey, StepVerdict)>, PropertyFailure> {
        let mut images: Vec<(VerdictKey, StepVerdict)> = Vec::new();
        for (number, renaming) in renamings.iter() {
            let mut image = state.clone();
            let row = state.parts.row();
            let image_of = |member: Interned<Member<P>>| self.members.named(member.image_hash(number));
            let mut members: Vec<_> =
                (0..state.count()).map(|at| image_of(row.member(renaming.origin(at)))).collect();
            // The context must be the one before the step, so build the row with the old member first.
            let before = image_of(before);
            let id = renaming.position(id);
            let after = std::mem::replace(&mut members[id], before);
            let ledger = self.ledgers.named(row.context().ledger.image_hash(number));
            *image.parts.row_mut() = Row::new(&members, self.context(members.iter().copied(), ledger));
            image.parts.row_mut().place(id, after);
            let moved = self.moved(id, None, &after, told.iter().map(|told| renaming.told(told)).collect());
            images.push(self.check(&before, moved, &image));
        }
        let ledgers: Vec<_> =
            images.iter().filter_map(|(_, verdict)| Some(verdict.as_ref().ok()?.ledger)).collect();
        match ledgers.len() {
            0 => {}
            all if all == images.len() => renamings.relate(&ledgers)?,
            _ => return Err(asymmetric("the invariants hold in one image and fail in another")),
        }
        Ok(images)
    }
}
