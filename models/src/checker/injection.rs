//! Bug injection and reporting for the models that have their own list of bugs, such as the host and shard models.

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

            /// The bug's name on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $($type::$bug => $name),* }
            }

            /// The scenario that detects the bug.
            #[must_use]
            pub fn scenario(self) -> &'static str {
                match self { $($type::$bug => $scenario),* }
            }

            /// The properties that the bug is expected to violate.
            #[must_use]
            pub fn breaks(self) -> &'static [&'static str] {
                match self { $($type::$bug => &[$(stringify!($property)),+]),* }
            }
        }
    };
}

/// Defines `with_bug` and `is`. Rules are zero-sized types, so they read the active bug from a thread-local.
macro_rules! active_bug {
    ($type:ident) => {
        thread_local! {
            static ACTIVE: std::cell::Cell<Option<$type>> = const { std::cell::Cell::new(None) };
        }

        /// Runs `body` with this bug active in this thread.
        pub(super) fn with_bug<T>(bug: Option<$type>, body: impl FnOnce() -> T) -> T {
            let outer = ACTIVE.replace(bug);
            let result = body();
            ACTIVE.set(outer);
            result
        }

        fn is(bug: $type) -> bool {
            ACTIVE.get() == Some(bug)
        }
    };
}
pub(crate) use {active_bug, bugs};

/// How a bug was found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The scenario or seed that found the bug.
    pub place: String,
    /// The name of the violated property.
    pub property: &'static str,
    /// The description of the violation.
    pub detail: String,
    /// The length of the counterexample, if a model found it.
    pub steps: Option<usize>,
}

impl Finding {
    /// The violation in a report, if it has one.
    pub(crate) fn of(report: Report) -> Option<Finding> {
        let Verdict::Violated { broken, path, .. } = report.verdict else { return None };
        let place = report.name.to_owned();
        let steps = Some(path.len());
        Some(Finding { place, property: broken.property, detail: broken.detail, steps })
    }
}
