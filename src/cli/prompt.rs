//! Asks for a password on the terminal, without showing it.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use nix::sys::termios::SpecialCharacterIndices::{VEOL, VINTR};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use crate::cli::output::escape;

/// A terminal takes no longer line.
pub(super) const LINE_BYTES_MAX: usize = 4096;

pub(super) struct Terminal(File);

impl Terminal {
    /// The terminal, if a person runs the command. Standard input may carry a value meanwhile.
    pub(super) fn open() -> Option<Terminal> {
        if io::stdin().is_terminal() {
            io::stdin().as_fd().try_clone_to_owned().ok().map(File::from).map(Terminal)
        } else if io::stderr().is_terminal() {
            File::open("/dev/tty").ok().map(Terminal)
        } else {
            None
        }
    }

    /// Reads one line. Ctrl-C ends the process.
    pub(super) fn ask(&self, question: &str) -> io::Result<String> {
        let shown = tcgetattr(&self.0)?;
        let interrupt = shown.control_chars[VINTR as usize];
        let mut hidden = shown.clone();
        // Ctrl-C ends the line instead of raising a signal. A handler that restores the echo would outlast the prompt,
        // and commands such as `lock` need their own.
        hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
        hidden.local_flags.insert(LocalFlags::ICANON);
        hidden.control_chars[VEOL as usize] = interrupt;

        let mut buffer = [0; LINE_BYTES_MAX];
        tcsetattr(&self.0, SetArg::TCSANOW, &hidden)?;
        let asked = self.show(&format!("{}: ", escape::line(question)));
        let length = asked.and_then(|()| (&self.0).read(&mut buffer));
        tcsetattr(&self.0, SetArg::TCSANOW, &shown)?;
        self.show("\n")?;

        let line = &buffer[..length?];
        if line.ends_with(&[interrupt]) {
            std::process::exit(130);
        }
        match str::from_utf8(line).map_err(io::Error::other)?.trim_end_matches(['\r', '\n']) {
            "" => Err(io::Error::other("no password was typed")),
            password => Ok(password.to_owned()),
        }
    }

    /// Standard error may be redirected, and the terminal may be open only for reading.
    fn show(&self, text: &str) -> io::Result<()> {
        (&self.0).write_all(text.as_bytes()).or_else(|_| io::stderr().write_all(text.as_bytes()))
    }
}
