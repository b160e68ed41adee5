//! Executes the specification in a finite structure: its initial state, actions and properties.
//!
//! Guards and updates come directly from `proofs/smt`. Most updates change a tuple only where a variable equals a
//! parameter, so only those tuples are evaluated.

use std::collections::HashMap;

use dkv_proofs::finite::Sizes;
use dkv_proofs::sexpr::Expr;
use dkv_proofs::spec::{Action, NamedFormula, Spec, Symbol, Update};

use crate::formula::{Context, Formula, Translator, VARIABLES_MAX, Values};
use crate::structure::{Element, Layout, Structure, Table, majorities};

/// A specification, compiled for structures of fixed sizes.
pub struct Protocol {
    /// The position of each symbol in a structure.
    pub layout: Layout,
    initial: Structure,
    actions: HashMap<String, CompiledAction>,
    /// The invariants and theorems, in specification order.
    properties: Vec<(String, Formula)>,
    /// The step properties, each with the actions that are exempt from it.
    steps: Vec<(String, Formula, Vec<String>)>,
}

struct CompiledAction {
    parameters: Vec<(String, String, Element)>,
    guards: Vec<(String, Formula)>,
    updates: Vec<CompiledUpdate>,
}

struct CompiledUpdate {
    table: Table,
    /// For each argument, its variable and the elements at which the update may change a value.
    arguments: Vec<(u8, Domain)>,
    body: Formula,
}

#[derive(Clone, Copy)]
enum Domain {
    /// Every element of a sort of this size.
    Anywhere(Element),
    /// Only the value of this parameter.
    At(u8),
}

/// An action that was not enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The action with its parameters.
    pub action: String,
    /// The first guard that does not hold.
    pub guard: String,
}

impl Protocol {
    /// Compiles `spec` for sorts of these sizes. The quorums are the smallest majorities.
    ///
    /// # Errors
    /// If a sort has no size, or a symbol has no finite interpretation.
    pub fn new(spec: &Spec, sizes: &Sizes) -> Result<Protocol, String> {
        let nodes = sizes.get("Node").copied().unwrap_or(0);
        Protocol::read(spec, sizes, majorities(nodes), |name, _| {
            panic!("{name} is free, and needs an interpretation")
        })
    }

    /// Compiles `spec` for sorts of these sizes and the given quorums. `interpret` gives the truth value of each fact
    /// of a `free` symbol.
    ///
    /// # Errors
    /// If a sort has no size, a symbol has no finite interpretation, or an axiom is violated.
    pub(crate) fn read(
        spec: &Spec,
        sizes: &Sizes,
        quorums: Vec<u8>,
        interpret: impl Fn(&str, &[Element]) -> bool,
    ) -> Result<Protocol, String> {
        let layout = Layout::new(spec, sizes, quorums)?;
        let closed = |formula: &NamedFormula| -> Result<_, String> {
            let translated = Translator::new(spec, &layout).universal(&formula.binders, &formula.body);
            Ok((formula.name.clone(), translated.map_err(|error| format!("{}: {error}", formula.name))?))
        };
        // Skip the axioms that mention only orders. They are true of numbers, and slow to evaluate in large structures.
        let is_order = |symbol: &&Symbol| matches!(symbol.interpretation.as_deref(), Some("order" | "least"));
        let others: Vec<String> = (spec.immutable.iter().filter(|symbol| !is_order(symbol)))
            .map(|symbol| format!("({} ", symbol.name))
            .collect();
        let axioms = spec.axioms.iter().filter(|axiom| {
            let text = axiom.body.to_string();
            others.iter().any(|call| text.contains(call))
        });
        let axioms = axioms.map(closed).collect::<Result<Vec<_>, _>>()?;

        let properties =
            spec.invariants.iter().chain(&spec.theorems).map(closed).collect::<Result<_, _>>()?;
        let with_exceptions = |step: &dkv_proofs::spec::Step| -> Result<_, String> {
            let (name, formula) = closed(&step.property)?;
            Ok((name, formula, step.except.clone()))
        };
        let steps = spec.steps.iter().map(with_exceptions).collect::<Result<_, _>>()?;
        let compiled = |action: &Action| {
            let compiled = CompiledAction::new(spec, &layout, action);
            Ok((action.name.clone(), compiled.map_err(|error| format!("{}: {error}", action.name))?))
        };
        let actions = spec.actions.iter().map(compiled).collect::<Result<_, String>>()?;

        let initial = initial(spec, &layout, interpret)?;
        let protocol = Protocol { initial, actions, properties, steps, layout };
        match axioms.iter().find(|(_, axiom)| !protocol.holds(axiom, &protocol.initial, &protocol.initial)) {
            Some((name, _)) => Err(format!("the finite interpretation violates the axiom {name}")),
            None => Ok(protocol),
        }
    }

    /// The initial state.
    #[must_use]
    pub fn initial(&self) -> &Structure {
        &self.initial
    }

    /// Takes an action in `state`, and returns the next state.
    ///
    /// # Errors
    /// Names the first guard that is false.
    ///
    /// # Panics
    /// If the action is unknown, or the number of parameters is wrong.
    pub fn take(&self, name: &str, parameters: &[Element], state: &Structure) -> Result<Structure, Refusal> {
        let action = self.actions.get(name).unwrap_or_else(|| panic!("the spec has no action {name}"));
        assert_eq!(parameters.len(), action.parameters.len(), "wrong number of parameters for {name}");
        let refused =
            |guard: &str| Refusal { action: self.describe(name, parameters), guard: guard.to_string() };
        let mut values = [0; VARIABLES_MAX];
        for (at, (value, (_, sort, size))) in parameters.iter().zip(&action.parameters).enumerate() {
            if value >= size {
                return Err(refused(&format!("{sort} has only {size} elements here")));
            }
            values[at] = *value;
        }
        let context = Context { quorums: &self.layout.quorums, before: state, after: state };
        if let Some((guard, _)) =
            action.guards.iter().find(|(_, guard)| guard.value(context, &mut values) == 0)
        {
            return Err(refused(guard));
        }
        let mut next = state.clone();
        for update in &action.updates {
            update.apply(0, update.table.first, context, &mut values, &mut next);
        }
        Ok(next)
    }

    /// Formats an action with its parameters, in the notation of the proof's counterexamples.
    #[must_use]
    pub fn describe(&self, name: &str, parameters: &[Element]) -> String {
        let known = self.actions.get(name).map_or(&[][..], |action| &action.parameters);
        let values = known.iter().zip(parameters).map(|((name, sort, _), value)| {
            let initial = sort.chars().next().unwrap_or('x').to_ascii_lowercase();
            format!("{name} = {initial}{value}")
        });
        format!("{name} ({})", values.collect::<Vec<_>>().join(", "))
    }

    fn holds(&self, formula: &Formula, before: &Structure, after: &Structure) -> bool {
        let context = Context { quorums: &self.layout.quorums, before, after };
        formula.value(context, &mut [0; VARIABLES_MAX]) == 1
    }

    /// The number of invariants and theorems.
    #[must_use]
    pub fn properties(&self) -> usize {
        self.properties.len()
    }

    /// Returns the invariants and theorems that are false in `state`.
    #[must_use]
    pub fn broken(&self, state: &Structure) -> Vec<&str> {
        let broken = self.properties.iter().filter(|(_, formula)| !self.holds(formula, state, state));
        broken.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns the step properties that a step of `action` violates.
    #[must_use]
    pub fn broken_by_step(&self, action: &str, before: &Structure, after: &Structure) -> Vec<&str> {
        let applies = |except: &[String]| except.iter().all(|other| other != action);
        let broken = self
            .steps
            .iter()
            .filter(|(_, formula, except)| applies(except) && !self.holds(formula, before, after));
        broken.map(|(name, ..)| name.as_str()).collect()
    }
}

/// Builds the initial state. An initial condition of the form `for all x, R(x) = F` defines R, and all other state
/// symbols are false or 0. The result is then checked against every initial condition.
fn initial(
    spec: &Spec,
    layout: &Layout,
    interpret: impl Fn(&str, &[Element]) -> bool,
) -> Result<Structure, String> {
    let mut state = layout.empty();
    for symbol in &spec.immutable {
        if let Some(table) = layout.find(&symbol.name) {
            for fact in table.tuples().filter(|tuple| interpret(&table.name, tuple)) {
                table.set(&mut state, &fact, 1);
            }
        }
    }
    for init in &spec.inits {
        let Some(("forall", [variables, body])) = init.call() else { continue };
        let Some(("=", [defined, definition])) = body.call() else { continue };
        let variables = dkv_proofs::spec::binders(variables)?;
        let Some((name, arguments)) = defined.call() else { continue };
        let are_variables = arguments
            .iter()
            .eq(&variables.iter().map(|(name, _)| Expr::atom(name.as_str())).collect::<Vec<_>>());
        let Some(table) = layout.find(name).filter(|_| are_variables) else { continue };
        let mut translator = Translator::new(spec, layout);
        translator.bind(&variables)?;
        let definition = translator.formula(definition, false)?;
        let known = state.clone();
        let context = Context { quorums: &layout.quorums, before: &known, after: &known };
        for tuple in table.tuples() {
            let mut values = [0; VARIABLES_MAX];
            values[..tuple.len()].copy_from_slice(&tuple);
            table.set(&mut state, &tuple, definition.value(context, &mut values));
        }
    }
    let context = Context { quorums: &layout.quorums, before: &state, after: &state };
    for init in &spec.inits {
        let formula = Translator::new(spec, layout).formula(init, false)?;
        if formula.value(context, &mut [0; VARIABLES_MAX]) == 0 {
            return Err(format!("unsupported initial condition {init}"));
        }
    }
    Ok(state)
}

impl CompiledAction {
    /// Translates the guards and updates of `action` for evaluation in `layout`.
    fn new(spec: &Spec, layout: &Layout, action: &Action) -> Result<CompiledAction, String> {
        let parameters = action.parameters.iter().map(|(name, sort)| {
            let size = layout.size(sort)?;
            Ok((name.clone(), sort.clone(), size))
        });
        let guard = |(name, formula): &(String, Expr)| {
            let mut translator = Translator::new(spec, layout);
            translator.bind(&action.parameters)?;
            Ok((name.clone(), translator.formula(formula, false)?))
        };
        let updates = action.updates.iter().map(|(name, update)| {
            let table = layout.find(name).ok_or_else(|| format!("{name} is not a state symbol"))?;
            CompiledUpdate::new(spec, layout, action, table, update)
        });
        Ok(CompiledAction {
            parameters: parameters.collect::<Result<_, String>>()?,
            guards: action.guards.iter().map(guard).collect::<Result<_, String>>()?,
            updates: updates.collect::<Result<_, String>>()?,
        })
    }
}

impl CompiledUpdate {
    /// Translates an update. If it changes the symbol only where an argument equals a parameter of the action, that
    /// argument is fixed to the parameter, so that the other tuples need no evaluation.
    fn new(
        spec: &Spec,
        layout: &Layout,
        action: &Action,
        table: &Table,
        update: &Update,
    ) -> Result<CompiledUpdate, String> {
        let (formals, body) = update;
        let mut translator = Translator::new(spec, layout);
        let parameters = translator.bind(&action.parameters)?;
        let variables = translator.bind(formals)?;
        let same = formals.iter().map(|(name, _)| Expr::atom(name.as_str()));
        let same =
            if formals.is_empty() { Expr::atom(table.name.as_str()) } else { Expr::apply(&table.name, same) };
        let same = translator.formula(&same, false)?;
        let body = translator.formula(body, false)?;
        let arguments = variables.iter().map(|(variable, size)| {
            let stays_elsewhere =
                |(parameter, _): &&(u8, Element)| body.where_distinct(*variable, *parameter) == same;
            let place = parameters.iter().find(stays_elsewhere);
            (*variable, place.map_or(Domain::Anywhere(*size), |(parameter, _)| Domain::At(*parameter)))
        });
        let arguments = arguments.collect();
        Ok(CompiledUpdate { table: table.clone(), arguments, body })
    }

    /// Writes the new values to `next`, enumerating the arguments from `at` on. `bit` is the position that the earlier
    /// arguments select.
    fn apply(&self, at: usize, bit: u32, context: Context<'_>, values: &mut Values, next: &mut Structure) {
        let Some((variable, place)) = self.arguments.get(at) else {
            return next.write(bit, self.table.mask, self.body.value(context, values));
        };
        let (_, stride) = self.table.arguments[at];
        let elements = match place {
            Domain::Anywhere(size) => 0..*size,
            Domain::At(parameter) => {
                let element = values[usize::from(*parameter)];
                element..element + 1
            }
        };
        for element in elements {
            values[usize::from(*variable)] = element;
            self.apply(at + 1, bit + u32::from(element) * stride, context, values, next);
        }
    }
}
