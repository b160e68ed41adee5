//! The one way in which tests reach a program that cargo has not built. Several packages build this file.
//!
//! A test asks for the program with [`has`], and returns if it is missing. It then runs it with [`program`]. That call
//! fails in a test that has not asked, even where the program is installed, so CI notices a test that would not skip.
//! The `tidy` test forbids other ways to start a program.
#![allow(dead_code, reason = "not every package needs every function")]

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

/// Programs that every Linux has, so no test needs to ask. Scripts for `sh` may use the other core utilities too.
const BASIC: [&str; 3] = ["sh", "base64", "mkfifo"];

thread_local! {
    /// The programs that the test on this thread has asked for.
    static ASKED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Reports that a test, or the rest of it, does not run. In CI that is a failure.
///
/// The harness would count the test as passed, so `.cargo/report-skips` corrects its output.
#[track_caller]
pub(crate) fn skip(reason: &str) {
    assert!(env::var("CI").as_deref() != Ok("true"), "CI may skip no test, but this one {reason}");
    assert!(env::var_os("NEXTEST").is_none(), "nextest cannot skip a test, and this one {reason}");
    let test = current_test().expect("only a test's own thread may skip it");
    if let Some(skips) = env::var_os("TEST_SKIPS") {
        fs::write(Path::new(&skips).join(&test), reason).expect("the directory of skips is writable");
    }
    // The test harness would hide the output of `eprintln!`.
    let line = format!("SKIPPED: {test} {reason}\n");
    io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// The name of the test that runs on this thread. A thread that a test starts has none.
fn current_test() -> Option<String> {
    // The harness names a test's own thread after the test, and every test is in a module.
    thread::current().name().filter(|name| name.contains("::")).map(str::to_owned)
}

/// Where `.ci/install` puts its tools. `TEST_TOOLS` names another directory.
fn tools() -> PathBuf {
    if let Some(directory) = env::var_os("TEST_TOOLS") {
        return directory.into();
    }
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = package.ancestors().find(|folder| folder.join(".ci").is_dir());
    root.expect("the package is in the repository").join(".tools")
}

/// The directory of a tool that `.ci/install` has installed. Skips the test if there is none.
pub(crate) fn installed(tool: &str) -> Option<PathBuf> {
    let directory = tools().join(tool);
    if !directory.join("installed").exists() {
        skip(&format!("needs .tools/{tool}: run .ci/install"));
        return None;
    }
    Some(directory)
}

/// The `PATH` for child processes. The etcd of `.ci/install` comes before the system's.
pub(crate) fn search_path() -> OsString {
    let mut path = tools().join("etcd/bin").into_os_string();
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    path
}

fn is_on_path(name: &str) -> bool {
    let is_program = |path: PathBuf| path.metadata().is_ok_and(|file| file.permissions().mode() & 0o111 != 0);
    env::split_paths(&search_path()).any(|directory| is_program(directory.join(name)))
}

/// Whether a program is on the [`search_path`]. Skips the test if it is not.
pub(crate) fn has(name: &str) -> bool {
    ASKED.with_borrow_mut(|asked| asked.insert(name.to_owned()));
    let is_installed = is_on_path(name);
    if !is_installed {
        skip(&format!("needs `{name}`: run .ci/install"));
    }
    is_installed
}

/// Like [`has`], for several programs.
pub(crate) fn has_all(names: &[&str]) -> bool {
    names.iter().copied().all(has)
}

/// A command for a program that the test has asked for, or for the path of one that is built or [`installed`].
#[track_caller]
pub(crate) fn program(name: impl AsRef<OsStr>) -> Command {
    assert_asked(name.as_ref());
    let mut command = Command::new(name);
    hide_contexts(command.env("PATH", search_path()));
    command
}

/// Keeps the developer's contexts from `dkv`, even if a script starts it.
pub(crate) fn hide_contexts(command: &mut Command) {
    let empty = env::temp_dir().join("dkv-tests-config");
    command.env("XDG_CONFIG_HOME", empty).env_remove("DKV_CONTEXT");
}

/// Like [`program`]. Where `setpriv` exists, the kernel kills the process when the thread that started it ends.
#[track_caller]
pub(crate) fn program_that_ends_with_the_test(name: impl AsRef<OsStr>) -> Command {
    if !is_on_path("setpriv") {
        return program(name);
    }
    assert_asked(name.as_ref());
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(name).env("PATH", search_path());
    hide_contexts(&mut command);
    command
}

#[track_caller]
fn assert_asked(name: &OsStr) {
    // Threads that the test starts cannot be checked.
    if current_test().is_none() || Path::new(name).is_absolute() {
        return;
    }
    let name = name.to_string_lossy();
    let is_asked = ASKED.with_borrow(|asked| asked.contains(&*name));
    assert!(
        is_asked || BASIC.contains(&&*name),
        "call programs::has({name:?}) first, and return if it is false"
    );
}

/// A command for `kill`. It uses the shell's, because small systems lack the program.
pub(crate) fn kill() -> Command {
    let mut shell = program("sh");
    shell.args(["-c", "kill \"$@\"", "kill"]);
    shell
}
