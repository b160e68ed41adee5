//! Adds the line of the file, or the variable, to an error that arises after the settings have been merged.
//!
//! Such an error names a flag or repeats a value. Matching on that spares each check from knowing about sources.

use std::fmt::Display;

use super::{Found, items};

/// The settings in effect that come from the file or from variables.
#[derive(Default)]
pub(in crate::cli) struct Origins(pub(super) Vec<Found>);

impl Origins {
    /// The message of `error`, followed by the places of the settings that it mentions.
    pub(in crate::cli) fn locate(&self, error: &dyn Display) -> String {
        let message = error.to_string();
        let places = self.0.iter().filter(|found| mentions(&message, found));
        let places = Vec::from_iter(places.map(|found| found.place.as_str())).join("; ");
        if places.is_empty() { message } else { format!("{message} (see {places})") }
    }
}

fn mentions(message: &str, found: &Found) -> bool {
    // What follows is an example.
    let message = message.split(" such as ").next().unwrap_or(message);
    let has_word = |word: &str| {
        message.split(' ').any(|it| without_scheme(it.trim_matches([':', ',', '\'', '(', ')'])) == word)
    };
    let value = found.text();
    let parts = items(&value).flat_map(|item| item.splitn(2, '=').chain([item]));
    has_word(&format!("--{}", found.setting))
        || parts.chain([value.as_str()]).any(|part| {
            // A short name may also be a word of the sentence. A path or an address is not.
            (part.contains(['/', '.', ':']) && has_word(without_scheme(part)))
                || message.contains(&format!("{part:?}"))
                || message.strip_prefix(part).is_some_and(|rest| rest.starts_with([':', ' ']))
        })
}

fn without_scheme(text: &str) -> &str {
    text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/')
}
