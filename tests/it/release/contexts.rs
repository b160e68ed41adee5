//! The contexts that each release saved are still readable, and `dkv context` keeps its output.

use std::fs;
use std::process::Output;

use super::fixtures::releases_with_level;
use super::program::Program;
use super::survey::assert_covers;
use super::{assert_includes, json};

/// Runs `dkv context` on the contexts in the working directory.
fn run_context(dkv: &Program, line: &str) -> Output {
    let mut command = dkv.command(&format!("context {line}"));
    command.env("XDG_CONFIG_HOME", dkv.path("")).output().expect("the binary starts")
}

#[test]
fn the_saved_contexts_are_listed() {
    for release in releases_with_level(4) {
        let dkv = Program::current("contexts-saved");
        fs::create_dir(dkv.path("dkv")).expect("the directory is writable");
        fs::copy(release.fixture("contexts.toml"), dkv.path("dkv/contexts.toml"))
            .expect("the fixture exists");
        let listed = json(&run_context(&dkv, "list --json").stdout);
        assert_includes(&listed, &release.expected()["contexts"], release.0);
    }
}

#[test]
fn the_commands_for_contexts_keep_their_output() {
    assert_covers("contexts", |dkv, facts| {
        dkv.succeed("cert a=127.0.0.1");
        let files = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
        let set = format!("set test --endpoints 127.0.1.12:2379 {files} --user app --command-timeout 7s");
        for (subject, line) in [
            ("context set", set.as_str()),
            ("context use", "use test"),
            ("context use (no such context)", "use absent"),
            ("context list", "list --json"),
            ("context remove", "remove test"),
        ] {
            facts.add_output(subject, line, &run_context(dkv, line));
        }
    });
}
