//! What the models of the host, the state machine, the engines and sharding share to inject and report a bug.

use crate::checker::report::{Report, Verdict};

/// Defines an enum of bugs, each with its name, its scenario and the properties that it breaks.
macro_rules! bugs {
    (
        $(#[$doc:meta])* $type:ident:
        $($bug:ident $name:literal $summary:literal in $scenario:literal, breaks $($property:ident)|+;)*
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $type {
            $(#[doc = $summary] $bug),*
        }

        impl $type {
            /// All bugs.
            pub const ALL: &[$type] = &[$($type::$bug),*];

            /// Its name on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $($type::$bug => $name),* }
            }

            /// The scenario that finds it.
            #[must_use]
            pub fn scenario(self) -> &'static str {
                match self { $($type::$bug => $scenario),* }
            }

            /// The properties that it is meant to break.
            #[must_use]
            pub fn breaks(self) -> &'static [&'static str] {
                match self { $($type::$bug => &[$(stringify!($property)),+]),* }
            }
        }
    };
}
pub(crate) use bugs;

/// How a bug was found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The scenario or the seed.
    pub place: String,
    /// The name of the property that it broke.
    pub property: &'static str,
    /// What happened.
    pub detail: String,
    /// The length of the counterexample, if a model found it.
    pub steps: Option<usize>,
}

impl Finding {
    /// The violation in a report.
    pub(crate) fn of(report: Report) -> Option<Finding> {
        let Verdict::Violated { broken, path, .. } = report.verdict else { return None };
        let (place, steps) = (report.name.to_owned(), Some(path.len()));
        Some(Finding { place, property: broken.property, detail: broken.detail, steps })
    }
}
