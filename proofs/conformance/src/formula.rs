//! Compiles the specification's well-sorted formulas for evaluation in a finite [`Structure`].
//!
//! Variables become slots, symbols become bit positions, and definitions are inlined. Quantifiers move inwards:
//! `for all x and y, A(x) and B(x, y) imply C(y)` enumerates y only where A(x) holds. This makes invariants with
//! eight variables hundreds of times faster.

use dkv_proofs::sexpr::Expr;
use dkv_proofs::spec::{Binder, Spec, binders};

use crate::structure::{Element, Layout, Structure};

/// The maximum number of variables in a formula, including the parameters of its action.
pub(crate) const VARIABLES_MAX: usize = 40;

/// The current value of each variable.
pub(crate) type Values = [Element; VARIABLES_MAX];

/// A compiled formula or term. False is 0 and true is 1.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Formula {
    Constant(Element),
    Variable(u8),
    Lookup(Lookup),
    LessOrEqual(Box<[Formula; 2]>),
    Member(Box<[Formula; 2]>),
    Equal(Box<[Formula; 2]>),
    Not(Box<Formula>),
    All(Vec<Formula>),
    Any(Vec<Formula>),
    If(Box<[Formula; 3]>),
    Quantified { universal: bool, variable: u8, size: Element, body: Box<Formula> },
}

/// The application of a relation or function, which reads its table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lookup {
    first: u32,
    mask: u8,
    /// Whether to read the post-state.
    post: bool,
    /// Each argument with its stride in bits.
    arguments: Vec<(Formula, u32)>,
}

/// The quorums and the two states in which a formula is evaluated.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) quorums: &'a [u8],
    pub(crate) before: &'a Structure,
    pub(crate) after: &'a Structure,
}

impl Formula {
    /// Evaluates the formula. Quantifiers overwrite the slots of their own variables in `values`.
    pub(crate) fn value(&self, context: Context<'_>, values: &mut Values) -> Element {
        match self {
            Formula::Constant(element) => *element,
            Formula::Variable(at) => values[usize::from(*at)],
            Formula::Lookup(Lookup { first, mask, post, arguments }) => {
                let mut bit = *first;
                for (argument, stride) in arguments {
                    bit += u32::from(argument.operand(context, values)) * stride;
                }
                if *post { context.after.read(bit, *mask) } else { context.before.read(bit, *mask) }
            }
            Formula::LessOrEqual(sides) => {
                u8::from(sides[0].operand(context, values) <= sides[1].operand(context, values))
            }
            Formula::Member(sides) => {
                let quorum = context.quorums[usize::from(sides[1].operand(context, values))];
                quorum >> sides[0].operand(context, values) & 1
            }
            Formula::Equal(sides) => {
                u8::from(sides[0].operand(context, values) == sides[1].operand(context, values))
            }
            Formula::Not(part) => 1 - part.value(context, values),
            Formula::All(parts) => u8::from(parts.iter().all(|part| part.value(context, values) == 1)),
            Formula::Any(parts) => u8::from(parts.iter().any(|part| part.value(context, values) == 1)),
            Formula::If(parts) => {
                let taken = if parts[0].value(context, values) == 1 { &parts[1] } else { &parts[2] };
                taken.value(context, values)
            }
            Formula::Quantified { universal, variable, size, body } => {
                let decides = u8::from(!*universal);
                let is_decided = (0..*size).any(|element| {
                    values[usize::from(*variable)] = element;
                    body.value(context, values) == decides
                });
                if is_decided { decides } else { 1 - decides }
            }
        }
    }

    /// As [`Formula::value`], with a fast path for a variable, which most operands are.
    #[inline(always)]
    fn operand(&self, context: Context<'_>, values: &mut Values) -> Element {
        if let Formula::Variable(at) = self { values[usize::from(*at)] } else { self.value(context, values) }
    }

    /// Whether `variable` occurs in the formula.
    fn mentions(&self, variable: u8) -> bool {
        match self {
            Formula::Constant(_) => false,
            Formula::Variable(at) => *at == variable,
            Formula::Lookup(lookup) => lookup.arguments.iter().any(|(part, _)| part.mentions(variable)),
            Formula::LessOrEqual(parts) | Formula::Member(parts) | Formula::Equal(parts) => {
                parts.iter().any(|part| part.mentions(variable))
            }
            Formula::Not(part) | Formula::Quantified { body: part, .. } => part.mentions(variable),
            Formula::All(parts) | Formula::Any(parts) => parts.iter().any(|part| part.mentions(variable)),
            Formula::If(parts) => parts.iter().any(|part| part.mentions(variable)),
        }
    }

    /// Simplifies the formula under the assumption that two variables differ.
    pub(crate) fn where_distinct(&self, one: u8, other: u8) -> Formula {
        let again = |part: &Formula| part.where_distinct(one, other);
        match self {
            Formula::Equal(sides) => match &**sides {
                [Formula::Variable(left), Formula::Variable(right)]
                    if (*left, *right) == (one, other) || (*left, *right) == (other, one) =>
                {
                    Formula::Constant(0)
                }
                [left, right] => equal(again(left), again(right)),
            },
            Formula::Not(part) => not(again(part)),
            Formula::All(parts) => all(parts.iter().map(again)),
            Formula::Any(parts) => any(parts.iter().map(again)),
            Formula::If(parts) => if_then_else(again(&parts[0]), again(&parts[1]), again(&parts[2])),
            _ => self.clone(),
        }
    }
}

/// Negates a formula, and pushes the negation through conjunctions, disjunctions and quantifiers.
fn not(formula: Formula) -> Formula {
    match formula {
        Formula::Constant(truth) => Formula::Constant(1 - truth),
        Formula::Not(part) => *part,
        Formula::All(parts) => any(parts.into_iter().map(not)),
        Formula::Any(parts) => all(parts.into_iter().map(not)),
        Formula::Quantified { universal, variable, size, body } => {
            Formula::Quantified { universal: !universal, variable, size, body: Box::new(not(*body)) }
        }
        other => Formula::Not(Box::new(other)),
    }
}

/// Flattens the parts of a conjunction or disjunction and drops neutral constants. Returns `None` if a part is the
/// absorbing constant `decides`.
fn joined(parts: impl IntoIterator<Item = Formula>, decides: Element) -> Option<Vec<Formula>> {
    let mut kept = Vec::new();
    for part in parts {
        match part {
            Formula::Constant(truth) if truth == decides => return None,
            Formula::Constant(_) => {}
            Formula::Any(inner) if decides == 1 => kept.extend(inner),
            Formula::All(inner) if decides == 0 => kept.extend(inner),
            other => kept.push(other),
        }
    }
    Some(kept)
}

fn all(parts: impl IntoIterator<Item = Formula>) -> Formula {
    match joined(parts, 0) {
        None => Formula::Constant(0),
        Some(parts) if parts.is_empty() => Formula::Constant(1),
        Some(mut parts) if parts.len() == 1 => parts.remove(0),
        Some(parts) => Formula::All(parts),
    }
}

fn any(parts: impl IntoIterator<Item = Formula>) -> Formula {
    match joined(parts, 1) {
        None => Formula::Constant(1),
        Some(parts) if parts.is_empty() => Formula::Constant(0),
        Some(mut parts) if parts.len() == 1 => parts.remove(0),
        Some(parts) => Formula::Any(parts),
    }
}

fn equal(left: Formula, right: Formula) -> Formula {
    if left == right { Formula::Constant(1) } else { Formula::Equal(Box::new([left, right])) }
}

fn if_then_else(condition: Formula, then: Formula, otherwise: Formula) -> Formula {
    match condition {
        Formula::Constant(0) => otherwise,
        Formula::Constant(_) => then,
        _ if then == otherwise => then,
        _ => Formula::If(Box::new([condition, then, otherwise])),
    }
}

/// Quantifies a disjunction universally, or a conjunction existentially, with each variable in the narrowest scope. The
/// variable that leaves the most parts without another bound variable is bound first.
fn quantified(universal: bool, variables: &[(u8, Element)], parts: Vec<Formula>) -> Formula {
    let join = |parts: Vec<Formula>| if universal { any(parts) } else { all(parts) };
    let is_bound = |part: &Formula| variables.iter().any(|(variable, _)| part.mentions(*variable));
    let (inside, mut outside): (Vec<_>, Vec<_>) = parts.into_iter().partition(is_bound);
    if inside.is_empty() {
        return join(outside);
    }
    let settles = |chosen: u8| {
        let is_settled = |part: &&Formula| {
            variables.iter().all(|(variable, _)| *variable == chosen || !part.mentions(*variable))
        };
        inside.iter().filter(is_settled).count()
    };
    // `max_by_key` returns the last maximum, so reversing prefers the first variable in a tie.
    let (at, (variable, size)) = (variables.iter().enumerate().rev())
        .max_by_key(|(_, (variable, _))| settles(*variable))
        .expect("a part mentions a bound variable");
    let rest = [&variables[..at], &variables[at + 1..]].concat();
    let body = Box::new(quantified(universal, &rest, inside));
    outside.push(Formula::Quantified { universal, variable: *variable, size: *size, body });
    join(outside)
}

/// Compiles expressions of the specification to [`Formula`]s.
pub(crate) struct Translator<'a> {
    pub(crate) spec: &'a Spec,
    pub(crate) layout: &'a Layout,
    /// The bound names and their values, with the innermost last.
    scope: Vec<(String, Formula)>,
    next_variable: u8,
}

impl<'a> Translator<'a> {
    pub(crate) fn new(spec: &'a Spec, layout: &'a Layout) -> Translator<'a> {
        Translator { spec, layout, scope: Vec::new(), next_variable: 0 }
    }

    /// Brings variables into scope. Returns the slot of each and the size of its sort.
    pub(crate) fn bind(&mut self, binders: &[Binder]) -> Result<Vec<(u8, Element)>, String> {
        let mut variables = Vec::new();
        for (name, sort) in binders {
            let variable = self.next_variable;
            if usize::from(variable) >= VARIABLES_MAX {
                return Err(format!("there are more than {VARIABLES_MAX} variables"));
            }
            self.next_variable += 1;
            self.scope.push((name.clone(), Formula::Variable(variable)));
            variables.push((variable, self.layout.size(sort)?));
        }
        Ok(variables)
    }

    /// Compiles `body`, universally quantified over `variables`.
    pub(crate) fn universal(&mut self, variables: &[Binder], body: &Expr) -> Result<Formula, String> {
        self.quantifier(true, variables, body, false)
    }

    /// Translates a quantifier. The disjuncts under a `forall`, or the conjuncts under an `exists`, are passed on
    /// singly.
    fn quantifier(
        &mut self,
        universal: bool,
        variables: &[Binder],
        body: &Expr,
        post: bool,
    ) -> Result<Formula, String> {
        let known = self.scope.len();
        let variables = self.bind(variables)?;
        let body = self.formula(body, post)?;
        self.scope.truncate(known);
        let parts = match body {
            Formula::Any(parts) if universal => parts,
            Formula::All(parts) if !universal => parts,
            other => vec![other],
        };
        Ok(quantified(universal, &variables, parts))
    }

    /// Compiles a formula or term, which reads the post-state if `post` is set.
    pub(crate) fn formula(&mut self, expr: &Expr, post: bool) -> Result<Formula, String> {
        let (head, rest): (&str, &[Expr]) = match expr.call() {
            Some(call) => call,
            None => (expr.name()?, &[]),
        };
        if rest.is_empty()
            && let Some((_, known)) = self.scope.iter().rev().find(|(name, _)| name == head)
        {
            return Ok(known.clone());
        }
        if let ("forall" | "exists", [variables, body]) = (head, rest) {
            return self.quantifier(head == "forall", &binders(variables)?, body, post);
        }
        if let ("post", [part]) = (head, rest) {
            return self.formula(part, true);
        }
        let parts = rest.iter().map(|part| self.formula(part, post)).collect::<Result<Vec<_>, _>>()?;
        Ok(match (head, <[Formula; 2]>::try_from(parts)) {
            ("=", Ok([left, right])) => equal(left, right),
            ("=>", Ok([premise, conclusion])) => any([not(premise), conclusion]),
            ("and", Ok(parts)) => all(parts),
            ("or", Ok(parts)) => any(parts),
            (_, Ok(parts)) => self.symbol(head, parts.into(), post)?,
            (_, Err(parts)) => self.symbol(head, parts, post)?,
        })
    }

    /// Compiles the application of a connective, a derived relation or a symbol to compiled arguments.
    fn symbol(&mut self, name: &str, mut parts: Vec<Formula>, post: bool) -> Result<Formula, String> {
        match name {
            "true" | "false" => return Ok(Formula::Constant(u8::from(name == "true"))),
            "and" => return Ok(all(parts)),
            "or" => return Ok(any(parts)),
            "not" => return Ok(not(parts.remove(0))),
            "=>" => {
                let conclusion = parts.pop().ok_or("=> needs a conclusion")?;
                return Ok(any(parts.into_iter().map(not).chain([conclusion])));
            }
            "ite" => {
                let parts = <[Formula; 3]>::try_from(parts).map_err(|_| "ite takes three arguments")?;
                let [condition, then, otherwise] = parts;
                return Ok(if_then_else(condition, then, otherwise));
            }
            _ => {}
        }
        if let Some(derived) = self.spec.derived(name) {
            let known = self.scope.len();
            let arguments = derived.binders.iter().map(|(name, _)| name.clone()).zip(parts);
            self.scope.extend(arguments);
            let body = self.formula(&derived.body, post);
            self.scope.truncate(known);
            return body;
        }
        if let Some(table) = self.layout.find(name) {
            let arguments =
                parts.into_iter().zip(&table.arguments).map(|(part, (_, stride))| (part, *stride)).collect();
            return Ok(Formula::Lookup(Lookup { first: table.first, mask: table.mask, post, arguments }));
        }
        let immutable = self.spec.immutable.iter().find(|symbol| symbol.name == name);
        let interpretation = immutable.and_then(|symbol| symbol.interpretation.as_deref());
        match (interpretation, <[Formula; 2]>::try_from(parts)) {
            (Some("least"), _) => Ok(Formula::Constant(0)),
            (Some("order"), Ok(sides)) => Ok(Formula::LessOrEqual(Box::new(sides))),
            (Some("majority" | "subset"), Ok(sides)) => Ok(Formula::Member(Box::new(sides))),
            _ => Err(format!("{name} has no interpretation in a finite structure")),
        }
    }
}
