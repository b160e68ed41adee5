//! Compares the optimised evaluator with a naive one.

use std::collections::HashMap;

use dkv::cluster::random::Random;
use dkv_conformance::protocol::Protocol;
use dkv_conformance::structure::{Element, Structure};
use dkv_proofs::finite::Sizes;
use dkv_proofs::sexpr::Expr;
use dkv_proofs::spec::{Action, Spec, binders};

use crate::spec;

type Scope = HashMap<String, Element>;

/// Evaluates formulas directly from their syntax, without optimisations.
struct Naive<'a> {
    spec: &'a Spec,
    protocol: &'a Protocol,
    state: &'a Structure,
}

impl Naive<'_> {
    fn value(&self, expr: &Expr, scope: &Scope) -> Element {
        let (head, rest): (&str, &[Expr]) = match expr.call() {
            Some(call) => call,
            None => (expr.name().expect("an atom"), &[]),
        };
        if let Some(value) = scope.get(head).filter(|_| rest.is_empty()) {
            return *value;
        }
        if let ("forall" | "exists", [variables, body]) = (head, rest) {
            let variables = binders(variables).expect("the binders are well formed");
            let mut scopes = vec![scope.clone()];
            for (name, sort) in variables {
                let size = self.protocol.layout.size(&sort).expect("every sort has a size");
                let longer = |scope: &Scope| {
                    let scope = scope.clone();
                    let name = name.clone();
                    (0..size).map(move |element| {
                        let mut scope = scope.clone();
                        scope.insert(name.clone(), element);
                        scope
                    })
                };
                scopes = scopes.iter().flat_map(longer).collect();
            }
            let mut truths = scopes.iter().map(|scope| self.value(body, scope) == 1);
            return u8::from(if head == "forall" {
                truths.all(|truth| truth)
            } else {
                truths.any(|truth| truth)
            });
        }
        let parts: Vec<Element> = rest.iter().map(|part| self.value(part, scope)).collect();
        match head {
            "true" => 1,
            "false" => 0,
            "and" => u8::from(parts.iter().all(|part| *part == 1)),
            "or" => u8::from(parts.contains(&1)),
            "not" => 1 - parts[0],
            "=>" => u8::from(parts[..parts.len() - 1].contains(&0) || parts[parts.len() - 1] == 1),
            "=" => u8::from(parts[0] == parts[1]),
            "ite" => parts[if parts[0] == 1 { 1 } else { 2 }],
            "tle" | "ile" => u8::from(parts[0] <= parts[1]),
            "t0" | "i0" | "w0" => 0,
            "member" => {
                let pairs = [[0, 1], [0, 2], [1, 2]];
                u8::from(pairs[usize::from(parts[1])].contains(&parts[0]))
            }
            _ => match self.spec.derived(head) {
                Some(derived) => {
                    let names = derived.binders.iter().map(|(name, _)| name.clone());
                    self.value(&derived.body, &names.zip(parts).collect())
                }
                None => {
                    self.protocol.layout.find(head).expect("the symbol has a table").get(self.state, &parts)
                }
            },
        }
    }

    /// Returns the next state, or the first guard that is false.
    fn take(&self, action: &Action, parameters: &[Element]) -> Result<Structure, String> {
        let names = action.parameters.iter().map(|(name, _)| name.clone());
        let scope: Scope = names.zip(parameters.iter().copied()).collect();
        if let Some((guard, _)) = action.guards.iter().find(|(_, guard)| self.value(guard, &scope) == 0) {
            return Err(guard.clone());
        }
        let mut next = self.state.clone();
        for (name, (formals, body)) in &action.updates {
            let table = self.protocol.layout.find(name).expect("the symbol has a table");
            for tuple in table.tuples() {
                let mut scope = scope.clone();
                scope.extend(formals.iter().map(|(name, _)| name.clone()).zip(tuple.iter().copied()));
                table.set(&mut next, &tuple, self.value(body, &scope));
            }
        }
        Ok(next)
    }
}

fn sizes() -> Sizes {
    let sizes = [("Node", 3), ("Term", 3), ("Index", 2), ("Value", 2), ("Read", 1), ("Write", 2)];
    sizes.into_iter().map(|(sort, size)| (sort.to_string(), size)).collect()
}

/// Takes random actions of the specification alone, starting in its initial state.
#[test]
fn actions_match_the_naive_evaluator() {
    let spec = spec();
    let protocol = Protocol::new(&spec, &sizes()).expect("every symbol has an interpretation");
    let mut random = Random::new(7);
    let mut state = protocol.initial().clone();
    let mut taken = 0;
    for _ in 0..60_000 {
        let action = random.pick(&spec.actions);
        let draw = |(_, sort): &(String, String)| {
            let size = protocol.layout.size(sort).expect("every sort has a size");
            u8::try_from(random.below(u64::from(size))).expect("sizes are small")
        };
        let parameters: Vec<Element> = action.parameters.iter().map(draw).collect();
        let naive = Naive { spec: &spec, protocol: &protocol, state: &state };
        let fast = protocol.take(&action.name, &parameters, &state);
        // The naive evaluator is slow, so skip the actions that change nothing.
        if fast.as_ref().is_ok_and(|next| *next == state) {
            continue;
        }
        let expected = naive.take(action, &parameters);
        assert_eq!(fast.clone().map_err(|refusal| refusal.guard), expected, "{} {parameters:?}", action.name);
        if let Ok(next) = fast {
            state = next;
            taken += 1;
        }
    }
    assert!(taken > 30, "only {taken} actions happened");
    assert_eq!(protocol.broken(&state), [""; 0], "the proved properties hold in the final state");
}

/// Flips random facts, so that some invariants hold and others do not.
#[test]
fn invariants_match_the_naive_evaluator() {
    let spec = spec();
    let protocol = Protocol::new(&spec, &sizes()).expect("every symbol has an interpretation");
    let mut random = Random::new(11);
    let formulas: Vec<_> = spec.invariants.iter().chain(&spec.theorems).collect();
    let mut kept = 0;
    let mut broken = 0;
    for round in 0..12 {
        let mut state = protocol.initial().clone();
        for table in protocol.layout.tables() {
            for tuple in table.tuples() {
                if random.chance(20 * round) {
                    let flipped = u8::from(!table.holds(&state, &tuple));
                    table.set(&mut state, &tuple, flipped);
                }
            }
        }
        let found = protocol.broken(&state);
        let naive = Naive { spec: &spec, protocol: &protocol, state: &state };
        for formula in &formulas {
            let variables = formula.binders.iter();
            let variables = variables
                .map(|(name, sort)| Expr::List(vec![Expr::atom(name.as_str()), Expr::atom(sort.as_str())]));
            let closed = Expr::apply("forall", [Expr::List(variables.collect()), formula.body.clone()]);
            let holds = naive.value(&closed, &Scope::new()) == 1;
            assert_eq!(holds, !found.contains(&formula.name.as_str()), "{}", formula.name);
            if holds { kept += 1 } else { broken += 1 }
        }
    }
    assert!(kept > 100 && broken > 100, "{kept} held and {broken} did not");
}
