//! What the models of the state machine and of its parts share to state their properties.

use dkv::machine::Sizes;
use dkv::sim::isolation::Anomaly;

use super::subscriber::Violation;
use crate::support::guard::guarded;

/// One `always` property for each name that a state's violation can have, and one for any other name.
macro_rules! invariants {
    ($($name:ident)*) => {
        vec![
            $(Property::always(stringify!($name), |_, state: &State| {
                state.violation.as_ref().is_none_or(|(property, _)| *property != stringify!($name))
            }),)*
            Property::always("no_violation", |_, state: &State| state.violation.is_none()),
        ]
    };
}

/// One `sometimes` property for each name that a state's field `shown` can have. A step sets that field when it meets a
/// situation that cannot be read from the resulting state.
macro_rules! shown {
    ($($name:ident)*) => {
        vec![$(Property::sometimes(stringify!($name), |_, state: &State| state.shown == Some(stringify!($name)))),*]
    };
}

/// Returns an [`Anomaly`] with the name of the property unless the condition holds.
macro_rules! ensure {
    ($property:ident, $condition:expr, $($detail:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(dkv::sim::isolation::Anomaly { name: stringify!($property), witness: format!($($detail)+) });
        }
    };
}
pub(crate) use {ensure, invariants, shown};

/// Runs a step, and returns its violation. A panic breaks `no_panic`.
pub(crate) fn violation_of(step: impl FnOnce() -> Result<(), Violation>) -> Option<Violation> {
    guarded(step).unwrap_or_else(|detail| Err(("no_panic", detail))).err()
}

/// As [`violation_of`], for a step that shares its checks with a simulation.
pub(crate) fn checked(step: impl FnOnce() -> Result<(), Anomaly>) -> Option<Violation> {
    violation_of(|| step().map_err(|found| (found.name, found.witness)))
}

/// The production sizes, except for those that `lower` sets.
pub(crate) fn sizes(lower: fn(&mut Sizes)) -> Sizes {
    let mut sizes = Sizes::PRODUCTION;
    lower(&mut sizes);
    sizes
}
