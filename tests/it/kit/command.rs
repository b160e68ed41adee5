//! Runs `dkv` and other commands, and returns their status and output.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, thread};

use serde_json::Value;

use super::member::SERVING;
use super::programs::{hide_contexts, program, program_that_ends_with_the_test, search_path};
use super::{Guard, Member, Scratch, eventually, free_address};

/// The path of the binary under test. `TEST_SERVER` names another build of it, whose file must be called `dkv`.
pub(crate) fn dkv_path() -> &'static str {
    static OTHER: LazyLock<Option<String>> = LazyLock::new(|| env::var("TEST_SERVER").ok());
    OTHER.as_deref().unwrap_or(env!("CARGO_BIN_EXE_dkv"))
}

/// The command `dkv` with these arguments. It inherits the test's directory and environment, but no context.
pub(crate) fn dkv(arguments: &[&str]) -> Command {
    let mut command = Command::new(dkv_path());
    hide_contexts(command.args(arguments));
    command
}

/// Like [`dkv`], with arguments that white space separates.
pub(crate) fn dkv_line(line: &str) -> Command {
    dkv(&Vec::from_iter(line.split_whitespace()))
}

/// A command that runs in `directory` and inherits only `PATH`, so no proxy or cluster setting reaches it.
///
/// The process ends with the thread that started it, even if the test itself is killed.
#[track_caller]
pub(crate) fn isolated(program: impl AsRef<OsStr>, directory: &Path) -> Command {
    let mut command = program_that_ends_with_the_test(program);
    command.current_dir(directory).stdin(Stdio::null());
    command.env_clear().env("PATH", search_path());
    command
}

/// A value of `PATH` in which `dkv` is the binary under test.
pub(crate) fn path_with_dkv() -> String {
    let programs = Path::new(dkv_path()).parent().expect("the binary is in a directory");
    format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default())
}

/// Runs a command to its end, whatever its status.
#[track_caller]
pub(crate) fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Like [`output`], with this standard input.
pub(crate) fn output_with_input(command: &mut Command, input: impl AsRef<[u8]>) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let written = child.stdin.take().expect("the input is piped").write_all(input.as_ref());
    let output = child.wait_with_output();
    written.and(output).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// The standard output of a command, followed by its standard error.
pub(crate) fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns the standard output of a command, or all that it [`printed`] if it fails.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    let output = output(command);
    if !output.status.success() {
        return Err(printed(&output));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the standard output of a command that must succeed. The output must be UTF-8.
#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = output(command);
    assert!(output.status.success(), "{command:?}: {}\n{}", output.status, printed(&output));
    String::from_utf8(output.stdout).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs `dkv` in `directory`. Returns its exit code and all that it [`printed`].
pub(crate) fn run_in(directory: &Path, line: &str) -> (Option<i32>, String) {
    let output = output(dkv_line(line).current_dir(directory));
    (output.status.code(), printed(&output))
}

/// Like [`run_in`], for a command that must succeed.
#[track_caller]
pub(crate) fn succeed_in(directory: &Path, line: &str) -> String {
    let (code, text) = run_in(directory, line);
    assert_eq!(code, Some(0), "{line}: {text}");
    text
}

/// Runs a command that must succeed, and returns the peak of its resident memory.
pub(crate) fn peak_bytes(command: &mut Command) -> u64 {
    let mut process = Guard::spawn(command.stdout(Stdio::null()));
    let mut peak = 0;
    loop {
        peak = peak_bytes_of(process.id()).unwrap_or(peak);
        if let Some(status) = process.status() {
            assert!(status.success() && peak > 0, "{command:?}: {status}");
            return peak;
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// The peak of a process's resident memory so far, unless the process has ended.
pub(super) fn peak_bytes_of(process: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next())?;
    Some(kib.parse::<u64>().expect("the peak is a number") << 10)
}

/// Parses output that must be JSON.
#[track_caller]
pub(crate) fn parse(json: &(impl AsRef<[u8]> + ?Sized)) -> Value {
    let json = json.as_ref();
    serde_json::from_slice(json).unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(json)))
}

/// Writes the certificates `ca`, `a` and `client` to `directory/certs`.
pub(crate) fn make_certificates(directory: &Path) {
    succeed(dkv(&["cert", "a=127.0.0.1"]).current_dir(directory));
}

/// The binary under test, with a scratch directory in which its commands and members run.
pub(crate) struct Dkv {
    pub(super) scratch: Scratch,
}

impl Dkv {
    /// `name` must be unique among the tests.
    pub(crate) fn new(name: &str) -> Dkv {
        Dkv { scratch: Scratch::new(&format!("workdir-{name}")) }
    }

    /// A path in the working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scratch.join(name)
    }

    /// A command line, split as by a shell that knows only spaces and single quotes.
    pub(crate) fn command(&self, line: &str) -> Command {
        self.command_of(dkv_path(), line)
    }

    fn command_of(&self, binary: &str, line: &str) -> Command {
        let mut command = program(binary);
        for (position, part) in line.split('\'').enumerate() {
            if position % 2 == 0 {
                command.args(part.split_whitespace());
            } else {
                command.arg(part);
            }
        }
        command.current_dir(self.scratch.path()).stdin(Stdio::null());
        command
    }

    /// Runs a command to its end, whatever its status.
    pub(crate) fn run(&self, line: &str) -> Output {
        output(&mut self.command(line))
    }

    /// Returns the standard output of a command that must succeed.
    #[track_caller]
    pub(crate) fn succeed(&self, line: &str) -> Vec<u8> {
        let output = self.run(line);
        assert!(output.status.success(), "dkv {line}: {}\n{}", output.status, printed(&output));
        output.stdout
    }

    /// Runs a client command once at this member. Returns its standard output, or all that it printed if it fails.
    pub(crate) fn try_request(&self, member: &Member, line: &str) -> Result<String, String> {
        run(&mut self.command(&format!("{line} --endpoints {}", member.address)))
    }

    /// Like [`Dkv::try_request`], for a command that must succeed. The first request waits for a ready member.
    #[track_caller]
    pub(crate) fn request(&self, member: &Member, line: &str) -> String {
        member.await_start();
        match self.try_request(member, line) {
            Ok(output) => output,
            Err(error) => panic!("dkv {line:.200} at {}: {error}", member.address),
        }
    }

    /// Starts the member `name` on the directory of that name, and waits until it serves clients.
    pub(crate) fn serve(&self, name: &str, flags: &str, environment: &[(&str, &str)]) -> Member {
        let address = free_address();
        let mut command = self.serve_command(dkv_path(), name, &address, &format!("--name {name} {flags}"));
        match Guard::spawn_until(command.envs(environment.iter().copied()), SERVING) {
            Some((process, _)) => Member::new(process, address),
            None => panic!("{name} did not start: {}", self.log(name)),
        }
    }

    /// The command for a member with the data directory `name`, which logs to `NAME.log` and ends with its input.
    pub(super) fn serve_command(&self, binary: &str, name: &str, address: &str, flags: &str) -> Command {
        let line =
            format!("serve --until-input-ends --data-dir {name} --listen-client-urls {address} {flags}");
        let mut command = self.command_of(binary, &line);
        command.stderr(File::create(self.path(&format!("{name}.log"))).expect("the directory is writable"));
        command
    }

    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }

    /// Waits until the log of the member `name` contains this text.
    #[track_caller]
    pub(crate) fn await_log(&self, name: &str, text: &str) {
        eventually(text, || self.log(name).contains(text));
    }
}

impl Guard {
    /// The peak of its resident memory so far. It must be running.
    pub(crate) fn peak_bytes(&self) -> u64 {
        peak_bytes_of(self.id()).expect("the process runs")
    }
}
