//! Reads a login as people save it. `docker --env-file` and `$(cat FILE)` keep quotes, comments and carriage returns.

use crate::server::tls::text::{bare, trim};

/// The ways to read a user's name and password, in the order in which a login tries them.
#[derive(Clone)]
pub(crate) struct Readings {
    pub(super) exact: [String; 2],
    pub(super) others: Vec<[String; 2]>,
}

impl Readings {
    pub(super) fn exact(name: &str, password: &str) -> Readings {
        Readings { exact: [name, password].map(str::to_owned), others: Vec::new() }
    }

    /// For a variable or a file. Quotes and spaces may be part of a password, so only the cluster can tell.
    pub(super) fn saved(name: &str, password: &str) -> Readings {
        let line = format!("{name}:{password}");
        let is_line_quoted = bare(name).starts_with(['"', '\'']);
        let unquoted = match bare(&line).split_once(':') {
            Some(parts) if is_line_quoted => parts.into(),
            _ => [name, password].map(bare),
        };
        let mut others = vec![[name, password].map(trim), unquoted];
        others.dedup();
        others.retain(|other| *other != [name, password] && !other.contains(&""));
        let others = others.into_iter().map(|other| other.map(str::to_owned)).collect();
        Readings { others, ..Readings::exact(name, password) }
    }
}
