//! Escapes the characters with which outside text could forge a line, command a terminal, or reorder what it shows.
//!
//! The escapes for characters are those of JSON, so escaped JSON keeps its meaning. Backslashes stay as they are, so
//! escaping twice changes nothing.

use std::fmt::Display;

/// Whether a character is a C0 or C1 control, a line or paragraph separator, or a bidirectional control.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes text that must stay on one line.
pub(crate) fn line(text: impl Display) -> String {
    all_but(&[], text.to_string().as_bytes())
}

/// Escapes a key, so that it stays on one line.
pub(crate) fn key(key: &[u8]) -> String {
    all_but(&[], key)
}

/// Escapes text, but keeps its line feeds and tabs.
pub(crate) fn lines(text: &[u8]) -> String {
    all_but(&['\n', '\t'], text)
}

/// Makes text one word of a printed command.
pub(crate) fn shell_word(text: impl Display) -> String {
    let text = line(text);
    let is_plain = |character: char| character.is_alphanumeric() || "-_.,:=/%".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn all_but(kept: &[char], text: &[u8]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if !is_control(character) || kept.contains(&character) => escaped.push(character),
                '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
                _ => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            }
        }
        escaped.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    escaped
}
