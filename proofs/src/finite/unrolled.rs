//! Unrolls a fixed sequence of steps from the initial state.
//!
//! `entry+7.0.1.2` is `entry.0.1.2` after step 7, and `t@7` is a parameter of that step. A symbol that a step does not
//! change keeps its name. The initial state and the acting nodes are known, so most facts are folded to `true` or
//! `false` before the solver sees them.

use std::collections::HashMap;

use super::{Instance, Model, Scope, Sizes};
use crate::sexpr::{Expr, parse};
use crate::spec::{Action, Spec};

/// The steps unrolled so far, and the constants that follow from them.
#[derive(Clone, Debug, Default)]
pub(super) struct History<'a> {
    /// The action and parameters of each step, including the current one.
    steps: Vec<(&'a Action, Scope)>,
    /// For each symbol, the last earlier step that updated it.
    set_after: HashMap<String, usize>,
    /// The variables that are known to equal `true`, `false` or another variable. `None` in a query about a single
    /// step.
    known: Option<HashMap<String, String>>,
}

/// One step of an execution, with its parameter values.
#[derive(Clone, Debug)]
pub struct TakenStep {
    /// The name of the action.
    pub action: String,
    /// The name, sort and value of each parameter.
    pub parameters: Vec<(String, String, usize)>,
}

impl TakenStep {
    /// Returns the value of a parameter.
    ///
    /// # Errors
    /// If the action has no such parameter.
    pub fn value(&self, parameter: &str) -> Result<usize, String> {
        let found = self.parameters.iter().find(|(name, ..)| name == parameter);
        found.map(|(.., value)| *value).ok_or_else(|| format!("{} has no parameter {parameter}", self.action))
    }
}

impl History<'_> {
    /// The suffix of the current step's parameters.
    pub(super) fn step(&self) -> String {
        if self.steps.is_empty() { String::new() } else { self.steps.len().to_string() }
    }

    /// The suffix of symbols in the current step's pre-state or post-state.
    pub(super) fn state(&self, post: bool) -> String {
        match (self.steps.len(), post) {
            (0, false) => String::new(),
            (0, true) => "+".to_string(),
            (step, post) => format!("+{}", step - usize::from(!post)),
        }
    }

    /// The name of `symbol` in the current step's pre-state.
    pub(super) fn latest(&self, symbol: &str) -> String {
        self.set_after.get(symbol).map_or_else(|| symbol.to_string(), |step| format!("{symbol}+{step}"))
    }

    /// Returns the known value of a variable, or else its name.
    pub(super) fn known(&self, name: String) -> String {
        self.known.as_ref().and_then(|known| known.get(&name)).cloned().unwrap_or(name)
    }

    /// Records a definition whose body is a constant or a variable. Returns whether it did, in which case the query can
    /// omit the definition.
    pub(super) fn note_definition(&mut self, name: &str, formula: &str) -> bool {
        match &mut self.known {
            Some(known) if !formula.starts_with('(') => {
                known.insert(name.to_string(), formula.to_string());
                true
            }
            _ => false,
        }
    }

    /// Completes a solver's model with the variables that were folded away.
    pub(super) fn add_known(&self, values: &mut HashMap<String, bool>) {
        for (name, is) in self.known.iter().flatten() {
            let value = is == "true" || values.get(is).copied().unwrap_or(false);
            values.insert(name.clone(), value);
        }
    }
}

impl<'a> Instance<'a> {
    /// Creates an instance in an initial state.
    ///
    /// # Errors
    /// If the finite interpretation violates an axiom, or a sort has no size.
    pub fn initial(spec: &'a Spec, sizes: &Sizes) -> Result<Instance<'a>, String> {
        let mut instance = Instance::in_any_state(spec, sizes)?;
        instance.history.known = Some(HashMap::new());
        for formula in &spec.inits {
            instance.assume(formula, false);
        }
        instance.requested.clear();
        Ok(instance)
    }

    /// Appends a step. `node` becomes the action's first `Node` parameter, if it has one.
    pub fn then(&mut self, action: &'a Action, node: usize) {
        let before = self.history.steps.len();
        if let Some((last, _)) = self.history.steps.last() {
            self.history.set_after.extend(last.updates.keys().map(|symbol| (symbol.clone(), before)));
        }
        self.history.steps.push((action, Scope::new()));
        self.parameters.clear();
        self.take_at(action, Some(node));
        self.requested.retain(|name| !name.contains('+'));
        self.history.steps[before].1 = self.parameters.clone();
    }

    /// Returns the steps with the parameter values of `model`.
    #[must_use]
    pub fn taken(&self, model: &Model) -> Vec<TakenStep> {
        let value = |choices: &[(String, usize)]| {
            let found = choices.iter().find(|(choice, _)| choice == "true" || model.holds(choice));
            found.map_or(0, |(_, value)| *value)
        };
        let taken = self.history.steps.iter().map(|(action, scope)| TakenStep {
            action: action.name.clone(),
            parameters: action
                .parameters
                .iter()
                .zip(scope)
                .map(|((name, sort), (_, choices))| (name.clone(), sort.clone(), value(choices)))
                .collect(),
        });
        taken.collect()
    }

    /// Records the variables whose values an asserted formula fixes.
    pub(super) fn learn(&mut self, formula: &str) {
        let Some(known) = &mut self.history.known else { return };
        let most = self.sizes.values().copied().max().unwrap_or(0);
        for (_, list) in parse(&format!("({formula})")).unwrap_or_default() {
            for part in list.items().unwrap_or_default() {
                learn(part, most, known);
            }
        }
    }
}

/// Records the literals of a conjunction. A function has one value, so `f=1` also makes `f=0` false. `most` is the size
/// of the largest sort.
fn learn(formula: &Expr, most: usize, known: &mut HashMap<String, String>) {
    match (formula, formula.call()) {
        (_, Some(("and", parts))) => parts.iter().for_each(|part| learn(part, most, known)),
        (_, Some(("not", [Expr::Atom(name)]))) => {
            known.insert(name.clone(), "false".to_string());
        }
        (Expr::Atom(name), _) => {
            if let Some((function, _)) = name.split_once('=') {
                known.extend((0..most).map(|other| (format!("{function}={other}"), "false".to_string())));
            }
            known.insert(name.clone(), "true".to_string());
        }
        _ => {}
    }
}
