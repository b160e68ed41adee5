//! `dkv completions`: prints a completion script for a shell, or writes the manual pages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::{Shell, generate};

#[derive(Args, Debug)]
#[command(after_help = "To try it in bash: `source <(dkv completions bash)`")]
pub(super) struct Arguments {
    /// The shell that will load the script
    #[arg(required = true)]
    shell: Option<Shell>,
    /// Instead of a script, write a manual page for each command into this directory
    #[arg(long, value_name = "DIR", conflicts_with = "shell")]
    man_pages: Option<PathBuf>,
}

/// `program` is the parser of the whole command line.
pub(super) fn run(arguments: &Arguments, program: Command) -> ExitCode {
    match &arguments.man_pages {
        Some(directory) => write_pages(directory, program),
        None => print_script(arguments.shell.expect("clap requires a shell or a directory"), program),
    }
}

fn print_script(shell: Shell, mut program: Command) -> ExitCode {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    generate(shell, &mut program, "dkv", &mut script);
    crate::cli::output::print(&script).err().unwrap_or(ExitCode::SUCCESS)
}

fn write_pages(directory: &Path, program: Command) -> ExitCode {
    let command = separate_list_items(program);
    match fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format!("cannot write the manual pages into {}: {error}", directory.display());
            crate::cli::output::fail(crate::cli::output::FAILED, &message)
        }
    }
}

/// `man` joins the lines of a paragraph, so each item of a list in a command's notes needs a paragraph of its own.
fn separate_list_items(command: Command) -> Command {
    let command = command.mut_subcommands(separate_list_items);
    let Some(notes) = command.get_after_long_help().or(command.get_after_help()) else { return command };
    let notes = notes.to_string();
    let paragraphs = notes.split("\n\n").map(|text| {
        if text.starts_with("- ") {
            text.replace("\n  ", " ").replace("\n- ", "\n\n- ")
        } else {
            text.to_owned()
        }
    });
    command.after_long_help(Vec::from_iter(paragraphs).join("\n\n"))
}
