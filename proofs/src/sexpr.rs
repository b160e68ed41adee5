//! Parses S-expressions, the notation of the specification and of the solvers.
//!
//! A file is a sequence of lists. A semicolon starts a comment that runs to the end of the line. There is no quoting:
//! an atom is any run of characters other than parentheses, white space and semicolons.

use std::fmt;

/// An atom or a list of expressions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expr {
    /// A name.
    Atom(String),
    /// Expressions in parentheses.
    List(Vec<Expr>),
}

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expr::Atom(name) => f.write_str(name),
            Expr::List(items) => {
                f.write_str("(")?;
                for (at, item) in items.iter().enumerate() {
                    if at > 0 {
                        f.write_str(" ")?;
                    }
                    item.fmt(f)?;
                }
                f.write_str(")")
            }
        }
    }
}

impl Expr {
    /// Creates an atom.
    pub fn atom(name: impl Into<String>) -> Expr {
        Expr::Atom(name.into())
    }

    /// Creates the list `(head rest...)`.
    pub fn apply(head: &str, rest: impl IntoIterator<Item = Expr>) -> Expr {
        Expr::List(std::iter::once(Expr::atom(head)).chain(rest).collect())
    }

    /// Returns the name of an atom, or an error for a list.
    pub fn name(&self) -> Result<&str, String> {
        match self {
            Expr::Atom(name) => Ok(name),
            Expr::List(_) => Err(format!("expected a name, found {self}")),
        }
    }

    /// Returns the items of a list, or an error for an atom.
    pub fn items(&self) -> Result<&[Expr], String> {
        match self {
            Expr::List(items) => Ok(items),
            Expr::Atom(name) => Err(format!("expected a list, found {name}")),
        }
    }

    /// Splits a list that starts with an atom into that name and the arguments.
    pub fn call(&self) -> Option<(&str, &[Expr])> {
        match self {
            Expr::List(items) => match items.split_first() {
                Some((Expr::Atom(head), rest)) => Some((head, rest)),
                _ => None,
            },
            Expr::Atom(_) => None,
        }
    }
}

/// Parses the top-level lists of `text`, each with the number of its first line.
///
/// # Errors
/// If a parenthesis is unmatched, or an atom is outside any list.
pub fn parse(text: &str) -> Result<Vec<(usize, Expr)>, String> {
    let mut forms = Vec::new();
    let mut open: Vec<(usize, Vec<Expr>)> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let number = number + 1;
        let line = line.split(';').next().unwrap_or_default();
        for token in line.replace('(', " ( ").replace(')', " ) ").split_whitespace() {
            match token {
                "(" => open.push((number, Vec::new())),
                ")" => {
                    let (start, items) = open.pop().ok_or_else(|| format!("line {number}: ) without ("))?;
                    match open.last_mut() {
                        Some((_, around)) => around.push(Expr::List(items)),
                        None => forms.push((start, Expr::List(items))),
                    }
                }
                name => match open.last_mut() {
                    Some((_, around)) => around.push(Expr::atom(name)),
                    None => return Err(format!("line {number}: {name} is outside any list")),
                },
            }
        }
    }
    match open.first() {
        Some((start, _)) => Err(format!("line {start}: ( without )")),
        None => Ok(forms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_round_trip() {
        let text = "(a (b c) ()) ; and a comment (\n(d)";
        let forms = parse(text).expect("well formed");
        assert_eq!(forms.len(), 2);
        assert_eq!(forms[1].0, 2);
        assert_eq!(forms[0].1.to_string(), "(a (b c) ())");
        assert_eq!(parse(&forms[0].1.to_string()).expect("well formed")[0].1, forms[0].1);
    }

    #[test]
    fn syntax_errors_name_their_line() {
        assert_eq!(parse("(a)\n)").expect_err("unmatched"), "line 2: ) without (");
        assert_eq!(parse("\n(a").expect_err("unmatched"), "line 2: ( without )");
        assert_eq!(parse("a").expect_err("alone"), "line 1: a is outside any list");
    }
}
