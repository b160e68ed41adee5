//! Finite instances of a specification, in propositional logic, for finding counterexamples and witnesses.
//!
//! Solvers rarely find models of unbounded formulas, so each sort gets a fixed size and quantifiers are expanded.
//! Orders are numeric, and quorums are the smallest majorities or all sets of nodes. The axioms must hold under this
//! interpretation, so a model of an instance is a model of the specification. Axioms about `free` relations go to
//! the solver. The absence of a model says nothing about other sizes.
//!
//! Each ground fact is a variable: `entry.0.1.2` means `(entry n0 i1 t2)`, and `payload.0.1=1` means that
//! `(payload n0 i1)` is `v1`. `f+` is `f` in the post-state.

mod model;
mod unrolled;

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use crate::sexpr::Expr;
use crate::spec::{Action, Binder, NamedFormula, Spec, binders};

pub use self::model::Model;
use self::unrolled::History;
pub use self::unrolled::TakenStep;

/// The number of elements of each sort. The number of quorums is derived from the nodes.
pub type Sizes = BTreeMap<String, usize>;

/// The possible values of a term, each with the SMT-LIB condition under which the term has that value.
type Choices = Vec<(String, usize)>;

/// The bound variables, with the innermost last.
type Scope = Vec<(String, Choices)>;

/// A propositional query under construction.
#[derive(Clone)]
pub struct Instance<'a> {
    spec: &'a Spec,
    sizes: Sizes,
    quorums: Vec<Vec<usize>>,
    action: Option<&'a Action>,
    parameters: Scope,
    text: String,
    defined: HashSet<String>,
    /// The variables whose values the query requests from the solver.
    requested: Vec<String>,
    /// The unrolled steps. Empty in a query about a single step.
    history: History<'a>,
}

fn not(formula: &str) -> String {
    match formula {
        "true" => "false".to_string(),
        "false" => "true".to_string(),
        _ => format!("(not {formula})"),
    }
}

/// Joins `parts` with the connective `head`. Parts equal to `unit` are dropped, and its negation decides the result.
fn join(head: &str, unit: &str, parts: impl IntoIterator<Item = String>) -> String {
    let zero = not(unit);
    let mut kept = Vec::new();
    for part in parts {
        if part == zero {
            return zero;
        }
        if part != unit {
            kept.push(part);
        }
    }
    match kept.len() {
        0 => unit.to_string(),
        1 => kept.remove(0),
        _ => format!("({head} {})", kept.join(" ")),
    }
}

fn and(parts: impl IntoIterator<Item = String>) -> String {
    join("and", "true", parts)
}

fn or(parts: impl IntoIterator<Item = String>) -> String {
    join("or", "false", parts)
}

/// Returns the Cartesian product of the ranges `0..size`.
fn tuples(sizes: &[usize]) -> Vec<Vec<usize>> {
    sizes.iter().fold(vec![Vec::new()], |tuples, size| {
        tuples.iter().flat_map(|tuple| (0..*size).map(|last| [tuple.as_slice(), &[last]].concat())).collect()
    })
}

fn variable(name: &str, tuple: &[usize]) -> String {
    tuple.iter().fold(name.to_string(), |text, element| format!("{text}.{element}"))
}

impl<'a> Instance<'a> {
    /// Creates an instance whose pre-state satisfies all invariants.
    ///
    /// # Errors
    /// If the finite interpretation violates an axiom, or a sort has no size.
    pub fn new(spec: &'a Spec, sizes: &Sizes) -> Result<Instance<'a>, String> {
        let mut instance = Instance::in_any_state(spec, sizes)?;
        for invariant in &spec.invariants {
            let formula = instance.universal(invariant);
            instance.assert(&formula);
        }
        Ok(instance)
    }

    /// Creates an instance that satisfies the axioms and whose state is unconstrained. The quorums are the smallest
    /// majorities, or all non-empty sets of nodes if a symbol is marked `subset`.
    fn in_any_state(spec: &'a Spec, sizes: &Sizes) -> Result<Instance<'a>, String> {
        let nodes = sizes.get("Node").copied().unwrap_or(0);
        let subsets =
            (1_usize..1 << nodes).map(|set| (0..nodes).filter(|node| set >> node & 1 == 1).collect());
        let is_any = spec.immutable.iter().any(|symbol| symbol.interpretation.as_deref() == Some("subset"));
        let quorums: Vec<Vec<usize>> =
            subsets.filter(|set: &Vec<usize>| is_any || set.len() == nodes / 2 + 1).collect();
        let mut sizes = sizes.clone();
        sizes.insert("Quorum".to_string(), quorums.len());
        if let Some(sort) = spec.sorts.iter().find(|sort| !sizes.contains_key(*sort)) {
            return Err(format!("the sort {sort} has no size"));
        }
        let mut instance = Instance {
            spec,
            sizes,
            quorums,
            action: None,
            parameters: Scope::new(),
            text: "(set-option :produce-models true)\n(set-logic QF_UF)\n".to_string(),
            defined: HashSet::new(),
            requested: Vec::new(),
            history: History::default(),
        };
        for symbol in spec.immutable.iter().filter(|symbol| symbol.interpretation.as_deref() == Some("free"))
        {
            for tuple in tuples(&instance.sizes_of(&symbol.arguments)) {
                instance.declare(variable(&symbol.name, &tuple));
            }
        }
        for axiom in &spec.axioms {
            let formula = instance.universal(axiom);
            if formula == "false" {
                return Err(format!("the finite interpretation violates the axiom {}", axiom.name));
            }
            instance.assert(&formula);
        }
        for symbol in &spec.state {
            for tuple in tuples(&instance.sizes_of(&symbol.arguments)) {
                let name = variable(&symbol.name, &tuple);
                if symbol.result == "Bool" {
                    instance.declare(name);
                } else {
                    instance.declare_one_of(&name, &symbol.result);
                }
            }
        }
        Ok(instance)
    }

    fn size(&self, sort: &str) -> usize {
        self.sizes.get(sort).copied().unwrap_or(0)
    }

    fn sizes_of(&self, sorts: &[String]) -> Vec<usize> {
        sorts.iter().map(|sort| self.size(sort)).collect()
    }

    fn declare(&mut self, name: String) {
        let _ = writeln!(self.text, "(declare-const {name} Bool)");
        self.requested.push(name);
    }

    /// Declares one variable for each element of `sort`, and asserts that exactly one is true.
    fn declare_one_of(&mut self, name: &str, sort: &str) -> Choices {
        let all: Choices = (0..self.size(sort)).map(|value| (format!("{name}={value}"), value)).collect();
        for (choice, _) in &all {
            self.declare(choice.clone());
        }
        self.assert(&or(all.iter().map(|(choice, _)| choice.clone())));
        for (left, value) in &all {
            for (right, _) in all.iter().take(*value) {
                self.assert(&format!("(not (and {left} {right}))"));
            }
        }
        all
    }

    fn define(&mut self, name: &str, formula: &str) {
        if !self.history.note_definition(name, formula) {
            let _ = writeln!(self.text, "(define-fun {name} () Bool {formula})");
        }
        self.defined.insert(name.to_string());
    }

    /// Asserts a ground formula.
    fn assert(&mut self, formula: &str) {
        if formula != "true" {
            let _ = writeln!(self.text, "(assert {formula})");
            self.learn(formula);
        }
    }

    /// Asserts a closed formula of the specification, in the post-state if `post` is set.
    pub fn assume(&mut self, formula: &Expr, post: bool) {
        let formula = self.formula(formula, &mut Scope::new(), post);
        self.assert(&formula);
    }

    /// Takes an action: asserts its guards and defines the post-state by its updates.
    pub fn take(&mut self, action: &'a Action) {
        self.take_at(action, None);
    }

    /// As [`Instance::take`], but fixes the first `Node` parameter to `node` if that is given.
    fn take_at(&mut self, action: &'a Action, mut node: Option<usize>) {
        self.action = Some(action);
        for (name, sort) in &action.parameters {
            let choices = match node.take_if(|_| sort == "Node") {
                Some(node) => fixed(node),
                None => self.declare_one_of(&format!("{name}@{}", self.history.step()), sort),
            };
            self.parameters.push((name.clone(), choices));
        }
        let mut scope = self.parameters.clone();
        for (_, guard) in &action.guards {
            let formula = self.formula(guard, &mut scope, false);
            self.assert(&formula);
        }
        for symbol in &self.spec.state {
            if action.updates.contains_key(&symbol.name) {
                for tuple in tuples(&self.sizes_of(&symbol.arguments)) {
                    if symbol.result == "Bool" {
                        let after = self.fact(&symbol.name, &tuple, true);
                        self.requested.push(after);
                    } else {
                        for value in 0..self.size(&symbol.result) {
                            let after = self.value(&symbol.name, &tuple, value, true);
                            self.requested.push(after);
                        }
                    }
                }
            }
        }
    }

    /// Asserts that the step changes the state.
    pub fn assume_change(&mut self) {
        let after: Vec<String> = self.requested.iter().filter(|name| name.contains('+')).cloned().collect();
        let change = |name: &String| format!("(not (= {name} {}))", name.replace('+', ""));
        let changes = or(after.iter().map(change).collect::<Vec<_>>());
        self.assert(&changes);
    }

    /// Asserts that `formula` is false for some values of its variables. Set `post` for a state property, to evaluate
    /// it after the step, and clear it for a step property.
    pub fn assert_violated(&mut self, formula: &NamedFormula, post: bool) {
        let sizes: Vec<usize> = formula.binders.iter().map(|(_, sort)| self.size(sort)).collect();
        let mut instances = Vec::new();
        for tuple in tuples(&sizes) {
            let values = formula.binders.iter().zip(&tuple);
            let mut scope: Scope = values.map(|((name, _), value)| (name.clone(), fixed(*value))).collect();
            let holds = self.formula(&formula.body, &mut scope, post);
            if holds != "true" {
                let name = variable("broken", &tuple);
                self.define(&name, &not(&holds));
                let name = self.history.known(name);
                self.requested.push(name.clone());
                instances.push(name);
            }
        }
        let broken = or(instances);
        self.assert(&broken);
    }

    /// Formats the query as SMT-LIB. It asks for satisfiability and for the values in a model.
    #[must_use]
    pub fn query(&self) -> String {
        format!("{}(check-sat)\n(get-value ({}))\n", self.text, self.requested.join(" "))
    }

    fn universal(&mut self, formula: &NamedFormula) -> String {
        self.quantified(&formula.binders, &formula.body, &mut Scope::new(), false, true)
    }

    /// Expands a quantifier into a conjunction or disjunction over all values of its variables.
    fn quantified(
        &mut self,
        variables: &[Binder],
        body: &Expr,
        scope: &mut Scope,
        post: bool,
        universal: bool,
    ) -> String {
        let Some(((name, sort), rest)) = variables.split_first() else {
            return self.formula(body, scope, post);
        };
        let mut parts = Vec::new();
        for value in 0..self.size(sort) {
            scope.push((name.clone(), fixed(value)));
            parts.push(self.quantified(rest, body, scope, post, universal));
            scope.pop();
        }
        if universal { and(parts) } else { or(parts) }
    }

    /// Whether `expr` denotes a truth value rather than an element of a sort.
    fn is_formula(&self, expr: &Expr, scope: &Scope) -> bool {
        let head = match (expr, expr.call()) {
            (Expr::Atom(name), _) => name,
            (_, Some(("post", [part]) | ("ite", [_, part, _]))) => return self.is_formula(part, scope),
            (_, Some((head, _))) => head,
            (_, None) => return false,
        };
        let all = self.spec.state.iter().chain(&self.spec.immutable);
        let is_relation =
            |name: &str| all.clone().any(|symbol| symbol.name == name && symbol.result == "Bool");
        let is_logic = ["true", "false", "and", "or", "not", "=>", "=", "forall", "exists"].contains(&head);
        let is_variable = scope.iter().any(|(name, _)| name == head);
        !is_variable && (is_logic || is_relation(head) || self.spec.derived(head).is_some())
    }

    /// Grounds a formula: expands its quantifiers and folds constants.
    fn formula(&mut self, expr: &Expr, scope: &mut Scope, post: bool) -> String {
        let (head, rest): (&str, &[Expr]) = match expr.call() {
            Some(call) => call,
            None => (expr.name().unwrap_or_default(), &[]),
        };
        match (head, rest) {
            ("true" | "false", []) => head.to_string(),
            ("and" | "or", _) => {
                let zero = if head == "and" { "false" } else { "true" };
                let mut parts = Vec::new();
                for part in rest {
                    let part = self.formula(part, scope, post);
                    if part == zero {
                        return part;
                    }
                    parts.push(part);
                }
                if head == "and" { and(parts) } else { or(parts) }
            }
            ("not", [part]) => not(&self.formula(part, scope, post)),
            ("=>", [premises @ .., conclusion]) => {
                let mut parts = Vec::new();
                for premise in premises {
                    let premise = self.formula(premise, scope, post);
                    if premise == "false" {
                        return "true".to_string();
                    }
                    parts.push(not(&premise));
                }
                parts.push(self.formula(conclusion, scope, post));
                or(parts)
            }
            ("=", [left, right]) if self.is_formula(left, scope) => self.equivalent(left, right, scope, post),
            ("=", [left, right]) => self.equal(left, right, scope, post),
            ("ite", [condition, then, otherwise]) => {
                let condition = self.formula(condition, scope, post);
                let then = and([condition.clone(), self.formula(then, scope, post)]);
                let otherwise = and([not(&condition), self.formula(otherwise, scope, post)]);
                or([then, otherwise])
            }
            ("forall" | "exists", [variables, body]) => {
                let variables = binders(variables).unwrap_or_default();
                self.quantified(&variables, body, scope, post, head == "forall")
            }
            ("post", [part]) => self.formula(part, scope, true),
            _ => {
                let cases = self.cases(rest, scope, post);
                let mut parts = Vec::new();
                for (condition, tuple) in cases {
                    let fact = self.fact(head, &tuple, post);
                    parts.push(and([condition, fact]));
                }
                or(parts)
            }
        }
    }

    /// Grounds `(= left right)` for two formulas.
    fn equivalent(&mut self, left: &Expr, right: &Expr, scope: &mut Scope, post: bool) -> String {
        let left = self.formula(left, scope, post);
        let right = self.formula(right, scope, post);
        match (left.as_str(), right.as_str()) {
            ("true", _) => right,
            (_, "true") => left,
            ("false", _) => not(&right),
            (_, "false") => not(&left),
            _ => format!("(= {left} {right})"),
        }
    }

    /// Grounds `(= left right)` for two terms: for some value, both have it.
    fn equal(&mut self, left: &Expr, right: &Expr, scope: &mut Scope, post: bool) -> String {
        let left = self.choices(left, scope, post);
        let right = self.choices(right, scope, post);
        let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (left, right)));
        let equal = pairs.filter(|((_, left), (_, right))| left == right);
        or(equal.map(|((left, _), (right, _))| and([left.clone(), right.clone()])))
    }

    /// Returns the possible values of `arguments`, each tuple with its condition.
    fn cases(&mut self, arguments: &[Expr], scope: &mut Scope, post: bool) -> Vec<(String, Vec<usize>)> {
        let mut cases = vec![("true".to_string(), Vec::new())];
        for argument in arguments {
            let choices = self.choices(argument, scope, post);
            let extend = |(condition, tuple): &(String, Vec<usize>)| {
                let longer = choices.iter().map(|(choice, value)| {
                    (and([condition.clone(), choice.clone()]), [tuple.as_slice(), &[*value]].concat())
                });
                longer.collect::<Vec<_>>()
            };
            cases = cases.iter().flat_map(extend).filter(|(condition, _)| condition != "false").collect();
        }
        cases
    }

    /// Grounds a term as its possible values.
    fn choices(&mut self, term: &Expr, scope: &mut Scope, post: bool) -> Choices {
        let (head, rest): (&str, &[Expr]) = match term.call() {
            Some(call) => call,
            None => (term.name().unwrap_or_default(), &[]),
        };
        if rest.is_empty()
            && let Some((_, choices)) = scope.iter().rev().find(|(name, _)| name == head)
        {
            let known = choices.iter().map(|(choice, value)| (self.history.known(choice.clone()), *value));
            return known.filter(|(choice, _)| choice != "false").collect();
        }
        match (head, rest) {
            ("post", [part]) => self.choices(part, scope, true),
            ("ite", [condition, then, otherwise]) => {
                let condition = self.formula(condition, scope, post);
                let then = self
                    .choices(then, scope, post)
                    .into_iter()
                    .map(|(choice, value)| (and([condition.clone(), choice]), value));
                let mut all: Choices = then.collect();
                let unless = not(&condition);
                let otherwise = self.choices(otherwise, scope, post).into_iter();
                all.extend(otherwise.map(|(choice, value)| (and([unless.clone(), choice]), value)));
                all.retain(|(choice, _)| choice != "false");
                all
            }
            _ => {
                if self.spec.immutable.iter().any(|symbol| symbol.name == head) {
                    // The only immutable terms are the least elements of their sorts.
                    return fixed(0);
                }
                let result = self.spec.state_symbol(head).map(|symbol| symbol.result.clone());
                let size = result.map_or(0, |sort| self.size(&sort));
                let mut all = Choices::new();
                for (condition, tuple) in self.cases(rest, scope, post) {
                    for value in 0..size {
                        let is = self.value(head, &tuple, value, post);
                        all.push((and([condition.clone(), is]), value));
                    }
                }
                all
            }
        }
    }

    /// Returns the action's update of `name`, if it has one, and a scope that binds its variables to `tuple`.
    fn updated(&self, name: &str, tuple: &[usize]) -> Option<(&'a Expr, Scope)> {
        let (formals, body) = self.action?.updates.get(name)?;
        let mut scope = self.parameters.clone();
        scope.extend(formals.iter().zip(tuple).map(|((name, _), value)| (name.clone(), fixed(*value))));
        Some((body, scope))
    }

    /// Grounds the relation `name` at `tuple`, and defines its variable on first use.
    fn fact(&mut self, name: &str, tuple: &[usize], post: bool) -> String {
        let interpretation = self.spec.immutable.iter().find(|symbol| symbol.name == name);
        match interpretation.and_then(|symbol| symbol.interpretation.as_deref()) {
            Some("order") => return (tuple[0] <= tuple[1]).to_string(),
            Some("majority" | "subset") => return self.quorums[tuple[1]].contains(&tuple[0]).to_string(),
            _ => {}
        }
        let key = variable(&format!("{name}{}", self.history.state(post)), tuple);
        if self.defined.contains(&key) {
            return self.history.known(key);
        }
        if let Some(derived) = self.spec.derived(name) {
            let values = derived.binders.iter().zip(tuple);
            let mut scope = values.map(|((name, _), value)| (name.clone(), fixed(*value))).collect();
            let formula = self.formula(&derived.body, &mut scope, post);
            self.define(&key, &formula);
            return self.history.known(key);
        }
        match self.updated(name, tuple).filter(|_| post) {
            Some((body, mut scope)) => {
                let formula = self.formula(body, &mut scope, false);
                self.define(&key, &formula);
                self.history.known(key)
            }
            None => self.history.known(variable(&self.history.latest(name), tuple)),
        }
    }

    /// Grounds the statement that the function `name` has `value` at `tuple`.
    fn value(&mut self, name: &str, tuple: &[usize], value: usize, post: bool) -> String {
        let Some((body, mut scope)) = self.updated(name, tuple).filter(|_| post) else {
            return self.history.known(format!("{}={value}", variable(&self.history.latest(name), tuple)));
        };
        let key = format!("{}={value}", variable(&format!("{name}{}", self.history.state(true)), tuple));
        if !self.defined.contains(&key) {
            let choices = self.choices(body, &mut scope, false).into_iter();
            let formula = or(choices.filter(|(_, found)| *found == value).map(|(choice, _)| choice));
            self.define(&key, &formula);
        }
        self.history.known(key)
    }
}

fn fixed(value: usize) -> Choices {
    vec![("true".to_string(), value)]
}
