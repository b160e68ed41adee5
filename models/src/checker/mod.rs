//! The checkers: exhaustive search, random walks and history checks, with their reports and traces.

pub mod check;
pub mod difference;
pub mod exhaust;
pub mod history;
pub mod injection;
pub mod recorded;
pub mod report;
pub mod simulate;
pub mod trace;
