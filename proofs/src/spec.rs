//! Parses a specification: a transition system in many-sorted first-order logic.
//!
//! # Grammar
//!
//! A specification is a set of files (`smt/*.spec`), each a sequence of lists. Order matters only for theorems:
//! each is proved from the invariants and the earlier theorems.
//!
//! ```text
//! (sort S)
//! (immutable NAME (S…) S HOW)           a constant symbol; HOW is its interpretation in `finite`
//! (axiom NAME (BINDER…) FORMULA)        an assumption about immutable symbols
//! (state NAME (S…) S)                   a mutable symbol; S is Bool for a relation
//! (derived NAME (BINDER…) FORMULA)      a relation that is defined by the state
//! (macro NAME (BINDER…) FORMULA)        an abbreviation, without quantifiers
//! (init FORMULA)                        holds in every initial state
//! (action NAME (BINDER…) CLAUSE…)       a step, for some values of the bound variables
//! (invariant NAME (BINDER…) FORMULA)    holds initially and is preserved by every action
//! (theorem NAME (BINDER…) FORMULA)      follows from the invariants
//! (step NAME (BINDER…) FORMULA [(except ACTION…)])   holds for every step; (post F) is F in the post-state
//!
//! BINDER = (VARIABLE S)
//! CLAUSE = (paper SECTION…)                       sections of the Raft paper; D is the dissertation
//!        | (core MODULE::FUNCTION…)               the functions that implement the action
//!        | (guard NAME FORMULA)                   must hold for the action to be enabled
//!        | (set RELATION (BINDER…) FORMULA)       the new value; other symbols are unchanged
//!        | (lemma NAME (BINDER…) FORMULA)         holds for every such step; proved first, then used
//! FORMULA = true | false | VARIABLE | (NAME FORMULA…) | (and F…) | (or F…) | (not F) | (=> F… F) | (= F F)
//!         | (ite F F F) | (forall (BINDER…) F) | (exists (BINDER…) F) | (post F)
//! ```
//!
//! Bound variables of axioms, invariants, theorems, steps and lemmas are universal. This module checks names and
//! `sorts.rs` checks sorts, so that a typo is reported with its location and cannot silently change a condition.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use crate::sexpr::{Expr, parse};
use crate::sorts;

/// A variable and its sort.
pub type Binder = (String, String);

/// A named formula, or the definition of a derived relation.
#[derive(Clone, Debug)]
pub struct NamedFormula {
    /// The name of the formula.
    pub name: String,
    /// The variables that are bound in the body.
    pub binders: Vec<Binder>,
    /// The formula.
    pub body: Expr,
}

/// A relation or a function.
#[derive(Clone, Debug)]
pub struct Symbol {
    /// The name.
    pub name: String,
    /// The sorts of its arguments.
    pub arguments: Vec<String>,
    /// The sort of its value; `Bool` for a relation.
    pub result: String,
    /// The interpretation of an immutable symbol in finite instances: `order`, `least`, `majority`, `subset` or `free`.
    pub interpretation: Option<String>,
}

/// The new value of a symbol: its formal arguments, and a formula over the pre-state.
pub type Update = (Vec<Binder>, Expr);

/// A guarded transition.
#[derive(Clone, Debug, Default)]
pub struct Action {
    /// The name of the action.
    pub name: String,
    /// The parameters, which may take any values that satisfy the guards.
    pub parameters: Vec<Binder>,
    /// The sections of the Raft paper or dissertation that describe the action.
    pub paper: Vec<String>,
    /// The functions of the core that implement the action.
    pub core: Vec<String>,
    /// The named preconditions.
    pub guards: Vec<(String, Expr)>,
    /// The lemmas, which hold for every step of this action.
    pub lemmas: Vec<NamedFormula>,
    /// The updates, keyed by symbol. All other symbols are unchanged.
    pub updates: BTreeMap<String, Update>,
}

/// A step property, which relates the pre-state and the post-state.
#[derive(Clone, Debug)]
pub struct Step {
    /// The property.
    pub property: NamedFormula,
    /// The actions that are exempt from the property.
    pub except: Vec<String>,
}

/// A parsed specification, with all macros expanded.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Spec {
    pub sorts: Vec<String>,
    pub immutable: Vec<Symbol>,
    pub axioms: Vec<NamedFormula>,
    pub state: Vec<Symbol>,
    pub derived: Vec<NamedFormula>,
    pub inits: Vec<Expr>,
    pub actions: Vec<Action>,
    pub invariants: Vec<NamedFormula>,
    pub theorems: Vec<NamedFormula>,
    pub steps: Vec<Step>,
    macros: Macros,
}

type Macros = HashMap<String, (Vec<Binder>, Expr)>;

/// Parses `((x S) …)`.
///
/// # Errors
/// If an item is not a pair of a variable and a sort.
pub fn binders(expr: &Expr) -> Result<Vec<Binder>, String> {
    let pair = |item: &Expr| match item.items()? {
        [name, sort] => Ok((name.name()?.to_string(), sort.name()?.to_string())),
        _ => Err(format!("expected (VARIABLE SORT), found {item}")),
    };
    expr.items()?.iter().map(pair).collect()
}

fn named(rest: &[Expr]) -> Result<NamedFormula, String> {
    match rest {
        [name, variables, body] => Ok(NamedFormula {
            name: name.name()?.to_string(),
            binders: binders(variables)?,
            body: body.clone(),
        }),
        _ => Err("expected a name, variables and a formula".to_string()),
    }
}

/// Parses the name, argument sorts and result sort of a `state` or `immutable` form.
fn symbol(rest: &[Expr], interpretation: Option<&Expr>) -> Result<Symbol, String> {
    let [name, arguments, result] = rest else {
        return Err("expected a name, the argument sorts and the result sort".to_string());
    };
    let arguments = arguments.items()?.iter().map(|sort| sort.name().map(str::to_string));
    Ok(Symbol {
        name: name.name()?.to_string(),
        arguments: arguments.collect::<Result<_, _>>()?,
        result: result.name()?.to_string(),
        interpretation: interpretation
            .map(|interpretation| interpretation.name().map(str::to_string))
            .transpose()?,
    })
}

fn names(rest: &[Expr]) -> Result<Vec<String>, String> {
    rest.iter().map(|name| name.name().map(str::to_string)).collect()
}

/// Parses the arguments of `(set RELATION (BINDER…) FORMULA)`.
pub(crate) fn update(rest: &[Expr]) -> Result<(String, Update), String> {
    let NamedFormula { name, binders, body } = named(rest)?;
    Ok((name, (binders, body)))
}

impl Spec {
    /// Reads all `*.spec` files of a directory, in the order of their names.
    ///
    /// # Errors
    /// If there are none, or one is unreadable or invalid.
    pub fn read(folder: &Path) -> Result<Spec, String> {
        let files = std::fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let mut paths: Vec<_> = files.flatten().map(|file| file.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "spec"));
        paths.sort();
        let mut sources = Vec::new();
        for path in paths {
            let text =
                std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            sources.push((path.file_name().unwrap_or_default().to_string_lossy().into_owned(), text));
        }
        if sources.is_empty() {
            return Err(format!("{} contains no .spec file", folder.display()));
        }
        Spec::parse(&sources)
    }

    /// Parses pairs of a file name and its text.
    ///
    /// # Errors
    /// If a text is invalid. The error gives the location.
    pub fn parse(sources: &[(String, String)]) -> Result<Spec, String> {
        let mut spec = Spec::default();
        for (file, text) in sources {
            for (line, form) in parse(text).map_err(|error| format!("{file}: {error}"))? {
                spec.add(&form).map_err(|error| format!("{file}:{line}: {error}"))?;
            }
        }
        spec.expand_macros()?;
        spec.check()?;
        Ok(spec)
    }

    /// Checks that names are unique and that formulas are well-sorted.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.check_names()?;
        sorts::check(self)
    }

    /// Expands this specification's macros in a formula.
    ///
    /// # Errors
    /// If a macro has the wrong number of arguments.
    pub(crate) fn formula(&self, text: &Expr) -> Result<Expr, String> {
        expand(text, &self.macros)
    }

    /// Adds one top-level form. A macro may not bind variables, because they could capture those of its arguments.
    fn add(&mut self, form: &Expr) -> Result<(), String> {
        let Some((head, rest)) = form.call() else {
            return Err(format!("{form} does not start with a name"));
        };
        match (head, rest) {
            ("sort", [name]) => self.sorts.push(name.name()?.to_string()),
            ("immutable", [symbolic @ .., interpretation]) => {
                self.immutable.push(symbol(symbolic, Some(interpretation))?);
            }
            ("state", _) => self.state.push(symbol(rest, None)?),
            ("axiom", _) => self.axioms.push(named(rest)?),
            ("derived", _) => self.derived.push(named(rest)?),
            ("macro", _) => {
                let NamedFormula { name, binders, body } = named(rest)?;
                let text = body.to_string();
                if text.contains("(forall ") || text.contains("(exists ") {
                    return Err(format!("the macro {name} binds variables"));
                }
                self.macros.insert(name, (binders, body));
            }
            ("init", [formula]) => self.inits.push(formula.clone()),
            ("invariant", _) => self.invariants.push(named(rest)?),
            ("theorem", _) => self.theorems.push(named(rest)?),
            ("step", [property @ .., last]) => {
                let except = last.call().filter(|(head, _)| *head == "except");
                let property = named(if except.is_some() { property } else { rest })?;
                let except = except.map_or(Ok(Vec::new()), |(_, actions)| names(actions))?;
                self.steps.push(Step { property, except });
            }
            ("action", [name, parameters, clauses @ ..]) => {
                let mut action = Action {
                    name: name.name()?.to_string(),
                    parameters: binders(parameters)?,
                    ..Action::default()
                };
                clauses.iter().try_for_each(|clause| action.add(clause))?;
                self.actions.push(action);
            }
            _ => return Err(format!("the form {head} is unknown or has the wrong arguments")),
        }
        Ok(())
    }

    /// Expands the macros in every formula.
    fn expand_macros(&mut self) -> Result<(), String> {
        let macros = self.macros.clone();
        for (place, formula) in self.formulas_mut() {
            *formula = expand(formula, &macros).map_err(|error| format!("{place}: {error}"))?;
        }
        Ok(())
    }

    /// Returns every formula outside the macros, each with a label for error messages.
    fn formulas_mut(&mut self) -> Vec<(String, &mut Expr)> {
        let mut all: Vec<(String, &mut Expr)> = Vec::new();
        all.extend(self.inits.iter_mut().map(|init| ("init".to_string(), init)));
        let steps = self.steps.iter_mut().map(|step| &mut step.property);
        let plain = self.axioms.iter_mut().chain(&mut self.derived).chain(&mut self.invariants);
        for formula in plain.chain(&mut self.theorems).chain(steps) {
            all.push((formula.name.clone(), &mut formula.body));
        }
        for action in &mut self.actions {
            let name = &action.name;
            all.extend(action.guards.iter_mut().map(|(guard, body)| (format!("{name}, {guard}"), body)));
            let lemmas = action.lemmas.iter_mut();
            all.extend(lemmas.map(|lemma| (format!("{name}, {}", lemma.name), &mut lemma.body)));
            let updates = action.updates.iter_mut();
            all.extend(updates.map(|(symbol, (_, body))| (format!("{name}, {symbol}"), body)));
        }
        all
    }

    /// Rejects duplicate names, reserved characters, and an `except` that names no action.
    fn check_names(&self) -> Result<(), String> {
        let mut taken = BTreeSet::new();
        let symbols = self.immutable.iter().chain(&self.state).map(|symbol| &symbol.name);
        let formulas = self.axioms.iter().chain(&self.derived).chain(&self.invariants).chain(&self.theorems);
        let steps = self.steps.iter().map(|step| &step.property.name);
        let actions = self.actions.iter().map(|action| &action.name);
        for name in symbols
            .chain(&self.sorts)
            .chain(formulas.map(|formula| &formula.name))
            .chain(steps)
            .chain(actions)
        {
            // Queries use these characters to mark post-state symbols and Skolem constants, and SMT-LIB to quote.
            if name.contains(['+', '@', '|']) {
                return Err(format!("the name {name} contains a reserved character"));
            }
            if !taken.insert(name) {
                return Err(format!("{name} is defined twice"));
            }
        }
        for step in &self.steps {
            if let Some(unknown) = step.except.iter().find(|name| self.action(name).is_none()) {
                return Err(format!("{} excepts {unknown}, which is not an action", step.property.name));
            }
        }
        Ok(())
    }

    /// Removes an axiom, to find the conditions that depend on it. Returns whether the axiom existed.
    pub fn remove_axiom(&mut self, axiom: &str) -> bool {
        let before = self.axioms.len();
        self.axioms.retain(|known| known.name != axiom);
        self.axioms.len() < before
    }

    /// Looks up an action by name.
    pub fn action(&self, name: &str) -> Option<&Action> {
        self.actions.iter().find(|action| action.name == name)
    }

    /// Looks up a state symbol by name.
    pub fn state_symbol(&self, name: &str) -> Option<&Symbol> {
        self.state.iter().find(|symbol| symbol.name == name)
    }

    /// Looks up a derived relation by name.
    pub fn derived(&self, name: &str) -> Option<&NamedFormula> {
        self.derived.iter().find(|derived| derived.name == name)
    }

    /// Looks up an invariant, theorem or step property. The flag is `false` for a step property.
    ///
    /// # Errors
    /// If no property has this name.
    pub fn property(&self, name: &str) -> Result<(&NamedFormula, bool), String> {
        let states = self.invariants.iter().chain(&self.theorems).map(|property| (property, true));
        let mut all = states.chain(self.steps.iter().map(|step| (&step.property, false)));
        let found = all.find(|(property, _)| property.name == name);
        found.ok_or_else(|| format!("{name:?}, which is not an invariant, theorem or step property"))
    }

    /// The state symbols that the value of a formula depends on.
    pub fn symbols(&self, expr: &Expr) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        self.collect_symbols(expr, &mut found);
        found
    }

    /// Adds the state symbols that `expr` mentions, directly or through derived relations, to `found`.
    fn collect_symbols(&self, expr: &Expr, found: &mut BTreeSet<String>) {
        match expr {
            Expr::Atom(name) => {
                if self.state_symbol(name).is_some() {
                    found.insert(name.clone());
                } else if let Some(derived) = self.derived(name) {
                    self.collect_symbols(&derived.body, found);
                }
            }
            Expr::List(items) => items.iter().for_each(|item| self.collect_symbols(item, found)),
        }
    }

    /// Whether `action` updates no symbol that `formula` depends on.
    pub fn is_frame(&self, action: &Action, formula: &Expr) -> bool {
        self.symbols(formula).iter().all(|symbol| !action.updates.contains_key(symbol))
    }
}

impl Action {
    /// Adds one clause of an `action` form. An action may set each symbol only once.
    fn add(&mut self, clause: &Expr) -> Result<(), String> {
        let Some((head, rest)) = clause.call() else {
            return Err(format!("{clause} does not start with a name"));
        };
        match (head, rest) {
            ("paper", _) => self.paper = names(rest)?,
            ("core", _) => self.core = names(rest)?,
            ("guard", [name, formula]) => self.guards.push((name.name()?.to_string(), formula.clone())),
            ("lemma", _) => self.lemmas.push(named(rest)?),
            ("set", _) => {
                let (name, update) = update(rest)?;
                if self.updates.insert(name.clone(), update).is_some() {
                    return Err(format!("{} sets {name} twice", self.name));
                }
            }
            _ => return Err(format!("the action clause {head} is unknown or has the wrong arguments")),
        }
        Ok(())
    }
}

/// Replaces every macro call in `expr` with the macro's body.
fn expand(expr: &Expr, macros: &Macros) -> Result<Expr, String> {
    let Expr::List(items) = expr else { return Ok(expr.clone()) };
    let items = items.iter().map(|item| expand(item, macros)).collect::<Result<Vec<_>, _>>()?;
    let Some(Expr::Atom(head)) = items.first() else { return Ok(Expr::List(items)) };
    let Some((parameters, body)) = macros.get(head) else { return Ok(Expr::List(items)) };
    if parameters.len() + 1 != items.len() {
        return Err(format!("{head} takes {} arguments", parameters.len()));
    }
    let arguments =
        parameters.iter().zip(&items[1..]).map(|((name, _), value)| (name.clone(), value.clone()));
    let body = expand(body, macros)?;
    Ok(substitute(&body, &arguments.collect()))
}

/// Substitutes `values` for free variables. It does not avoid capture, so the values must not contain variables that
/// `expr` binds.
pub(crate) fn substitute(expr: &Expr, values: &HashMap<String, Expr>) -> Expr {
    match expr {
        Expr::Atom(name) => values.get(name).unwrap_or(expr).clone(),
        Expr::List(items) => match expr.call() {
            Some(("forall" | "exists", [variables, body])) => {
                let mut inner = values.clone();
                for (name, _) in binders(variables).unwrap_or_default() {
                    inner.remove(&name);
                }
                Expr::List(vec![items[0].clone(), variables.clone(), substitute(body, &inner)])
            }
            _ => Expr::List(items.iter().map(|item| substitute(item, values)).collect()),
        },
    }
}
