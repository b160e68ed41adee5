//! Reads `--config-file`, which is TOML or etcd's YAML. The content decides which, whatever the file is called.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::{Found, SettingsError, Source, lookalikes, yaml};

pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

pub(super) const WRONG_TYPE: &str = "the value must be a string, an integer, a boolean or an array of these";

/// One key of a file.
pub(super) struct Entry {
    pub(super) line: usize,
    pub(super) setting: String,
    /// `OUTER.KEY`, if the value is nested in a place that no flag stands for.
    pub(super) path: Option<String>,
    pub(super) value: String,
}

/// A line number, and what is wrong there.
pub(super) type Problem = (usize, String);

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
    let (source, entries) =
        if is_toml { (Source::Toml, toml(&text)) } else { (Source::Yaml, yaml::read(&text)) };
    let found = entries.map_err(invalid)?.into_iter().map(|Entry { line, setting, path, value }| {
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(invalid((
                line,
                format!("{setting}: the value is not UTF-8: save the file as UTF-8"),
            )));
        }
        let place = format!("{}: {setting}", place(line));
        let setting = path.unwrap_or(setting);
        Ok(Found { place, setting, value: Some(value.into()), source })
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
        let value = plain(value.get_ref()).ok_or_else(|| (line, format!("{setting}: {WRONG_TYPE}")))?;
        Ok(Entry { line, setting, path: None, value })
    });
    entries.collect()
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
