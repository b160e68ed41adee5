//! Mutants and witnesses, which show that the proof is not vacuous and that it fails for a wrong protocol.
//!
//! Each theory's `mutants.list` has these forms:
//!
//! ```text
//! (scope SORT SIZE …)                the default sizes of a finite instance
//! (witness FORMULA)                  must hold after the step of each witness
//! (assume FORMULA)                   must hold before the step, in every instance
//! (mutant NAME ACTION CLAUSE…)       a modified action
//! CLAUSE = (drop GUARD)              removes a guard
//!        | (guard GUARD FORMULA)     replaces a guard
//!        | (keep RELATION)           removes an update
//!        | (set RELATION (BINDER…) FORMULA)   replaces an update
//!        | (breaks NAME)             the property that the mutant violates
//!        | (rule RULE…)              the corresponding rules in the code's rules.rs
//!        | (scope SORT SIZE …)
//! ```
//!
//! Each mutant needs a counterexample to induction: a state that satisfies all invariants, from which the modified
//! action violates the named property. That state may be unreachable; [`executions`](crate::executions) start from
//! the initial state instead. A witness is a state that satisfies all invariants and that the action changes.
//!
//! An `assume` formula is true of every reachable state but lies outside the decidable fragment, such as "every node
//! has a term". It excludes degenerate instances.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use crate::finite::{Instance, Model, Sizes};
use crate::sexpr::{Expr, parse};
use crate::solver::{Answer, Solver};
use crate::spec::{Action, NamedFormula, Spec, Update, update};

/// The solver's time limit for one search, in seconds.
const LIMIT: u32 = 120;

/// One modification of an action.
#[derive(Clone, Debug)]
enum Edit {
    Drop(String),
    Guard(String, Expr),
    Keep(String),
    Set(String, Update),
}

/// An action with a deliberate bug, which the proof must reject.
#[derive(Clone, Debug)]
pub struct Mutant {
    /// The name of the mutant.
    pub name: String,
    /// The action that it modifies.
    pub action: String,
    /// The property that it violates.
    pub breaks: String,
    /// The corresponding rules of the core.
    pub rules: Vec<String>,
    edits: Vec<Edit>,
    sizes: Sizes,
}

/// The content of a `mutants.list` file.
#[derive(Clone, Debug, Default)]
pub struct MutantList {
    /// The default sizes of a finite instance.
    pub sizes: Sizes,
    /// The formula that must hold after the step of each witness.
    pub witness: Option<Expr>,
    /// The formulas that must hold before the step, in every instance.
    pub assumed: Vec<Expr>,
    /// The mutants.
    pub mutants: Vec<Mutant>,
}

pub(crate) fn sizes(rest: &[Expr]) -> Result<Sizes, String> {
    let pair = |pair: &[Expr]| match pair {
        [sort, size] => {
            let size = size.name()?.parse().map_err(|_| format!("the size {size} is not a number"))?;
            Ok((sort.name()?.to_string(), size))
        }
        _ => Err("a scope needs a size after each sort".to_string()),
    };
    rest.chunks(2).map(pair).collect()
}

impl MutantList {
    /// Reads a list and checks its mutants against `spec`.
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub fn read(path: &Path, spec: &Spec) -> Result<MutantList, String> {
        let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut mutant_list = MutantList::default();
        for (line, form) in parse(&text).map_err(|error| format!("{}: {error}", path.display()))? {
            mutant_list.add(&form, spec).map_err(|error| format!("{}:{line}: {error}", path.display()))?;
        }
        Ok(mutant_list)
    }

    /// Adds one top-level form of the list. A `scope` applies to the mutants that follow it.
    fn add(&mut self, form: &Expr, spec: &Spec) -> Result<(), String> {
        match form.call() {
            Some(("scope", rest)) => self.sizes = sizes(rest)?,
            Some(("witness", [formula])) => self.witness = Some(spec.formula(formula)?),
            Some(("assume", [formula])) => self.assumed.push(spec.formula(formula)?),
            Some(("mutant", [name, action, clauses @ ..])) => {
                let mut mutant = Mutant {
                    name: name.name()?.to_string(),
                    action: action.name()?.to_string(),
                    breaks: String::new(),
                    rules: Vec::new(),
                    edits: Vec::new(),
                    sizes: self.sizes.clone(),
                };
                clauses.iter().try_for_each(|clause| mutant.add(clause, spec))?;
                if self.mutants.iter().any(|other| other.name == mutant.name) {
                    return Err(format!("the mutant {} is defined twice", mutant.name));
                }
                // Check the mutant here, so that a typo is reported without a solver.
                mutant.apply_to(spec)?;
                mutant.violated_property(spec)?;
                self.mutants.push(mutant);
            }
            _ => return Err(format!("unknown or malformed form {form}")),
        }
        Ok(())
    }
}

impl Mutant {
    /// Adds one clause of a `mutant` form.
    fn add(&mut self, clause: &Expr, spec: &Spec) -> Result<(), String> {
        match clause.call() {
            Some(("drop", [guard])) => self.edits.push(Edit::Drop(guard.name()?.to_string())),
            Some(("guard", [guard, formula])) => {
                self.edits.push(Edit::Guard(guard.name()?.to_string(), spec.formula(formula)?));
            }
            Some(("keep", [relation])) => self.edits.push(Edit::Keep(relation.name()?.to_string())),
            Some(("set", rest)) => {
                let (relation, (formals, body)) = update(rest)?;
                self.edits.push(Edit::Set(relation, (formals, spec.formula(&body)?)));
            }
            Some(("breaks", [name])) => self.breaks = name.name()?.to_string(),
            Some(("rule", rules)) => {
                self.rules =
                    rules.iter().map(|rule| rule.name().map(str::to_string)).collect::<Result<_, _>>()?;
            }
            Some(("scope", rest)) => self.sizes.extend(sizes(rest)?),
            _ => return Err(format!("unknown or malformed mutant clause {clause}")),
        }
        Ok(())
    }

    /// Returns a copy of `spec` with the mutated action.
    ///
    /// # Errors
    /// If the action, guard or update does not exist, or the result is ill-sorted.
    pub fn apply_to(&self, spec: &Spec) -> Result<Spec, String> {
        let mut spec = spec.clone();
        let action = spec.actions.iter_mut().find(|action| action.name == self.action);
        let action = action.ok_or_else(|| format!("unknown action {}", self.action))?;
        self.edits.iter().try_for_each(|edit| edit.apply(action))?;
        spec.check()?;
        Ok(spec)
    }

    /// Looks up the property that the mutant violates, as [`Spec::property`] does.
    fn violated_property<'a>(&self, spec: &'a Spec) -> Result<(&'a NamedFormula, bool), String> {
        spec.property(&self.breaks).map_err(|error| format!("{} breaks {error}", self.name))
    }

    /// Discards the modifications, for tests that the original action has no counterexample.
    pub fn undo(&mut self) {
        self.edits.clear();
    }

    /// Finds a counterexample to induction, and formats it.
    ///
    /// # Errors
    /// If this finite instance has none, or the solver gives no answer.
    pub fn find_counterexample(
        &self,
        spec: &Spec,
        mutant_list: &MutantList,
        solver: &Solver,
        stop: &AtomicBool,
    ) -> Result<String, String> {
        let changed = self.apply_to(spec)?;
        let (formula, is_invariant) = self.violated_property(&changed)?;
        let action = changed.action(&self.action).ok_or("the mutated action is missing")?;
        let mut instance = Instance::new(&changed, &self.sizes)?;
        for formula in &mutant_list.assumed {
            instance.assume(formula, false);
        }
        instance.take(action);
        instance.assert_violated(formula, is_invariant);
        Ok(instance.describe(&solve(&instance, solver, stop)?, Some(formula)))
    }
}

impl Edit {
    /// Edits `action`. Fails if the guard to change, or the update to remove, does not exist.
    fn apply(&self, action: &mut Action) -> Result<(), String> {
        let guards = &mut action.guards;
        let position = |name: &String| guards.iter().position(|(guard, _)| guard == name);
        match self {
            Edit::Drop(name) => {
                let at = position(name).ok_or_else(|| format!("unknown guard {name}"))?;
                guards.remove(at);
            }
            Edit::Guard(name, formula) => {
                let at = position(name).ok_or_else(|| format!("unknown guard {name}"))?;
                guards[at].1 = formula.clone();
            }
            Edit::Keep(name) => {
                action.updates.remove(name).ok_or_else(|| format!("{name} is not updated"))?;
            }
            Edit::Set(name, update) => {
                action.updates.insert(name.clone(), update.clone());
            }
        }
        Ok(())
    }
}

/// Finds a state in which `action` is enabled and changes something, and formats it.
///
/// # Errors
/// If this finite instance has none, or the solver gives no answer.
pub fn witness(
    spec: &Spec,
    action: &Action,
    mutant_list: &MutantList,
    solver: &Solver,
    stop: &AtomicBool,
) -> Result<String, String> {
    let mut instance = Instance::new(spec, &mutant_list.sizes)?;
    for formula in &mutant_list.assumed {
        instance.assume(formula, false);
    }
    instance.take(action);
    instance.assume_change();
    if let Some(formula) = &mutant_list.witness {
        instance.assume(formula, true);
    }
    Ok(instance.describe(&solve(&instance, solver, stop)?, None))
}

/// Asks the solver for a model of `instance`.
pub(crate) fn solve(instance: &Instance<'_>, solver: &Solver, stop: &AtomicBool) -> Result<Model, String> {
    match solver.ask(&instance.query(), LIMIT, 0, stop) {
        (Answer::Sat, printed) => instance.model(&printed),
        (Answer::Unsat, _) => Err("no model exists in this finite instance".to_string()),
        (Answer::None(why), _) => Err(why),
        (Answer::Interrupted, _) => Err("interrupted".to_string()),
    }
}
