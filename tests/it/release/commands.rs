//! The commands, arguments and flags of each release still exist, with their short forms, defaults and values.

use super::program::Program;
use super::survey::{Facts, assert_covers};

#[test]
fn commands_and_flags_remain() {
    assert_covers("commands", |dkv, facts| add_command(dkv, facts, ""));
}

/// Adds what `-h` says about a command and all its subcommands.
fn add_command(dkv: &Program, facts: &mut Facts, command: &str) {
    let help = String::from_utf8(dkv.succeed(&format!("{command} -h"))).expect("the help is text");
    let subject = format!("dkv{command}");
    // A new required flag or argument would break every existing invocation, so this fact lists them all.
    let usage = help.lines().find(|line| line.starts_with("Usage: ")).expect("the help has a usage line");
    let flags: Vec<_> = usage.split(' ').filter(|word| word.starts_with("--")).collect();
    let values = usage.split(' ').filter(|word| word.starts_with('<')).count();
    let required = values - values.min(flags.len());
    // An argument may become optional, which breaks no invocation.
    for count in required..=required.max(entries(&help, "Arguments:").len()) {
        facts.add(&subject, &format!("requires [{}] and {count} arguments", flags.join(" ")));
    }

    for (position, entry) in entries(&help, "Arguments:").iter().enumerate() {
        let is_repeated = entry.split(' ').next().is_some_and(|name| name.ends_with("..."));
        facts.add(
            &subject,
            &format!("argument {}{}", position + 1, if is_repeated { " repeats" } else { "" }),
        );
    }
    // Flags may have headings of their own besides `Options:`.
    let headings = help.lines().filter(|line| line.ends_with(':') && !line.starts_with(' '));
    for entry in headings.flat_map(|heading| entries(&help, heading)).filter(|entry| entry.starts_with('-')) {
        add_flag(facts, &subject, &entry);
    }
    let groups = help.lines().filter(|line| line.starts_with("Commands") && line.ends_with(':'));
    for entry in groups.flat_map(|heading| entries(&help, heading)) {
        let name = entry.split(' ').next().expect("an entry starts with its name");
        if name != "help" {
            add_command(dkv, facts, &format!("{command} {name}"));
        }
    }
}

/// The entries below a heading, each joined into one line.
fn entries(help: &str, heading: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    let section = help.lines().skip_while(|line| *line != heading).skip(1);
    for line in section.take_while(|line| line.is_empty() || line.starts_with(' ')) {
        match entries.last_mut() {
            Some(entry) if line.is_empty() || line.starts_with("        ") => {
                entry.push_str(&format!("  {}", line.trim()));
            }
            _ => entries.push(line.trim().to_owned()),
        }
    }
    entries
}

/// Adds the facts of an entry such as `-n, --nodes <N>  Members [default: 3]`.
fn add_flag(facts: &mut Facts, subject: &str, entry: &str) {
    let (syntax, description) = entry.split_once("  ").unwrap_or((entry, ""));
    let (short, long) = syntax.split_once(", ").unwrap_or(("", syntax));
    let (name, value) = long.split_at(long.find([' ', '[']).unwrap_or(long.len()));
    let mut add = |fact: &str| facts.add(subject, &format!("{name} {fact}"));
    add(match value.chars().next() {
        None => "is a switch",
        Some('[') => "takes an optional value",
        Some(_) => "takes a value",
    });
    if !short.is_empty() {
        add(&format!("is also {short}"));
    }
    let note = |label| description.rsplit_once(label)?.1.split(']').next();
    // A default that is described in words is help text, which may change.
    if let Some(default) = note("[default: ").filter(|text| !text.contains(' ') && *text != "everything") {
        add(&format!("defaults to {default}"));
    }
    for choice in note("[possible values: ").into_iter().flat_map(|list| list.split(", ")) {
        add(&format!("accepts {choice}"));
    }
}
