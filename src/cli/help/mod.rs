//! The top-level help, which groups the commands by who uses them.
//!
//! The Markdown files beside this one are the notes that `--help` prints after a command's flags. The manual shows
//! them too, so they use only paragraphs and lists.

#[cfg(test)]
mod reference;

use std::fmt::Write;

use clap::Command;

const GROUPS: [(&str, &str); 6] = [
    ("Commands to run a cluster", "up serve cert completions version"),
    ("Commands for keys", "put get ls del txn watch history undo lease lock"),
    (
        "Commands to operate a cluster",
        "context status endpoint top du quota limit doctor member move-leader config alarm compact defrag shard geo",
    ),
    ("Commands for users and roles", "user role auth"),
    ("Commands to back up, restore and migrate", "snapshot takeover import recover wal"),
    ("Commands to test dkv", "bench torture sim scenario demo replay workload"),
];

/// Makes the help of `command` list its subcommands in groups.
pub(super) fn with_groups(command: Command) -> Command {
    let mut listing = String::new();
    let style = *command.get_styles().get_header();
    for (heading, names) in GROUPS {
        _ = writeln!(listing, "{style}{heading}:{style:#}");
        for name in names.split(' ') {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            _ = writeln!(listing, "  {name:<12} {}", about.expect("the command exists and has a summary"));
        }
        listing.push('\n');
    }
    let footer =
        "`dkv help COMMAND` describes a command. Connection flags such as --endpoints may also precede it.";
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{listing}{style}Options:{style:#}\n{{options}}\n\n{footer}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        let command = crate::cli::commands::parser();
        let mut actual = Vec::from_iter(command.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        actual.sort_unstable();
        assert_eq!(listed, actual);
    }
}
