//! The input of one member in one step, which can be run again under an observer.

use crate::cluster::local::{self, ObservedInput};
use crate::cluster::member::{Event, Member, Subject};
use crate::cluster::state::State;
use crate::configurations::{Configuration, DiskSync};
use crate::properties::PropertyFailure;
use crate::support::interned::Shared;

/// The event that one member received in one step, with all that is needed to repeat the step.
#[derive(Clone, Debug)]
pub struct MemberInput<P: Subject> {
    /// The member's id.
    pub id: usize,
    /// The member before the step.
    pub before: Shared<Member<P>>,
    /// The event.
    pub event: Event,
    /// When the member's writes become durable.
    pub sync: DiskSync,
}

impl<P: Subject> MemberInput<P> {
    /// Records that the member `id` of `state` receives `event`.
    #[cold]
    pub(crate) fn to(state: &State<P>, id: usize, event: &Event, sync: DiskSync) -> MemberInput<P> {
        MemberInput { id, before: state.parts.share(id), event: event.clone(), sync }
    }

    /// Repeats the step under the active bug, and passes each input of the replica to `observer`. Returns the member
    /// after the step.
    ///
    /// # Errors
    /// The member violated a local invariant or panicked. The inputs observed until then are valid.
    pub fn observe(
        &self,
        configuration: &Configuration,
        observer: &mut dyn FnMut(&ObservedInput<'_, P>),
    ) -> Result<Member<P>, PropertyFailure> {
        let mut member = Member::clone(&self.before);
        local::observe(configuration, self.sync, &mut member, &self.event, observer)?;
        Ok(member)
    }
}
