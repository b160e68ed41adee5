//! Finds the characters that a web page or a word processor leaves in a configuration file.
//!
//! They look like syntax, or like nothing. A parser would report another cause, or make them part of a name or a path.

/// What a character is, and what to do about it.
fn describe(character: char) -> Option<(&'static str, &'static str)> {
    Some(match character {
        ' ' | '\t' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "use a plain space"),
        '\u{2018}'..='\u{201f}' => ("a typographic quote", "use a straight quote"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "use a hyphen"),
        '\u{ff1a}' | '\u{ff1d}' => ("a full-width sign", "use : or ="),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' => {
            ("an invisible character", "delete it")
        }
        _ if character.is_control() => ("a control character", "delete it"),
        _ if character.is_whitespace() => ("an unusual space", "use a plain space"),
        _ => return None,
    })
}

/// The characters of a line without its comment, with a placeholder for those inside quotes.
fn syntax(line: &str, is_toml: bool) -> Vec<char> {
    let mut syntax = Vec::new();
    let mut quote = None;
    let mut is_escaped = false;
    for character in line.chars() {
        let previous = syntax.last().copied().unwrap_or(' ');
        match quote {
            None if character == '#' && (is_toml || previous.is_whitespace()) => break,
            None if "\"'".contains(character) && " \t:=,[{\"'".contains(previous) => quote = Some(character),
            Some(open) if character == open && !is_escaped => quote = None,
            _ => {}
        }
        is_escaped = quote == Some('"') && character == '\\' && !is_escaped;
        syntax.push(if quote.is_some() { '_' } else { character });
    }
    syntax
}

/// Describes the first such character of a line. Comments, quoted text and the inside of a YAML value may have them.
pub(super) fn find(line: &str, is_toml: bool) -> Option<String> {
    let syntax = syntax(line, is_toml);
    let value = syntax.iter().position(|character| *character == ':').map_or(syntax.len(), |colon| colon + 1);
    let is_text = |at: &usize| !" \t[]".contains(syntax[*at]) && describe(syntax[*at]).is_none();
    let first = (value..syntax.len()).find(is_text).unwrap_or(syntax.len());
    let last = (value..syntax.len()).rfind(is_text).unwrap_or(0);
    syntax.iter().enumerate().filter(|(at, _)| is_toml || !(first..last).contains(at)).find_map(
        |(at, character)| {
            let (what, remedy) = describe(*character)?;
            Some(format!("column {} has {what} (U+{:04X}): {remedy}", at + 1, u32::from(*character)))
        },
    )
}
