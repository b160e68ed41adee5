//! `dkv completions`: prints a completion script for a shell.

use std::process::ExitCode;

use clap::{Args, CommandFactory};
use clap_complete::{Shell, generate};

#[derive(Args, Debug)]
#[command(after_help = "To try it in bash: `source <(dkv completions bash)`")]
pub(super) struct Arguments {
    /// The shell that will load the script
    shell: Shell,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    generate(arguments.shell, &mut super::Arguments::command(), "dkv", &mut script);
    super::print(&script).err().unwrap_or(ExitCode::SUCCESS)
}
