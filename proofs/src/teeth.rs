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
use crate::spec::{Action, Named, Spec, Update, update};

/// In seconds, for one model.
const LIMIT: u32 = 120;

/// A change of an action.
#[derive(Clone, Debug)]
enum Edit {
    Drop(String),
    Guard(String, Expr),
    Keep(String),
    Set(String, Update),
}

/// An action, changed so that the proof fails.
#[derive(Clone, Debug)]
pub struct Mutant {
    /// What goes wrong.
    pub name: String,
    /// Which action.
    pub action: String,
    /// The property that breaks.
    pub breaks: String,
    /// The rules of the core that it stands for.
    pub rules: Vec<String>,
    edits: Vec<Edit>,
    sizes: Sizes,
}

/// The list.
#[derive(Clone, Debug, Default)]
pub struct Teeth {
    /// The elements of an instance.
    pub sizes: Sizes,
    /// What is asked of the state after an action that is to happen.
    pub witness: Option<Expr>,
    /// What is asked of the state before the step.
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

impl Teeth {
    /// Reads the list for a spec.
    ///
    /// # Errors
    /// Says where it is none.
    pub fn read(path: &Path, spec: &Spec) -> Result<Teeth, String> {
        let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut teeth = Teeth::default();
        for (line, form) in parse(&text).map_err(|error| format!("{}: {error}", path.display()))? {
            teeth.add(&form, spec).map_err(|error| format!("{}:{line}: {error}", path.display()))?;
        }
        Ok(teeth)
    }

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
                // Read once here, so that a slip is found without a solver.
                mutant.changed(spec)?;
                mutant.broken(spec)?;
                self.mutants.push(mutant);
            }
            _ => return Err(format!("unknown or malformed form {form}")),
        }
        Ok(())
    }
}

impl Mutant {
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

    /// The spec with the changed action.
    ///
    /// # Errors
    /// It changes what is not there.
    pub fn changed(&self, spec: &Spec) -> Result<Spec, String> {
        let mut spec = spec.clone();
        let action = spec.actions.iter_mut().find(|action| action.name == self.action);
        let action = action.ok_or_else(|| format!("unknown action {}", self.action))?;
        self.edits.iter().try_for_each(|edit| edit.apply(action))?;
        spec.check()?;
        Ok(spec)
    }

    /// The property that breaks, and whether it is about one state.
    fn broken<'a>(&self, spec: &'a Spec) -> Result<(&'a Named, bool), String> {
        spec.property(&self.breaks).map_err(|error| format!("{} breaks {error}", self.name))
    }

    /// Takes the changes back; a counterexample must then not be found.
    pub fn undo(&mut self) {
        self.edits.clear();
    }

    /// Looks for a counterexample to induction.
    ///
    /// # Errors
    /// Says that there is none in this instance, or that the solver did not answer.
    pub fn refute(
        &self,
        spec: &Spec,
        teeth: &Teeth,
        solver: &Solver,
        stop: &AtomicBool,
    ) -> Result<String, String> {
        let changed = self.changed(spec)?;
        let (formula, is_invariant) = self.broken(&changed)?;
        let action = changed.action(&self.action).ok_or("the mutated action is missing")?;
        let mut instance = Instance::new(&changed, &self.sizes)?;
        teeth.assumed.iter().for_each(|formula| instance.assume(formula, false));
        instance.take(action);
        instance.break_formula(formula, is_invariant);
        Ok(instance.describe(&solve(&instance, solver, stop)?, Some(formula)))
    }
}

impl Edit {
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

/// Looks for a state in which an action happens and changes something.
///
/// # Errors
/// Says that there is none in this instance, or that the solver did not answer.
pub fn witness(
    spec: &Spec,
    action: &Action,
    teeth: &Teeth,
    solver: &Solver,
    stop: &AtomicBool,
) -> Result<String, String> {
    let mut instance = Instance::new(spec, &teeth.sizes)?;
    teeth.assumed.iter().for_each(|formula| instance.assume(formula, false));
    instance.take(action);
    instance.assume_change();
    if let Some(formula) = &teeth.witness {
        instance.assume(formula, true);
    }
    Ok(instance.describe(&solve(&instance, solver, stop)?, None))
}

/// A model of an instance.
pub(crate) fn solve(instance: &Instance<'_>, solver: &Solver, stop: &AtomicBool) -> Result<Model, String> {
    match solver.ask(&instance.question(), LIMIT, 0, stop) {
        (Answer::Sat, printed) => instance.model(&printed),
        (Answer::Unsat, _) => Err("no model exists in this finite instance".to_string()),
        (Answer::None(why), _) => Err(why),
        (Answer::Interrupted, _) => Err("interrupted".to_string()),
    }
}
