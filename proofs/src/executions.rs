//! Finds executions in which a mutant leads from the initial state to a violation.
//!
//! Unlike a [counterexample to induction](crate::mutants), an execution shows that the violation is reachable.
//! `smt/executions.list` fixes the sequence of actions, and the solver finds the terms, entries, quorums and crash
//! outcomes. This module does not search for sequences; the models do.
//!
//! ```text
//! (scope SORT SIZE …)                      the sizes of the finite instances
//! (phase NAME ACTION…)                     an abbreviation for several actions
//! (guard ACTION FORMULA)                   an extra guard, so that the solver chooses what a cluster would do
//! (execution MUTANT BUG PROPERTY [(scope SORT SIZE …)] (NODE STEP…)…)
//! STEP = an action or a phase              taken by that node, if the action has a node
//! ```
//!
//! `MUTANT` names an entry of `smt/mutants.list`, and `BUG` the same bug in `models/src/bugs`. `PROPERTY` is false at
//! the end. Each execution also becomes a [scenario], which reaches the same violation with that bug injected.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use crate::finite::{Instance, Sizes};
use crate::mutants::{MutantList, sizes, solve};
use crate::scenario;
use crate::sexpr::{Expr, parse};
use crate::solver::Solver;
use crate::spec::Spec;

/// A fixed sequence of actions in which a mutant should violate a property.
#[derive(Clone, Debug)]
pub struct Execution {
    /// The name of the mutant.
    pub mutant: String,
    /// The name of the same bug in the models.
    pub bug: String,
    /// The property that is violated at the end.
    pub breaks: String,
    steps: Vec<(usize, String)>,
    guards: Vec<(String, Expr)>,
    sizes: Sizes,
}

/// An execution with the parameters that the solver chose.
#[derive(Clone, Debug)]
pub struct FoundExecution {
    /// The steps and the elements that violate the property, formatted for people.
    pub text: String,
    /// The same steps as input for `dkv scenario`.
    pub scenario: String,
}

/// Reads a list of executions.
///
/// # Errors
/// If the file is unreadable or malformed.
pub fn read(path: &Path) -> Result<Vec<Execution>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut list = List::default();
    for (line, form) in parse(&text).map_err(|error| format!("{}: {error}", path.display()))? {
        list.add(&form).map_err(|error| format!("{}:{line}: {error}", path.display()))?;
    }
    Ok(list.executions)
}

#[derive(Default)]
struct List {
    sizes: Sizes,
    phases: BTreeMap<String, Vec<String>>,
    guards: Vec<(String, Expr)>,
    executions: Vec<Execution>,
}

impl List {
    /// Adds one top-level form of the list. An execution uses the scope, phases and guards that precede it.
    fn add(&mut self, form: &Expr) -> Result<(), String> {
        match form.call() {
            Some(("scope", rest)) => self.sizes = sizes(rest)?,
            Some(("phase", [name, actions @ ..])) => {
                let actions = actions.iter().map(|action| action.name().map(str::to_string));
                self.phases.insert(name.name()?.to_string(), actions.collect::<Result<_, _>>()?);
            }
            Some(("guard", [action, formula])) => {
                self.guards.push((action.name()?.to_string(), formula.clone()));
            }
            Some(("execution", [mutant, bug, breaks, rest @ ..])) => {
                let mut execution = Execution {
                    mutant: mutant.name()?.to_string(),
                    bug: bug.name()?.to_string(),
                    breaks: breaks.name()?.to_string(),
                    steps: Vec::new(),
                    guards: self.guards.clone(),
                    sizes: self.sizes.clone(),
                };
                for part in rest {
                    match part.call() {
                        Some(("scope", rest)) => execution.sizes.extend(sizes(rest)?),
                        Some((node, steps)) => {
                            let node = node.parse().map_err(|_| format!("{node} is not a node number"))?;
                            for step in steps {
                                let actions = self.phase(step.name()?);
                                execution.steps.extend(actions.into_iter().map(|action| (node, action)));
                            }
                        }
                        None => return Err(format!("expected a scope or (NODE STEP…), found {part}")),
                    }
                }
                self.executions.push(execution);
            }
            _ => return Err(format!("unknown or malformed form {form}")),
        }
        Ok(())
    }

    fn phase(&self, step: &str) -> Vec<String> {
        self.phases.get(step).cloned().unwrap_or_else(|| vec![step.to_string()])
    }
}

impl Execution {
    /// Solves for the execution, with the mutant in place of the original action.
    ///
    /// # Errors
    /// If the list uses an unknown name, no such execution violates the property, or the solver gives no answer.
    pub fn find(
        &self,
        spec: &Spec,
        mutant_list: &MutantList,
        solver: &Solver,
        stop: &AtomicBool,
    ) -> Result<FoundExecution, String> {
        let mutant = mutant_list.mutants.iter().find(|mutant| mutant.name == self.mutant);
        let mutant = mutant.ok_or_else(|| format!("unknown mutant {}", self.mutant))?;
        self.find_with(&mutant.apply_to(spec)?, solver, stop)
    }

    /// Solves for the execution in `spec` as given, without applying the mutant.
    ///
    /// # Errors
    /// As for [`Execution::find`].
    pub fn find_with(
        &self,
        spec: &Spec,
        solver: &Solver,
        stop: &AtomicBool,
    ) -> Result<FoundExecution, String> {
        let mut spec = spec.clone();
        for (name, formula) in &self.guards {
            let formula = spec.formula(formula)?;
            let action = spec.actions.iter_mut().find(|action| action.name == *name);
            let action = action.ok_or_else(|| format!("unknown action {name}"))?;
            action.guards.push(("as_in_a_cluster".to_string(), formula));
        }
        spec.check()?;

        let mut instance = Instance::initial(&spec, &self.sizes)?;
        for (node, action) in &self.steps {
            instance
                .then(spec.action(action).ok_or_else(|| format!("unknown action or phase {action}"))?, *node);
        }
        let (property, is_state) = spec.property(&self.breaks)?;
        instance.assert_violated(property, is_state);
        let model = solve(&instance, solver, stop)?;

        let taken = instance.taken(&model);
        let mut text = String::new();
        for (number, step) in taken.iter().enumerate() {
            let value = |(name, sort, value): &(String, String, usize)| {
                format!("{name} = {}", model.element(sort, *value))
            };
            let values: Vec<String> = step.parameters.iter().map(value).collect();
            let _ = writeln!(text, "  {:3}  {}: {}", number + 1, step.action, values.join(", "));
        }
        text.push_str(&instance.describe_violation(&model, property));
        Ok(FoundExecution { text, scenario: scenario::translate(self, &taken)? })
    }

    /// The number of nodes.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.sizes.get("Node").copied().unwrap_or(0)
    }
}
