//! Runs `docs/start/tutorial.md`, and compares what each terminal prints with the page.
//!
//! A block that follows `<!-- terminal N -->` has commands after `$ `, `^C` for an interrupt, and the expected output. In
//! that output, `…` stands for any text. The test changes only the ports, and the values that differ in each run.
//! `models/tests/it/explorer.rs` runs the last section.

use std::collections::BTreeMap;

use crate::kit::documents::read;
use crate::kit::{Process, Scratch, cluster_ports, eventually, free_port, isolated, path_with_dkv};

/// The values that differ in each run: the page's example, the start of the line that has it, and its position there.
const EXAMPLES: [(&str, &str, usize); 2] = [("4101", "n1 serves ", 9), ("41e24da835aad88b", "lease ", 1)];

/// The commands that run until they are interrupted.
const LONG_COMMANDS: [&str; 3] = ["dkv up", "dkv watch", "dkv serve"];

#[derive(Default)]
struct Terminal {
    exports: String,
    /// The latest command.
    process: Option<Process>,
    /// All that the page shows of its output so far.
    expected: String,
    /// Whether that command runs until it is interrupted.
    is_long: bool,
}

struct Session {
    terminals: BTreeMap<String, Terminal>,
    /// Texts of the page, and what they are in this run.
    replacements: Vec<(String, String)>,
    scratch: Scratch,
}

/// Whether a text is the expected one, where `…` stands for any text. A line with only `…` may also be absent.
fn matches(expected: &str, text: &str) -> bool {
    match expected.split_once('…') {
        None => expected == text,
        Some((start, rest)) => text.strip_prefix(start).is_some_and(|text| {
            let rest = rest.strip_prefix('\n').unwrap_or(rest);
            (0..=text.len()).filter_map(|at| text.get(at..)).any(|text| matches(rest, text))
        }),
    }
}

fn localize(text: &str, replacements: &[(String, String)]) -> String {
    // One pass, so that no replacement rewrites the result of another.
    let mut localized = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let found = replacements.iter().find(|(example, _)| rest.starts_with(example));
        let (length, text) =
            found.map_or((next.len_utf8(), None), |(example, real)| (example.len(), Some(real)));
        localized += text.map_or(&rest[..length], String::as_str);
        rest = &rest[length..];
    }
    localized
}

impl Session {
    /// Waits until a terminal's command has printed what the page shows. A short command must also succeed.
    fn check(&mut self, number: &str) {
        let Terminal { process: Some(process), expected, is_long, .. } =
            self.terminals.entry(number.to_owned()).or_default()
        else {
            return;
        };
        if !*is_long {
            assert!(process.wait().success(), "terminal {number} failed before {expected:?}");
        }
        eventually(&format!("the output of terminal {number}"), || {
            let lines = process.lines();
            for (example, start, position) in EXAMPLES {
                let real = lines
                    .iter()
                    .find(|line| line.starts_with(start))
                    .and_then(|line| line.split(' ').nth(position));
                self.replacements.extend(real.map(|real| (example.to_owned(), real.to_owned())));
            }
            let output: String = lines.iter().map(|line| format!("{line}\n")).collect();
            // A long command may have gone on already.
            let expected = localize(expected, &self.replacements) + if *is_long { "…" } else { "" };
            let is_equal = matches(&expected, &output);
            assert!(is_equal || *is_long, "terminal {number} printed {output:?} instead of {expected:?}");
            is_equal.then_some(()).ok_or(format!("{output:?} instead of {expected:?}"))
        });
    }

    fn take(&mut self, number: &str, line: &str) {
        if line.starts_with("$ ") {
            self.check(number);
        }
        let terminal = self.terminals.entry(number.to_owned()).or_default();
        match line.strip_prefix("$ ").map(|line| localize(line, &self.replacements)) {
            Some(export) if export.starts_with("export ") => terminal.exports += &format!("{export}\n"),
            Some(line) => {
                let is_running = terminal.process.as_mut().is_some_and(|process| process.status().is_none());
                assert!(!is_running, "terminal {number} is busy before {line}");
                terminal.is_long = LONG_COMMANDS.iter().any(|long| line.starts_with(long));
                // A long command replaces the shell, so that an interrupt reaches it. A short one may be built into the
                // shell, as `kill` is, and `exec` would look for a program instead.
                let prefix = if terminal.is_long { "exec " } else { "" };
                let script = format!("{}{prefix}{line}", terminal.exports);
                let mut shell = isolated("sh", self.scratch.path());
                shell.args(["-c", &script]).env("PATH", path_with_dkv());
                // On a busy machine, the default would cause elections that the page does not have.
                shell.env("DKV_ELECTION_TIMEOUT", "2500");
                terminal.process = Some(Process::start(&line, &mut shell));
                terminal.expected = String::new();
            }
            None if line == "^C" => {
                let mut process = terminal.process.take().expect("a command runs");
                process.interrupt();
                process.wait();
            }
            None => terminal.expected += &format!("{line}\n"),
        }
    }
}

#[test]
#[ignore = "gate"]
fn the_terminals_print_what_the_tutorial_shows() {
    let port = cluster_ports();
    let peer_port = free_port();
    let mut replacements = Vec::from_iter(
        [0, 10, 20].map(|offset| (format!(":{}", 2379 + offset), format!(":{}", port + offset))),
    );
    replacements.push(("dkv up ".to_owned(), format!("dkv up --ports {port} ")));
    let addresses =
        format!("--listen-client-urls 127.0.0.1:{port} --initial-advertise-peer-urls 127.0.0.1:{peer_port}");
    replacements.push(("dkv serve ".to_owned(), format!("dkv serve {addresses} ")));
    let mut session = Session { terminals: BTreeMap::new(), replacements, scratch: Scratch::new("tutorial") };

    let page = read("docs/start/tutorial.md");
    let blocks = Vec::from_iter(page.split("<!-- terminal ").skip(1));
    assert!(
        blocks.len() > 5 && blocks.len() == page.matches("```console").count(),
        "every block names its terminal"
    );
    for block in blocks {
        let (number, rest) = block.split_once(" -->\n```console\n").expect("a block follows the comment");
        for line in rest.lines().take_while(|line| *line != "```") {
            session.take(number, line);
        }
        session.check(number);
    }
}

#[test]
fn an_ellipsis_matches_any_text() {
    assert!(matches("a\n…\nb …\n", "a\nb c\n") && matches("a\n…\nb\n", "a\nx\ny\nb\n"));
    assert!(!matches("a\n…\nb\n", "a\nb\nc\n") && !matches("a…", "b"));
}
