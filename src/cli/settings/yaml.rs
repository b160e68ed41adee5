//! Reads etcd's YAML or JSON file. It builds no tree, so that keys keep their lines and values keep their spelling.

use std::collections::BTreeMap;
use std::vec;

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use super::etcd;
use super::file::{Entry, Problem};
use crate::cli::text_file::FILE_BYTES_MAX;

/// The keys of etcd's file whose values are mappings.
const SECTIONS: [&str; 4] =
    ["client-transport-security", "peer-transport-security", "socket-options", "discovery-config"];

const DEPTH_MAX: usize = 32;

const KEY_BYTES_MAX: usize = 256;

/// An event of the parser, without what does not matter here.
#[derive(Clone)]
enum Token {
    Text(String),
    Mapping,
    List,
    End,
}

pub(super) fn read(text: &str) -> Result<Vec<Entry>, Problem> {
    let mut yaml = Yaml { tokens: tokens(text)?.into_iter(), entries: Vec::new() };
    while let Some((token, line)) = yaml.tokens.next() {
        match token {
            Token::Text(text) if text.is_empty() => {}
            Token::Mapping if yaml.entries.is_empty() => yaml.mapping("", 0)?,
            // etcd reads only the first document.
            Token::Mapping => yaml.nested("a further document", line),
            _ => return Err((line, "expected `key: value` (YAML) or `key = value` (TOML) lines".to_owned())),
        }
    }
    Ok(yaml.entries)
}

/// The tokens and their lines. A null becomes an empty text, and an alias becomes what it names.
fn tokens(text: &str) -> Result<Vec<(Token, usize)>, Problem> {
    let mut parser = Parser::new_from_str(text);
    let mut tokens = Vec::new();
    let mut anchors = BTreeMap::new();
    let mut open = Vec::new();
    let mut aliased_bytes = 0;
    loop {
        let (event, marker) =
            parser.next_token().map_err(|error| (error.marker().line(), error.info().to_owned()))?;
        let line = marker.line();
        let at = tokens.len();
        match event {
            Event::StreamEnd => return Ok(tokens),
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == TScalarStyle::Plain && ["~", "null", "Null", "NULL"].contains(&&*text);
                let text = if is_null { "" } else { text.trim_end_matches('\n') };
                tokens.push((Token::Text(text.to_owned()), line));
                anchors.insert(anchor, at..=at);
            }
            Event::MappingStart(anchor, _) => {
                tokens.push((Token::Mapping, line));
                open.push((anchor, at));
            }
            Event::SequenceStart(anchor, _) => {
                tokens.push((Token::List, line));
                open.push((anchor, at));
            }
            Event::MappingEnd | Event::SequenceEnd => {
                tokens.push((Token::End, line));
                anchors.extend(open.pop().map(|(anchor, start)| (anchor, start..=at)));
            }
            Event::Alias(anchor) => {
                let Some(range) = anchors.get(&anchor).filter(|_| aliased_bytes < FILE_BYTES_MAX) else {
                    return Err((line, "an alias contains itself, or aliases exceed 1 MiB".to_owned()));
                };
                tokens.extend_from_within(range.clone());
                aliased_bytes += tokens[at..].iter().map(|(token, _)| token.bytes()).sum::<usize>();
            }
            _ => {}
        }
    }
}

impl Token {
    fn bytes(&self) -> usize {
        size_of::<Token>() + if let Token::Text(text) = self { text.len() } else { 0 }
    }
}

struct Yaml {
    tokens: vec::IntoIter<(Token, usize)>,
    entries: Vec<Entry>,
}

impl Yaml {
    fn next(&mut self) -> (Token, usize) {
        self.tokens.next().expect("the parser closes each mapping and list")
    }

    /// Reads the rest of a mapping. `section` is empty at the top level.
    fn mapping(&mut self, section: &str, depth: usize) -> Result<(), Problem> {
        let start = self.entries.len();
        loop {
            let (key, line) = match self.next() {
                (Token::End, _) => return Ok(()),
                (_, line) if depth > DEPTH_MAX => {
                    return Err((line, format!("merges can be nested at most {DEPTH_MAX} deep")));
                }
                // etcd ignores the case of keys.
                (Token::Text(key), line) if key.len() <= KEY_BYTES_MAX => (key.to_ascii_lowercase(), line),
                (_, line) => {
                    return Err((line, format!("a key must be a name of at most {KEY_BYTES_MAX} bytes")));
                }
            };
            let setting = flag(section, &key);
            match self.next().0 {
                Token::Mapping if key == "<<" => self.merge(section, depth, start)?,
                Token::List if key == "<<" => loop {
                    match self.next() {
                        (Token::Mapping, _) => self.merge(section, depth, start)?,
                        (Token::End, _) => break,
                        (_, line) => return Err((line, "<< can merge only mappings".to_owned())),
                    }
                },
                Token::Mapping if section.is_empty() && SECTIONS.contains(&key.as_str()) => {
                    self.mapping(&key, depth)?;
                }
                Token::Mapping => self.nested(&setting, line),
                Token::List => self.list(setting, line),
                // Every key of these sections is about security, so an unknown one keeps the section's name.
                Token::Text(value)
                    if section.ends_with("-security") && etcd::treatment(&setting).is_none() =>
                {
                    let path = Some(format!("{section}.{setting}"));
                    self.entries.push(Entry { line, setting, path, value });
                }
                Token::Text(value) => self.entries.push(Entry { line, setting, path: None, value }),
                Token::End => unreachable!("the parser gives each key a value"),
            }
        }
    }

    /// Reads a mapping after `<<`. Its entries go to `start`, because those that follow them override them.
    fn merge(&mut self, section: &str, depth: usize, start: usize) -> Result<(), Problem> {
        let own = self.entries.len() - start;
        self.mapping(section, depth + 1)?;
        self.entries[start..].rotate_left(own);
        Ok(())
    }

    fn list(&mut self, setting: String, line: usize) {
        let mut items = Vec::new();
        while let Some((Token::Text(item), _)) = self.tokens.as_slice().first() {
            items.push(item.clone());
            self.next();
        }
        if let Some((Token::End, _)) = self.tokens.as_slice().first() {
            self.next();
            self.entries.push(Entry { line, setting, path: None, value: items.join(",") });
        } else {
            self.nested(&setting, line);
        }
    }

    /// Reads the rest of a value that no setting takes. Its keys may show that settings were put in the wrong place.
    fn nested(&mut self, setting: &str, line: usize) {
        let entry = |key: String, value| Entry {
            line,
            setting: setting.to_owned(),
            path: Some(format!("{setting}.{key}")),
            value,
        };
        // This reports the value even if it has no keys.
        self.entries.push(entry(String::new(), "false".to_owned()));
        let mut depth = 1_usize;
        let mut key = None;
        while depth > 0 {
            match (self.next().0, key.take()) {
                (Token::Text(text), None) => key = Some(text),
                (Token::Text(value), Some(key)) => self.entries.push(entry(key, value)),
                (Token::Mapping | Token::List, _) => depth += 1,
                (Token::End, _) => depth -= 1,
            }
        }
    }
}

/// The flag for a key of etcd's file.
fn flag(section: &str, key: &str) -> String {
    // Either half suffices, so that a misspelling of such a key is recognized too.
    let restricts_names = ["allowed", "-cn", "-hostname"].iter().any(|part| key.contains(part));
    let prefix = match (section, restricts_names && !key.contains("cert-")) {
        ("client-transport-security", true) => "client-cert-",
        ("client-transport-security", false) if key == "crl-file" => "client-",
        ("peer-transport-security", true) => "peer-cert-",
        ("peer-transport-security", false) if !key.starts_with("peer-") => "peer-",
        ("socket-options", _) => "socket-",
        ("discovery-config", _) if !key.starts_with("discovery-") => "discovery-",
        _ => "",
    };
    format!("{prefix}{key}").replace("catch-up", "catchup").replace("keep-alive", "keepalive")
}
