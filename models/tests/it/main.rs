//! The tests of the models, one module a subject.
//!
//! They are one program, because each program of tests would compile the cluster under the injected rules anew.

mod bounds;
#[path = "../../../tests/it/browser.rs"]
mod browser;
mod bugs;
mod convictions;
mod cycles;
mod difference;
mod executions;
mod explorer;
mod gate;
mod histories;
mod host;
mod layout;
mod memo;
mod old_paths;
mod paths;
mod refinement;
mod simulation;
mod symmetry;
mod trace_format;
mod traces;
