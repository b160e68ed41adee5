//! Reads a new password from the terminal or from standard input.

use std::io::{self, BufRead, IsTerminal, Read};

use crate::cli::output::warn;
use crate::cli::prompt::{LINE_BYTES_MAX, Terminal};
use crate::server::tls::text::bare;

#[derive(clap::Args, Debug)]
pub(super) struct Prompt {
    /// Ask twice on the terminal; with false, or without a terminal, read one line from standard input
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    interactive: bool,
}

impl Prompt {
    pub(super) fn read(&self, user: &str) -> io::Result<String> {
        let Some(terminal) = Terminal::open().filter(|_| self.interactive && io::stdin().is_terminal())
        else {
            return line();
        };
        let first = terminal.ask(&format!("New password of {user:?}"))?;
        let second = terminal.ask("Type it again")?;
        if first == second { Ok(first) } else { Err(io::Error::other("the passwords differ")) }
    }
}

fn line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX as u64 + 1).read_line(&mut line)?;
    let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.is_empty() || line.len() > LINE_BYTES_MAX {
        return Err(io::Error::other(format!("the password must be a line of 1 to {LINE_BYTES_MAX} bytes")));
    }
    if bare(password) != password {
        warn(&"the line has quotes, outer spaces or a comment, which become part of the password");
    }
    Ok(password.to_owned())
}
