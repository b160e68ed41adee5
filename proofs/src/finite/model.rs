//! Parses a solver's model and formats it for people.

use std::collections::HashMap;
use std::fmt::Write as _;

use super::{Instance, tuples, variable};
use crate::spec::NamedFormula;

/// A model of an instance.
#[derive(Clone, Debug)]
pub struct Model {
    values: HashMap<String, bool>,
    quorums: Vec<Vec<usize>>,
}

impl Instance<'_> {
    /// Parses the values that a solver printed after `sat`.
    ///
    /// # Errors
    /// If the output is not a list of names and values.
    pub fn model(&self, printed: &str) -> Result<Model, String> {
        let mut values = HashMap::new();
        for (_, list) in crate::sexpr::parse(printed)? {
            for pair in list.items()? {
                match pair.items()? {
                    [name, value] => {
                        values.insert(name.name()?.to_string(), value.name()? == "true");
                    }
                    _ => return Err(format!("cannot parse {pair} in the solver's model")),
                }
            }
        }
        self.history.add_known(&mut values);
        Ok(Model { values, quorums: self.quorums.clone() })
    }

    /// Formats one line with the elements for which `formula` is false.
    #[must_use]
    pub fn describe_violation(&self, model: &Model, formula: &NamedFormula) -> String {
        let sizes: Vec<usize> = formula.binders.iter().map(|(_, sort)| self.size(sort)).collect();
        let tuple = tuples(&sizes).into_iter().find(|tuple| model.holds(&variable("broken", tuple)));
        let sorts = formula.binders.iter().zip(tuple.unwrap_or_default());
        let values = sorts.map(|((name, sort), value)| format!("{name} = {}", model.element(sort, value)));
        format!("  breaks {}: {}\n", formula.name, values.collect::<Vec<_>>().join(", "))
    }

    /// Formats the action, the elements that violate `broken`, and the pre-state with the step's changes.
    #[must_use]
    pub fn describe(&self, model: &Model, broken: Option<&NamedFormula>) -> String {
        let mut text = String::new();
        if let Some(action) = self.action {
            let values = action.parameters.iter().map(|(name, sort)| {
                let value = (0..self.size(sort)).find(|value| model.holds(&format!("{name}@={value}")));
                format!("{name} = {}", model.element(sort, value.unwrap_or(0)))
            });
            let _ = writeln!(text, "  {}: {}", action.name, values.collect::<Vec<_>>().join(", "));
        }
        if let Some(formula) = broken {
            text.push_str(&self.describe_violation(model, formula));
        }
        let free =
            self.spec.immutable.iter().filter(|symbol| symbol.interpretation.as_deref() == Some("free"));
        for symbol in free.chain(&self.spec.state) {
            let mut line = String::new();
            for tuple in tuples(&self.sizes_of(&symbol.arguments)) {
                let elements = symbol.arguments.iter().zip(&tuple);
                let elements: Vec<String> =
                    elements.map(|(sort, value)| model.element(sort, *value)).collect();
                let elements = format!("({})", elements.join(" "));
                let before = variable(&symbol.name, &tuple);
                let after = variable(&format!("{}+", symbol.name), &tuple);
                if symbol.result == "Bool" {
                    let was = model.holds(&before);
                    let is = model.after(&before, &after);
                    let mark = match (was, is) {
                        (false, false) => continue,
                        (true, true) => "",
                        (true, false) => "-",
                        (false, true) => "+",
                    };
                    let _ = write!(line, " {mark}{elements}");
                } else {
                    let is = |name: &str, value: usize| format!("{name}={value}");
                    let find = |found: &dyn Fn(usize) -> bool| {
                        (0..self.size(&symbol.result)).find(|value| found(*value))
                    };
                    let was = find(&|value| model.holds(&is(&before, value))).unwrap_or(0);
                    let now =
                        find(&|value| model.after(&is(&before, value), &is(&after, value))).unwrap_or(was);
                    if was != now {
                        let was = model.element(&symbol.result, was);
                        let now = model.element(&symbol.result, now);
                        let _ = write!(line, " {elements} = {was}, then {now};");
                    } else if was != 0 && symbol.result != "Value" {
                        let _ = write!(line, " {elements} = {};", model.element(&symbol.result, was));
                    }
                }
            }
            if !line.is_empty() {
                let _ = writeln!(text, "  {:16}{}", symbol.name, line.trim_end_matches(';'));
            }
        }
        text
    }
}

impl Model {
    pub(super) fn holds(&self, name: &str) -> bool {
        self.values.get(name).copied().unwrap_or(false)
    }

    fn after(&self, before: &str, after: &str) -> bool {
        self.values.get(after).copied().unwrap_or_else(|| self.holds(before))
    }

    /// The display name of an element, such as `n0` or `t2`. A quorum is shown as its set of nodes.
    #[must_use]
    pub fn element(&self, sort: &str, value: usize) -> String {
        if sort == "Quorum" {
            let nodes = self.quorums[value].iter().map(|node| format!("n{node}"));
            return format!("{{{}}}", nodes.collect::<Vec<_>>().join(" "));
        }
        format!("{}{value}", sort.chars().next().unwrap_or('x').to_ascii_lowercase())
    }
}
