//! Reads `--config-file`, which is TOML or etcd's YAML. The content decides which, whatever the file is called.

use std::path::Path;

use toml::de::DeTable;

use super::{Found, SettingsError, Source, lookalikes, yaml};
use crate::cli::text_file::{flag_value, line_at, load};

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

/// Whether the first setting has the form `key = value`, or is a table.
fn is_toml(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_none_or(|line| line.starts_with('[') || line.matches(['=', ':', '#']).next() == Some("="))
}

fn toml(text: &str) -> Result<Vec<Entry>, Problem> {
    let line = |at| line_at(text, at);
    let table = DeTable::parse(text)
        .map_err(|error| (line(error.span().map_or(0, |span| span.start)), error.message().to_owned()))?;
    let entries = table.get_ref().iter().map(|(key, value)| {
        let line = line(key.span().start);
        let setting = key.get_ref().to_string();
        let value = flag_value(value.get_ref()).ok_or_else(|| (line, format!("{setting}: {WRONG_TYPE}")))?;
        Ok(Entry { line, setting, path: None, value })
    });
    entries.collect()
}
