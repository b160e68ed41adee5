//! Checks that one statement does one thing, on the syntax tree of each file.

use proc_macro2::{TokenStream, TokenTree};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Block, Expr, ExprAssign, ExprBinary, FnArg, Local, Macro, Pat, Signature, Token, Type};

use super::files;

/// Generated code, and the programs that were written against a release and must stay as they are.
const EXEMPT: &[&str] = &["src/server/proto/generated/", "tests/it/release/", "tests/fixtures/"];

/// The tuples in released signatures, each as its file and the start of its line.
const RELEASED_SIGNATURES: &[(&str, &str)] =
    &[("src/core/codec/recording/format.rs", "(limits, snapshots):")];

const PACKED_LET: &str = "give each binding its own `let`";
const PACKED_ASSIGNMENT: &str = "give each assignment its own statement";
const TUPLE_PARAMETER: &str = "take separate parameters, or a struct";
const MIXED_OPERATORS: &str = "put parentheses around `&&` inside `||`";

/// Each violation in the source of a file, as its line and the remedy.
fn violations(source: &str) -> Vec<(usize, &'static str)> {
    let file = syn::parse_file(source).expect("the file is Rust");
    let mut finder = Finder::default();
    finder.visit_file(&file);
    finder.violations
}

#[derive(Default)]
struct Finder {
    violations: Vec<(usize, &'static str)>,
}

impl Finder {
    fn report(&mut self, place: &impl Spanned, remedy: &'static str) {
        self.violations.push((place.span().start().line, remedy));
    }

    /// A macro's input has no fixed grammar. This visits the parts that parse as expressions or as statements.
    fn visit_tokens(&mut self, tokens: &TokenStream) {
        if let Ok(arguments) = Punctuated::<Expr, Token![,]>::parse_terminated.parse2(tokens.clone()) {
            arguments.iter().for_each(|argument| self.visit_expr(argument));
        } else if let Ok(statements) = Block::parse_within.parse2(tokens.clone()) {
            statements.iter().for_each(|statement| self.visit_stmt(statement));
        } else {
            for token in tokens.clone() {
                if let TokenTree::Group(group) = token {
                    self.visit_tokens(&group.stream());
                }
            }
        }
    }
}

impl Visit<'_> for Finder {
    fn visit_local(&mut self, local: &Local) {
        if is_packed(local) {
            self.report(&local.let_token, PACKED_LET);
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &ExprAssign) {
        if is_list(&assignment.left) && is_list(&assignment.right) {
            self.report(&assignment.eq_token, PACKED_ASSIGNMENT);
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_signature(&mut self, signature: &Signature) {
        for input in &signature.inputs {
            let FnArg::Typed(parameter) = input else { continue };
            let is_taken_apart = matches!(&*parameter.pat, Pat::Tuple(tuple) if tuple.elems.len() > 1);
            if is_taken_apart || is_bundle(&parameter.ty) {
                self.report(&parameter.colon_token, TUPLE_PARAMETER);
            }
        }
    }

    fn visit_expr_binary(&mut self, binary: &ExprBinary) {
        let is_and = |side: &Expr| matches!(side, Expr::Binary(ExprBinary { op: BinOp::And(_), .. }));
        if matches!(binary.op, BinOp::Or(_)) && (is_and(&binary.left) || is_and(&binary.right)) {
            self.report(&binary.op, MIXED_OPERATORS);
        }
        visit::visit_expr_binary(self, binary);
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.visit_tokens(&call.tokens);
    }
}

/// Whether a `let` takes apart a tuple or an array that exists only to be taken apart.
fn is_packed(local: &Local) -> bool {
    let pattern = if let Pat::Type(typed) = &local.pat { &*typed.pat } else { &local.pat };
    let parts = match pattern {
        Pat::Tuple(tuple) => &tuple.elems,
        Pat::Slice(slice) => &slice.elems,
        _ => return false,
    };
    let Some(init) = &local.init else { return true };
    if init.diverge.is_some() {
        // Conditions that share one `else` are one decision. A plain name among them is not part of it.
        return is_list(&init.expr) && parts.iter().any(is_plain_name);
    }
    is_list(&init.expr) || is_default(&init.expr)
}

fn is_list(expression: &Expr) -> bool {
    matches!(expression, Expr::Tuple(_) | Expr::Array(_))
}

fn is_default(expression: &Expr) -> bool {
    let Expr::Call(call) = expression else { return false };
    matches!(&*call.func, Expr::Path(function) if ends_with(&function.path, "default"))
}

/// A unit variant such as `None` parses as a name too, but starts with a capital.
fn is_plain_name(pattern: &Pat) -> bool {
    let Pat::Ident(name) = pattern else { return false };
    name.subpat.is_none() && !name.ident.to_string().starts_with(char::is_uppercase)
}

/// Whether a type is a tuple of several values. A pair of `Bound`s is one value: the standard library's range.
fn is_bundle(parameter: &Type) -> bool {
    let Type::Tuple(tuple) = parameter else { return false };
    let is_bound = |part: &Type| matches!(part, Type::Path(name) if ends_with(&name.path, "Bound"));
    tuple.elems.len() > 1 && !tuple.elems.iter().all(is_bound)
}

fn ends_with(path: &syn::Path, name: &str) -> bool {
    path.segments.last().is_some_and(|last| last.ident == name)
}

#[test]
fn one_statement_does_one_thing() {
    let mut found = Vec::new();
    for (name, text) in files(&["src", "models", "proofs", "tests", "docs"], "rs") {
        if EXEMPT.iter().any(|folder| name.starts_with(folder)) {
            continue;
        }
        for (line, remedy) in violations(&text) {
            let code = text.lines().nth(line - 1).expect("the line is in the file").trim();
            if !RELEASED_SIGNATURES.iter().any(|(file, start)| *file == name && code.starts_with(start)) {
                found.push(format!("{name}:{line}: {remedy}"));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn the_checks_can_fail_on_statements() {
    let remedies = |code: &str| {
        let found = violations(&format!("fn outer() {{ {code} }}"));
        Vec::from_iter(found.into_iter().map(|(_, remedy)| remedy))
    };
    for (code, remedy) in [
        ("let (a, b) = (1, 2);", PACKED_LET),
        ("let [a, b]: [u8; 2] = [1, 2];", PACKED_LET),
        ("let (a, b) = Default::default();", PACKED_LET),
        ("let (Some(a), b) = (x, y) else { return };", PACKED_LET),
        ("select! { x = y => { let (a, b) = (1, 2); } }", PACKED_LET),
        ("(a, b) = (b, a);", PACKED_ASSIGNMENT),
        ("fn f((a, b): Link) {}", TUPLE_PARAMETER),
        ("fn f(pair: (u8, u8)) {}", TUPLE_PARAMETER),
        ("assert!(a || b && c);", MIXED_OPERATORS),
    ] {
        assert_eq!(remedies(code), [remedy], "{code}");
    }
    for harmless in [
        "let (sender, receiver) = channel();",
        "let (Some(a), None) = (x, y) else { return };",
        "fn f(range: (Bound<u8>, Bound<u8>)) {}",
        "a || (b && c);",
    ] {
        assert!(remedies(harmless).is_empty(), "{harmless}");
    }
}
