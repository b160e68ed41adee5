//! The input of one member in one step, which can be run again under an observer.

use crate::cluster::local::{self, Seen};
use crate::cluster::member::{Event, Member, Subject};
use crate::cluster::state::State;
use crate::configurations::{Configuration, DiskSync};
use crate::properties::Broken;
use crate::support::interned::Shared;

/// What one member was given.
#[derive(Clone, Debug)]
pub struct MemberInput<P: Subject> {
    /// Which member.
    pub id: usize,
    /// The member before.
    pub before: Shared<Member<P>>,
    /// What happened to it.
    pub event: Event,
    /// When its disk completes writes.
    pub sync: DiskSync,
}

impl<P: Subject> MemberInput<P> {
    /// What the member `id` of `state` is given now.
    #[cold]
    pub(crate) fn to(state: &State<P>, id: usize, event: &Event, sync: DiskSync) -> MemberInput<P> {
        MemberInput { id, before: state.parts.share(id), event: event.clone(), sync }
    }

    /// Does it once more, and shows every input of the replica. Returns the member afterwards. The bug that is active
    /// now is active.
    ///
    /// # Errors
    /// The member broke a property by itself, or it panicked. What was shown until then happened.
    pub fn observe(
        &self,
        configuration: &Configuration,
        observer: &mut dyn FnMut(&Seen<'_, P>),
    ) -> Result<Member<P>, Broken> {
        let mut member = Member::clone(&self.before);
        local::observe(configuration, self.sync, &mut member, &self.event, observer)?;
        Ok(member)
    }
}
