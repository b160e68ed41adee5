//! Rewrites a command line of `etcdutl`, which Go's cobra parses, into one that clap parses.

use std::ffi::{OsStr, OsString};

/// The flags that take a value only after `=`.
const SWITCHES: [&str; 3] = ["--help", "--skip-hash-check", "--mark-compacted"];

/// Moves the commands and their operands before the flags, because cobra takes a command's flags at any place.
pub(super) fn for_clap(line: &[OsString]) -> Vec<OsString> {
    let mut words = Vec::new();
    let mut flags = Vec::new();
    let mut line = line.iter().cloned();
    while let Some(mut word) = line.next() {
        let text = word.to_string_lossy().into_owned();
        if text == "--" {
            flags.push(word);
            break;
        } else if !text.starts_with('-') {
            words.push(word);
        } else if takes_next_word(&text) {
            // After `=`, the value may start with a dash.
            word.extend(line.next().iter().flat_map(|value| [OsStr::new("="), value]));
            flags.push(word);
        } else {
            flags.push(with_plain_boolean(&text).unwrap_or(word));
        }
    }
    words.into_iter().chain(flags).chain(line).collect()
}

fn takes_next_word(flag: &str) -> bool {
    let is_bare = flag.starts_with("--") && !flag.contains('=');
    flag == "-w" || (is_bare && !SWITCHES.contains(&flag))
}

/// Replaces Go's other spellings of `true` and `false` in a switch.
fn with_plain_boolean(flag: &str) -> Option<OsString> {
    let (name, value) = flag.split_once('=').filter(|(name, _)| SWITCHES.contains(name))?;
    match value {
        "1" | "t" | "T" | "True" | "TRUE" => Some(format!("{name}=true").into()),
        "0" | "f" | "F" | "False" | "FALSE" => Some(format!("{name}=false").into()),
        _ => None,
    }
}
