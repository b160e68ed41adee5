//! The inputs of the direct model: client commands, request ids, actions, and the budgets that bound them.

pub mod actions;
pub mod budgets;
pub mod commands;
pub mod requests;
