//! Generates `docs/reference/commands.md` from the parser. The test fails if that page is stale, and rewrites it if
//! `UPDATE_GOLDENS` is set.

use std::fmt::Write;
use std::{env, fs};

use clap::{Arg, Command};

use super::GROUPS;
use crate::cli::connection;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/commands.md");

const HEAD: &str = "<!-- Generated from the help of dkv by `UPDATE_GOLDENS=1 cargo test -p dkv --lib reference`. -->

# Commands and flags

This page has the text of `dkv COMMAND --help` for every command. [The command line](cli.md) describes what all commands
share, and [Configuration](configuration.md) how `dkv serve` reads its settings.
";

/// Help text as Markdown that shows the same characters, also within a table.
fn escape(text: &(impl ToString + ?Sized)) -> String {
    let mut is_code = false;
    let mut escaped = String::new();
    for character in text.to_string().replace("\n\n", ". ").replace(".. ", ". ").chars() {
        is_code ^= character == '`';
        if character == '|' || (!is_code && "<*".contains(character)) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn summary(command: &Command) -> String {
    escape(command.get_about().expect("every command has a summary"))
}

fn is_connection_flag(argument: &Arg) -> bool {
    argument.get_long().is_some_and(|name| connection::FLAGS.contains(&name))
}

fn row(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    let mut meaning = escape(help.unwrap_or_else(|| panic!("{argument} has no help")));
    let mut default = String::new();
    // A default that is not a value is described within the help.
    if let Some((before, rest)) = meaning.split_once(" [default: ") {
        let (described, after) = rest.split_once(']').expect("the bracket is closed");
        default = described.to_owned();
        meaning = format!("{before}{after}");
    }
    if argument.get_action().takes_values() {
        let values =
            Vec::from_iter(argument.get_default_values().iter().map(|value| value.to_string_lossy()));
        if !values.is_empty() {
            default = format!("`{}`", values.join(","));
        }
        let mut choices = argument.get_possible_values();
        choices.retain(|choice| !choice.is_hide_set() && !["true", "false"].contains(&choice.get_name()));
        for (position, choice) in choices.iter().enumerate() {
            _ = match (choice.get_help(), position) {
                (Some(help), _) => write!(meaning, "<br>`{}`: {}", choice.get_name(), escape(help)),
                (None, 0) => write!(meaning, "<br>Values: `{}`", choice.get_name()),
                (None, _) => write!(meaning, ", `{}`", choice.get_name()),
            };
        }
    }
    if argument.is_required_set() {
        default = "required".to_owned();
    }
    format!("| {} | {default} | {meaning} |\n", escape(&format!("`{argument}`")))
}

fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = arguments.map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| Argument | Default | Meaning |\n|---|---|---|\n{rows}") }
}

/// The section of a command, followed by those of its subcommands.
fn section(path: &str, command: &Command) -> String {
    let mut text = format!("\n### {path}\n\n{}.\n", summary(command));
    let is_shown = |argument: &&Arg| !argument.is_hide_set() && argument.get_id() != "help";
    let mut arguments = Vec::from_iter(command.get_arguments().filter(is_shown));
    arguments.sort_by_key(|argument| (!argument.is_positional(), argument.get_display_order()));
    let connects =
        arguments.iter().filter(|argument| is_connection_flag(argument)).count() == connection::FLAGS.len();
    if connects {
        text += "It takes the [connection flags](#connection-flags).\n";
    }
    text += &table(arguments.into_iter().filter(|argument| !connects || !is_connection_flag(argument)));
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        _ = writeln!(text, "\n{}", notes.to_string().trim_end());
    }
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help")
    {
        text += &section(&format!("{path} {}", inner.get_name()), inner);
    }
    text
}

fn page() -> String {
    let mut root = crate::cli::commands::parser();
    root.build();
    let find = |name: &str| root.find_subcommand(name).expect("the command exists");
    let mut index = String::new();
    let mut sections = String::new();
    for (heading, names) in GROUPS {
        let links = Vec::from_iter(names.split(' ').map(|name| format!("[`{name}`](#dkv-{name})")));
        _ = writeln!(index, "- {heading}: {}", links.join(", "));
        _ = writeln!(sections, "\n## {heading}");
        sections.extend(names.split(' ').map(|name| section(&format!("dkv {name}"), find(name))));
    }
    let connection = table(find("get").get_arguments().filter(|argument| is_connection_flag(argument)));
    format!("{HEAD}\n{index}\n## Connection flags\n{connection}{sections}")
}

#[test]
fn the_page_of_commands_is_current() {
    let page = page();
    if env::var_os("UPDATE_GOLDENS").is_some() {
        fs::write(PAGE, &page).expect("the page is writable");
    }
    let stored = fs::read_to_string(PAGE).expect("the page exists");
    assert!(stored == page, "{PAGE} is stale: its first line has the command that rewrites it");
}

#[test]
fn help_text_stays_text() {
    assert_eq!(escape("a|b <c> * `<d>|*`"), r"a\|b \<c> \* `<d>\|*`");
}
