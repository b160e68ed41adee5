//! The drill of streams that catch up together. They must take turns, and each turn must be as large as the limits
//! allow.

use alloc::vec::Vec;

use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::{Retention, Rules};
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::watch::{Body, Create, Watchers};
use crate::core::state_machine;
use crate::sim::servers::Call;
use crate::sim::servers::engine::IN_MEMORY;

const STREAMS: u64 = 3;
const WRITES: usize = 6;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Opens several streams behind the same writes, and checks each step until all have caught up.
    pub(super) fn catch_up_streams(&mut self) -> Result {
        self.revoke_leases()?;
        self.restart(|settings| settings.retention = Retention::default())?;
        let at = self.any_voter();
        let start = self.cluster.reference().position().revision.next();
        (0..WRITES).try_for_each(|_| self.call(at, Call::Write).map(drop))?;
        let view = self.cluster.view(at).expect("it has answered");
        let sizes = self.cluster.settings().sizes;
        let mut watchers = Watchers::<M::Machine>::default();
        let mut messages = Vec::new();
        for stream in 0..STREAMS {
            let mut create = Create::new(KeyRange::all());
            create.start = Some(start);
            create.selector.prev_kv = true;
            watchers.open(stream, usize::MAX >> 1);
            watchers.create(stream, create, view, Revision::FIRST, &mut messages).expect(IN_MEMORY);
        }
        let mut turns = (0..STREAMS).cycle();
        let mut left = [WRITES; STREAMS as usize];
        while let behind @ 1.. = left.iter().filter(|left| **left > 0).count() {
            require!(
                watchers.count_behind() == behind,
                "{} watchers count as behind, not {behind}",
                watchers.count_behind()
            );
            messages.clear();
            let has_more = watchers.advance(view, &mut messages).expect(IN_MEMORY);
            require!(messages.len() == behind.min(sizes.streams_per_advance), "one step sends {messages:?}");
            for (message, turn) in messages.iter().zip(&mut turns) {
                let count = if let Body::Events { events, .. } = &message.body { events.len() } else { 0 };
                let most = left[turn as usize].min(sizes.changes_per_pass);

                // A turn may end early only at the limit on its bytes.
                let is_cut_by_size = (1..most).contains(&count) && message.cost >= sizes.pass_bytes;
                let is_full = count == most || is_cut_by_size;
                require!(message.stream == turn && is_full, "the turn of stream {turn} brings {message:?}");
                left[turn as usize] -= count;
            }
            require!(
                has_more == left.iter().any(|left| *left > 0),
                "{left:?} events are left; more work: {has_more}"
            );
        }
        Ok(())
    }
}
