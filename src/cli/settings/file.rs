//! Reads `--config-file`, which is TOML or etcd's YAML. The content decides which, whatever the file is called.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use toml::de::{DeTable, DeValue};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use super::{Found, SettingsError, Source, lookalikes};

const FILE_BYTES_MAX: usize = 1 << 20;

/// The keys of etcd's file whose values are mappings.
const SECTIONS: [&str; 4] =
    ["client-transport-security", "peer-transport-security", "socket-options", "discovery-config"];

/// The keys of etcd's file for which 0 asks for the default, and whose flags refuse 0.
const ZERO_IS_DEFAULT: [&str; 2] = ["self-signed-cert-validity", "auth-token-ttl"];

/// One key of a file.
struct Entry {
    line: usize,
    setting: String,
    value: String,
}

/// A line number, and what is wrong there.
type Problem = (usize, String);

pub(super) fn read(path: &Path) -> Result<Vec<Found>, SettingsError> {
    let text = load(path).map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
    let place = |line| format!("{}, line {line}", path.display());
    let invalid = |(line, reason)| SettingsError::Invalid { place: place(line), reason };
    let is_toml = is_toml(&text);
    if let Some(problem) =
        (1..).zip(text.lines()).find_map(|(at, line)| Some((at, lookalikes::find(line, is_toml)?)))
    {
        return Err(invalid(problem));
    }
    let (source, entries) = if is_toml { (Source::Toml, toml(&text)) } else { (Source::Yaml, yaml(&text)) };
    let found = entries.map_err(invalid)?.into_iter().map(|Entry { line, setting, value }| {
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(invalid((
                line,
                format!("{setting}: the value is not UTF-8: save the file as UTF-8"),
            )));
        }
        Ok(Found { place: format!("{}: {setting}", place(line)), setting, value: Some(value.into()), source })
    });
    found.collect()
}

/// Reads UTF-8, or UTF-16 with a byte order mark. Invalid bytes are replaced, because comments may have any encoding.
fn load(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("a configuration file can have at most 1 MiB"));
    }
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    // The YAML parser would take this byte for the end of the file.
    if text.contains('\0') {
        return Err(io::Error::other("the file contains a zero byte: save it as UTF-8"));
    }
    // Files that were concatenated have byte order marks in the middle too.
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// Whether the first setting has the form `key = value`, or is a table.
fn is_toml(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_none_or(|line| line.starts_with('[') || line.matches(['=', ':', '#']).next() == Some("="))
}

fn toml(text: &str) -> Result<Vec<Entry>, Problem> {
    let line = |at: usize| text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
    let table = DeTable::parse(text)
        .map_err(|error| (line(error.span().map_or(0, |span| span.start)), error.message().to_owned()))?;
    let entries = table.get_ref().iter().map(|(key, value)| {
        let line = line(key.span().start);
        let setting = key.get_ref().to_string();
        let value = plain(value.get_ref()).ok_or_else(|| wrong_type(line, &setting))?;
        Ok(Entry { line, setting, value })
    });
    entries.collect()
}

fn wrong_type(line: usize, key: &str) -> Problem {
    (line, format!("{key}: the value must be a string, an integer, a boolean or an array of these"))
}

/// A value in the form that its flag takes.
fn plain(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(is_so) => Some(is_so.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| plain(item.get_ref())).collect();
            Some(items?.join(","))
        }
        _ => None,
    }
}

fn yaml(text: &str) -> Result<Vec<Entry>, Problem> {
    let parser = Parser::new_from_str(text);
    let anchors = BTreeMap::new();
    let mut yaml = Yaml { parser, anchors, aliased_bytes: 0, entries: Vec::new() };
    loop {
        match yaml.next()? {
            (Event::StreamEnd, _) => return Ok(yaml.entries),
            (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _) => {}
            (Event::Scalar(text, ..), _) if text.is_empty() => {}
            (Event::MappingStart(..), _) if yaml.entries.is_empty() => yaml.mapping("")?,
            (_, line) => {
                let expected = "expected one document of `key: value` (YAML) or `key = value` (TOML) lines";
                return Err((line, expected.to_owned()));
            }
        }
    }
}

/// Reads events and builds no tree, so that keys keep their lines and values keep their spelling.
struct Yaml<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, String>,
    aliased_bytes: usize,
    entries: Vec<Entry>,
}

impl Yaml<'_> {
    /// The next event and its line. A null becomes an empty scalar, and an alias becomes its scalar.
    fn next(&mut self) -> Result<(Event, usize), Problem> {
        let (mut event, marker) =
            self.parser.next_token().map_err(|error| (error.marker().line(), error.info().to_owned()))?;
        if let Event::Scalar(text, style, anchor, _) = &mut event {
            if *style == TScalarStyle::Plain && ["~", "null", "Null", "NULL"].contains(&text.as_str()) {
                text.clear();
            }
            self.anchors.insert(*anchor, text.clone());
        } else if let Event::Alias(anchor) = event {
            let Some(text) = self.anchors.get(&anchor).filter(|_| self.aliased_bytes < FILE_BYTES_MAX) else {
                return Err((marker.line(), "an alias must name one short value: write it out".to_owned()));
            };
            self.aliased_bytes += text.len();
            event = Event::Scalar(text.clone(), TScalarStyle::Plain, 0, None);
        }
        Ok((event, marker.line()))
    }

    /// Reads the rest of a mapping. `section` is empty at the top level.
    fn mapping(&mut self, section: &str) -> Result<(), Problem> {
        loop {
            let (key, line) = match self.next()? {
                (Event::MappingEnd, _) => return Ok(()),
                // etcd ignores the case of keys.
                (Event::Scalar(key, ..), line) => (key.to_ascii_lowercase(), line),
                (_, line) => return Err((line, "a key must be the name of a setting".to_owned())),
            };
            let is_section = section.is_empty() && SECTIONS.contains(&key.as_str());
            let value = match self.next()?.0 {
                Event::MappingStart(..) if is_section => {
                    self.mapping(&key)?;
                    continue;
                }
                Event::Scalar(text, ..) => text.trim_end_matches('\n').to_owned(),
                Event::SequenceStart(..) => self.list(&key)?,
                _ => return Err(wrong_type(line, &key)),
            };
            let is_default = value.is_empty() || (value == "0" && ZERO_IS_DEFAULT.contains(&key.as_str()));
            if !is_default {
                self.entries.push(Entry { line, setting: flag(section, &key), value });
            }
        }
    }

    fn list(&mut self, key: &str) -> Result<String, Problem> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items.join(",")),
                (Event::Scalar(item, ..), _) => items.push(item),
                (_, line) => return Err(wrong_type(line, key)),
            }
        }
    }
}

/// The flag for a key of etcd's file.
fn flag(section: &str, key: &str) -> String {
    let prefix = match (section, key.starts_with("allowed-")) {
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
