//! What a run has done, and its trace.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{RefCell, RefMut};
use core::fmt;

use super::plan::Feature;
use crate::sim::servers::{Property, Situation, Violation};

/// What a run did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The number of actions.
    pub steps: u64,
    /// The number of completed rounds.
    pub rounds: u64,
    /// The number of requests that succeeded.
    pub succeeded: u64,
    /// The number of requests that failed or were rejected.
    pub failed: u64,
    /// How often each situation has occurred.
    pub situations: BTreeMap<Situation, u64>,
    /// How often each of the [`COMMANDS`](crate::sim::servers::COMMANDS) was committed.
    pub commands: BTreeMap<&'static str, u64>,
    /// The pairs of features that have both taken effect in one group and one fault phase, after its first fault.
    pub pairs: BTreeSet<(Feature, Feature)>,
    /// The first property that did not hold.
    pub violation: Option<Violation>,
}

/// The report and the trace, which all parts of a run write to.
#[derive(Clone, Default)]
pub(super) struct Journal(Rc<RefCell<Records>>);

#[derive(Default)]
struct Records {
    report: Report,
    /// It is `None` unless the run is traced.
    trace: Option<Vec<String>>,
}

impl Journal {
    pub(super) fn report(&self) -> RefMut<'_, Report> {
        RefMut::map(self.0.borrow_mut(), |records| &mut records.report)
    }

    pub(super) fn count(&self, situation: Situation, count: u64) {
        if count > 0 {
            *self.report().situations.entry(situation).or_default() += count;
        }
    }

    /// How often a situation has occurred in this run.
    pub(super) fn count_of(&self, situation: Situation) -> u64 {
        self.report().situations.get(&situation).copied().unwrap_or(0)
    }

    /// Records a violation. Only the first is kept, because later ones may be its consequences.
    pub(super) fn fail(&self, property: Property, detail: String) {
        self.report().violation.get_or_insert(property.violated(detail));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.report().violation.is_some()
    }

    pub(super) fn begin_trace(&self) {
        self.0.borrow_mut().trace = Some(Vec::new());
    }

    /// Adds a line to the trace, if there is one and the run has not failed.
    pub(super) fn trace(&self, line: fmt::Arguments<'_>) {
        if let Records { report: Report { violation: None, .. }, trace: Some(trace) } =
            &mut *self.0.borrow_mut()
        {
            trace.push(format!("{line}"));
        }
    }

    /// Removes the latest line, whose action had nothing to do.
    pub(super) fn retract(&self) {
        if let Records { report: Report { violation: None, .. }, trace: Some(trace) } =
            &mut *self.0.borrow_mut()
        {
            trace.pop();
        }
    }

    pub(super) fn take_trace(&self) -> Vec<String> {
        self.0.borrow_mut().trace.as_mut().map(core::mem::take).unwrap_or_default()
    }
}
