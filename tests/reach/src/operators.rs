//! Finds the mutants of a file, and writes them into its text behind the switches of `switch.rs`.
//!
//! Each switch evaluates its operands once and in their original order, and keeps the line numbers. Macro calls, which
//! include all assertions, are not mutated. Neither are constants, patterns, types and printing.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Block, Expr, ExprBinary, ExprMethodCall, ImplItemFn, Item, Lit, Signature, Stmt, UnOp};

use crate::source::{Source, is_conditional, is_printing};

const SWAPPED_METHODS: [[&str; 2]; 4] = [
    ["min", "max"],
    ["saturating_add", "saturating_sub"],
    ["checked_add", "checked_sub"],
    ["wrapping_add", "wrapping_sub"],
];

pub(crate) struct Mutant<'a> {
    /// A hash of the path, the function, the change and the original text. It does not depend on line numbers.
    pub(crate) id: String,
    pub(crate) source: &'a Source,
    pub(crate) lines: RangeInclusive<usize>,
    pub(crate) function_lines: RangeInclusive<usize>,
    description: String,
    /// The position in a walk that visits an expression before its parts.
    order: usize,
    edit: Edit,
}

impl fmt::Display for Mutant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}:{} {:.160}", self.id, self.source.path, self.lines.start(), self.description)
    }
}

/// Text around a range of bytes, and a replacement for the operator within. `#` stands for the mutant's number.
struct Edit {
    bytes: Range<usize>,
    before: String,
    operator: Option<(Range<usize>, &'static str)>,
    after: String,
}

fn bytes(node: &impl Spanned) -> Range<usize> {
    node.span().byte_range()
}

fn lines(node: &impl Spanned) -> RangeInclusive<usize> {
    node.span().start().line..=node.span().end().line
}

fn has_let(condition: &Expr) -> bool {
    match condition {
        Expr::Binary(chain) => has_let(&chain.left) || has_let(&chain.right),
        other => matches!(other, Expr::Let(_)),
    }
}

/// Whether a statement is a call or an assignment.
fn is_deletable(statement: &Expr) -> bool {
    match statement {
        Expr::Try(inner) => is_deletable(&inner.expr),
        // A binary expression with a semicolon is a compound assignment.
        other => matches!(other, Expr::Call(_) | Expr::MethodCall(_) | Expr::Assign(_) | Expr::Binary(_)),
    }
}

struct Finder<'a> {
    source: &'a Source,
    /// The name and the lines of the current function.
    function: Option<(String, RangeInclusive<usize>)>,
    occurrences: BTreeMap<String, usize>,
    mutants: Vec<Mutant<'a>>,
}

impl Finder<'_> {
    fn add(
        &mut self,
        node: &impl Spanned,
        change: &str,
        before: &str,
        operator: Option<(Range<usize>, &'static str)>,
        after: &str,
    ) {
        let Some((function, function_lines)) = self.function.clone() else { return };
        let source = self.source;
        let bytes = bytes(node);
        let original = source.text[bytes.clone()].split_whitespace().collect::<Vec<_>>().join(" ");
        let description = format!("{function}: {change} `{original}`");
        let key = format!("{} {}", source.path, description.replace(' ', ""));
        let occurrence = self.occurrences.entry(key.clone()).or_default();
        *occurrence += 1;
        self.mutants.push(Mutant {
            id: format!("{:010x}", crate::hash(format!("{key} {occurrence}").as_bytes()) >> 24),
            source,
            lines: lines(node),
            function_lines,
            description,
            order: self.mutants.len(),
            edit: Edit { bytes, before: before.to_owned(), operator, after: after.to_owned() },
        });
    }

    fn negate(&mut self, node: &impl Spanned, change: &str) {
        self.add(node, change, "crate::switch::flip(#, ", None, ")");
    }

    /// Forces a condition, or each plain condition of a let chain. Its side effects remain.
    fn force(&mut self, condition: &Expr, values: &[bool]) {
        match condition {
            Expr::Let(_) => {}
            Expr::Binary(chain) if has_let(condition) => {
                self.force(&chain.left, values);
                self.force(&chain.right, values);
            }
            _ => values.iter().for_each(|value| {
                let change = format!("force to {value}");
                self.add(condition, &change, "crate::switch::pick(#, ", None, &format!(", {value})"));
            }),
        }
    }

    fn binary(&mut self, node: &ExprBinary) {
        let old = &self.source.text[bytes(&node.op)];
        let new = match old {
            "==" | "!=" => return self.negate(node, "negate"),
            "<" => "<=",
            "<=" => "<",
            ">" => ">=",
            ">=" => ">",
            "&&" if !has_let(&node.left) && !has_let(&node.right) => "||",
            "||" => "&&",
            "+" => "-",
            "-" => "+",
            "+=" => "-=",
            "-=" => "+=",
            _ => return,
        };
        let choice = |l| format!("if crate::switch::on(#) {{ {l} {new} r }} else {{ {l} {old} r }}");
        let (before, operator, after) = match node.op {
            BinOp::And(_) => {
                ("(if crate::switch::flip(#, ", ") {", "} else { crate::switch::on(#) })".into())
            }
            BinOp::Or(_) => {
                ("(if crate::switch::flip(#, ", ") { !crate::switch::on(#) } else {", "})".into())
            }
            BinOp::Add(_) | BinOp::Sub(_) => ("(match (", ",", format!(") {{ (l, r) => {} }})", choice("l"))),
            BinOp::AddAssign(_) | BinOp::SubAssign(_) => {
                ("(match (&mut ", ",", format!(") {{ (l, r) => {} }})", choice("*l")))
            }
            _ => {
                self.negate(node, "negate");
                let pick = format!("crate::switch::pick(#, *l {old} *r, *l {new} *r)");
                ("(match (&(", "), &(", format!(")) {{ (l, r) => {pick} }})"))
            }
        };
        self.add(node, &format!("{old} to {new} in"), before, Some((bytes(&node.op), operator)), &after);
    }

    fn method(&mut self, call: &ExprMethodCall) {
        let old = call.method.to_string();
        let Some(pair) = SWAPPED_METHODS.iter().find(|pair| pair.contains(&&*old)) else { return };
        let new = pair[usize::from(pair[0] == old)];
        let r = if call.args.is_empty() { "" } else { "r" };
        // The call's closing parenthesis ends the tuple of its operands.
        let name = bytes(&call.dot_token).start..call.paren_token.span.open().byte_range().end;
        let after =
            format!(" {{ (l, {r}) => if crate::switch::on(#) {{ l.{new}({r}) }} else {{ l.{old}({r}) }} }})");
        self.add(call, &format!("{old} to {new} in"), "(match (", Some((name, ", ")), &after);
    }

    fn function(&mut self, attributes: &[syn::Attribute], signature: &Signature, body: &Block) {
        if signature.constness.is_none() && !is_conditional(attributes) {
            let outer = self.function.replace((signature.ident.to_string(), lines(body)));
            self.visit_block(body);
            self.function = outer;
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_item(&mut self, item: &Item) {
        match item {
            Item::Fn(function) => self.function(&function.attrs, &function.sig, &function.block),
            Item::Impl(block) if is_printing(block) => {}
            Item::Impl(syn::ItemImpl { attrs, .. })
            | Item::Mod(syn::ItemMod { attrs, .. })
            | Item::Trait(syn::ItemTrait { attrs, .. })
                if !is_conditional(attrs) =>
            {
                visit::visit_item(self, item);
            }
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, function: &ImplItemFn) {
        self.function(&function.attrs, &function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &syn::TraitItemFn) {
        function.default.iter().for_each(|body| self.function(&function.attrs, &function.sig, body));
    }

    fn visit_type(&mut self, _: &syn::Type) {}

    fn visit_generic_argument(&mut self, _: &syn::GenericArgument) {}

    fn visit_pat_guard(&mut self, pattern: &syn::PatGuard) {
        self.force(&pattern.guard, &[true, false]);
        visit::visit_pat_guard(self, pattern);
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        if matches!(statement, Stmt::Expr(expression, Some(_)) if is_deletable(expression)) {
            self.add(statement, "delete", "if !crate::switch::on(#) { ", None, " }");
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, node: &Expr) {
        match node {
            Expr::Const(_) => return,
            Expr::Repeat(array) => return self.visit_expr(&array.expr),
            Expr::If(branch) => self.force(&branch.cond, &[true, false]),
            Expr::While(repeat) => self.force(&repeat.cond, &[false]),
            Expr::Binary(binary) => self.binary(binary),
            Expr::MethodCall(call) => self.method(call),
            Expr::Unary(unary) if matches!(unary.op, UnOp::Not(_)) => self.negate(node, "remove ! from"),
            Expr::Lit(literal) if matches!(literal.lit, Lit::Bool(_)) => self.negate(node, "negate"),
            _ => {}
        }
        visit::visit_expr(self, node);
    }
}

pub(crate) fn find(source: &Source) -> Vec<Mutant<'_>> {
    let mut finder = Finder { source, function: None, occurrences: BTreeMap::new(), mutants: Vec::new() };
    finder.visit_file(&source.syntax);
    finder.mutants
}

/// The text of a file with its share of these mutants. A mutant's number is its position in the list.
pub(crate) fn write_switches(source: &Source, mutants: &[&Mutant<'_>]) -> String {
    // At one position, inner mutants close first, and outer mutants open first.
    let mut changes = Vec::new();
    for (number, mutant) in mutants.iter().enumerate().filter(|(_, it)| it.source.path == source.path) {
        let Edit { bytes, before, operator, after } = &mutant.edit;
        let fill = |text: &str| text.replace('#', &number.to_string());
        changes.push((bytes.end, 0, usize::MAX - mutant.order, bytes.end, fill(after)));
        changes.push((bytes.start, 1, mutant.order, bytes.start, format!(" {}", fill(before))));
        changes.extend(operator.iter().map(|(old, new)| (old.start, 2, 0, old.end, fill(new))));
    }
    changes.sort();
    let mut text = String::new();
    let mut copied = 0;
    for (start, _, _, end, new) in changes {
        text.extend([&source.text[copied..start], &new]);
        copied = end;
    }
    text + &source.text[copied..]
}
