//! Reads a new password from the terminal or from standard input.

use std::io::{self, BufRead, IsTerminal, Read};

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

/// A longer line is not a password.
const LINE_BYTES_MAX: u64 = 4096;

#[derive(clap::Args, Debug)]
pub(super) struct Prompt {
    /// Ask twice on the terminal; with false, or without a terminal, read one line from standard input
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    interactive: bool,
}

impl Prompt {
    pub(super) fn read(&self, user: &str) -> io::Result<String> {
        if !self.interactive || !io::stdin().is_terminal() {
            return line();
        }
        let shown = tcgetattr(io::stdin())?;
        let mut hidden = shown.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        hidden.local_flags.insert(LocalFlags::ECHONL);
        let set = |state: &Termios| tcsetattr(io::stdin(), SetArg::TCSANOW, state);
        let restored = shown.clone();
        ctrlc::set_handler(move || {
            _ = set(&restored);
            std::process::exit(130);
        })
        .map_err(io::Error::other)?;
        set(&hidden)?;
        let ask = |question: &str| {
            eprint!("{question}: ");
            line()
        };
        let answers =
            ask(&format!("New password of {user:?}")).and_then(|first| Ok((first, ask("Type it again")?)));
        set(&shown)?;
        let (first, second) = answers?;
        if first == second { Ok(first) } else { Err(io::Error::other("the passwords differ")) }
    }
}

fn line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX + 1).read_line(&mut line)?;
    let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.is_empty() || line.len() as u64 > LINE_BYTES_MAX {
        return Err(io::Error::other(format!("the password must be a line of 1 to {LINE_BYTES_MAX} bytes")));
    }
    Ok(password.to_owned())
}
