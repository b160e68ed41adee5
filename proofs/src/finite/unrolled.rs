//! Unrolls a fixed sequence of steps from the initial state.
//!
//! `entry+7.0.1.2` is `entry.0.1.2` after step 7, and `t@7` is a parameter of that step. A symbol that a step does not
//! change keeps its name. The initial state and the acting nodes are known, so most facts are folded to `true` or
//! `false` before the solver sees them.

use std::collections::HashMap;

use super::{Instance, Model, Scope, Sizes};
use crate::sexpr::{Expr, parse};
use crate::spec::{Action, Spec};

/// The steps that were taken, and what is known since.
#[derive(Clone, Debug, Default)]
pub(super) struct History<'a> {
    /// The latest one too.
    steps: Vec<(&'a Action, Scope)>,
    /// After which step a symbol got its value.
    set_after: HashMap<String, usize>,
    /// What a variable is, where that is `true`, `false` or another variable. A single step needs none of this.
    known: Option<HashMap<String, String>>,
}

/// A step that was taken.
#[derive(Clone, Debug)]
pub struct Taken {
    /// The action.
    pub action: String,
    /// Its parameters, each with its sort and the number of the element.
    pub parameters: Vec<(String, String, usize)>,
}

impl Taken {
    /// The number of the element that a parameter stands for.
    ///
    /// # Errors
    /// The action has no such parameter.
    pub fn value(&self, parameter: &str) -> Result<usize, String> {
        let found = self.parameters.iter().find(|(name, ..)| name == parameter);
        found.map(|(.., value)| *value).ok_or_else(|| format!("{} has no parameter {parameter}", self.action))
    }
}

impl History<'_> {
    /// The mark of the present step's parameters.
    pub(super) fn step(&self) -> String {
        if self.steps.is_empty() { String::new() } else { self.steps.len().to_string() }
    }

    /// The mark of the state before the present step or after it.
    pub(super) fn state(&self, post: bool) -> String {
        match (self.steps.len(), post) {
            (0, false) => String::new(),
            (0, true) => "+".to_string(),
            (step, post) => format!("+{}", step - usize::from(!post)),
        }
    }

    /// What a symbol is called before the present step.
    pub(super) fn latest(&self, symbol: &str) -> String {
        self.set_after.get(symbol).map_or_else(|| symbol.to_string(), |step| format!("{symbol}+{step}"))
    }

    /// A variable, or what it is known to be.
    pub(super) fn known(&self, name: String) -> String {
        self.known.as_ref().and_then(|known| known.get(&name)).cloned().unwrap_or(name)
    }

    /// Returns whether a definition need not be written, since it says no more than a name.
    pub(super) fn note_definition(&mut self, name: &str, formula: &str) -> bool {
        match &mut self.known {
            Some(known) if !formula.starts_with('(') => {
                known.insert(name.to_string(), formula.to_string());
                true
            }
            _ => false,
        }
    }

    /// Adds what no solver was asked for to what one answered.
    pub(super) fn add_known(&self, values: &mut HashMap<String, bool>) {
        for (name, is) in self.known.iter().flatten() {
            let value = is == "true" || values.get(is).copied().unwrap_or(false);
            values.insert(name.clone(), value);
        }
    }
}

impl<'a> Instance<'a> {
    /// An instance in an initial state.
    ///
    /// # Errors
    /// Says which axiom its reading breaks, or which sort has no size.
    pub fn initial(spec: &'a Spec, sizes: &Sizes) -> Result<Instance<'a>, String> {
        let mut instance = Instance::in_any_state(spec, sizes)?;
        instance.history.known = Some(HashMap::new());
        spec.inits.iter().for_each(|formula| instance.assume(formula, false));
        instance.asked.clear();
        Ok(instance)
    }

    /// One more action happens; by this node, if the action has one.
    pub fn then(&mut self, action: &'a Action, node: usize) {
        let before = self.history.steps.len();
        if let Some((last, _)) = self.history.steps.last() {
            self.history.set_after.extend(last.updates.keys().map(|symbol| (symbol.clone(), before)));
        }
        self.history.steps.push((action, Scope::new()));
        self.parameters.clear();
        self.take_at(action, Some(node));
        self.asked.retain(|name| !name.contains('+'));
        self.history.steps[before].1 = self.parameters.clone();
    }

    /// The steps, with the parameters that the solver found.
    #[must_use]
    pub fn taken(&self, model: &Model) -> Vec<Taken> {
        let value = |choices: &[(String, usize)]| {
            let found = choices.iter().find(|(choice, _)| choice == "true" || model.holds(choice));
            found.map_or(0, |(_, value)| *value)
        };
        let taken = self.history.steps.iter().map(|(action, scope)| Taken {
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

    /// Notes what a formula that was asserted says of single variables.
    pub(super) fn learn(&mut self, formula: &str) {
        let Some(known) = &mut self.history.known else { return };
        let most = self.sizes.values().copied().max().unwrap_or(0);
        for (_, list) in parse(&format!("({formula})")).unwrap_or_default() {
            list.items().unwrap_or_default().iter().for_each(|part| learn(part, most, known));
        }
    }
}

/// A function has one value, so what is `f=1` is not `f=0`; `most` is the size of the largest sort.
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
