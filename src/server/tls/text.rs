//! Reads the credentials, and the variables, that people have edited.

use std::io;
use std::path::Path;

use super::files;

/// The signs that begin a comment.
const COMMENT: [char; 2] = ['#', ';'];

/// Reads UTF-8, or UTF-16 with a byte order mark, with the line ends of any system.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    Ok(files::text(&files::read(path)?).replace('\r', "\n"))
}

/// Removes the white space and the byte order marks around a text.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}')
}

/// A value without the spaces and quotes around it, and without a comment after it.
///
/// A shell removes these from a file of variables. Docker and Kubernetes pass them on, and systemd passes the comment.
pub(crate) fn bare(value: &str) -> &str {
    if let Some(inside) = inside_quotes(value) {
        return inside;
    }
    trim(before_comment(value))
}

/// The text between two quotes, if nothing but a comment follows them.
fn inside_quotes(value: &str) -> Option<&str> {
    let value = trim(value);
    let quote = ['"', '\''].into_iter().find(|quote| value.starts_with(*quote))?;
    let (inside, rest) = value.strip_prefix(quote)?.split_once(quote)?;
    let is_whole_value = rest.is_empty() || rest.trim_start().starts_with(COMMENT);
    is_whole_value.then_some(inside)
}

/// A value may contain the signs of a comment, so only a sign after white space begins one.
fn before_comment(value: &str) -> &str {
    for (at, _) in value.match_indices(COMMENT) {
        let before = &value[..at];
        if before.ends_with(char::is_whitespace) {
            return before;
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_loses_only_what_surrounds_it() {
        for value in ["a#b", " a#b \r", "\"a#b\"", "'a#b' # it's", "a#b\t# note", "\u{feff}a#b\n"] {
            assert_eq!(bare(value), "a#b", "{value:?}");
        }
        for value in ["#a", "\"a\",\"b\"", "\"a", "it's a b"] {
            assert_eq!(bare(value), value);
        }
        assert_eq!(["'a # b'", "\"\"", " # note"].map(bare), ["a # b", "", ""]);
    }
}
