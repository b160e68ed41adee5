//! The top-level help, which groups the commands by who uses them.
//!
//! The Markdown files beside this one are the notes that `--help` prints after a command's flags. The manual shows
//! them too, so they use only paragraphs and lists.

#[cfg(test)]
mod reference;

use std::fmt::Write;

use clap::Command;

/// Each heading with its commands. The last group has the test tools.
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

/// Makes the help of `command` list its subcommands in groups. The test tools follow all that an operator needs.
pub(super) fn with_groups(command: Command) -> Command {
    let style = *command.get_styles().get_header();
    let [for_operators @ .., test_tools] = GROUPS.map(|(heading, names)| {
        let mut listing = format!("{style}{heading}:{style:#}\n");
        for name in names.split(' ') {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            _ = writeln!(listing, "  {name:<12} {}", about.expect("the command exists and has a summary"));
        }
        listing
    });
    let commands = for_operators.join("\n");
    let options = format!("{style}Options:{style:#}\n{{options}}");
    let note =
        "`dkv help COMMAND` describes a command. Connection flags such as --endpoints may also precede it.";
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{commands}\n{options}\n\n{note}\n\n{test_tools}"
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

    #[test]
    fn the_help_ends_with_the_test_tools_and_nothing_else() {
        let help = crate::cli::commands::parser().render_help().to_string();
        let (_, last) = help.split_once("\n\nCommands to test dkv:\n").expect("the group has a heading");
        let mut listed = Vec::from_iter(last.lines().filter_map(|line| line.split_whitespace().next()));
        let lab =
            <crate::lab::commands::Command as clap::Subcommand>::augment_subcommands(Command::new("lab"));
        let mut tools = Vec::from_iter(lab.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        tools.sort_unstable();
        assert_eq!(listed, tools);
    }
}
