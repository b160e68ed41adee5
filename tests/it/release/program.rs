//! Runs a `dkv` binary in a scratch directory: commands, members on loopback, and HTTP requests to them.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::browser::{Guest, PATIENCE};
use crate::directory::Scratch;
use crate::kit::{Fault, await_latest_level, await_ready, despite, dkv_path, run};
pub(crate) use crate::kit::{eventually, wait_while};
use crate::programs::program;
use crate::server::free_port;

/// A binary and its working directory.
pub(crate) struct Program {
    binary: PathBuf,
    scratch: Scratch,
}

/// A running member. Dropping it kills the process.
pub(crate) struct Member {
    _process: Guest,
    /// The client port.
    pub(crate) port: u16,
}

impl Program {
    /// The binary under test. `name` must be unique among the tests.
    pub(crate) fn current(name: &str) -> Program {
        Program::at(Path::new(dkv_path()), name)
    }

    pub(crate) fn at(binary: &Path, name: &str) -> Program {
        Program { binary: binary.to_owned(), scratch: Scratch::new(&format!("release-{name}")) }
    }

    /// A path in the working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scratch.0.join(name)
    }

    /// A command line, split as by a shell that knows only spaces and single quotes.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = program(&self.binary);
        for (position, part) in line.split('\'').enumerate() {
            if position % 2 == 0 {
                command.args(part.split_whitespace());
            } else {
                command.arg(part);
            }
        }
        command.current_dir(&self.scratch.0).stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap_or_else(|error| panic!("dkv {line}: {error}"))
    }

    /// The standard output of a command that must succeed.
    pub(crate) fn succeed(&self, line: &str) -> Vec<u8> {
        let Output { status, stdout, stderr } = self.run(line);
        let [out, error] = [&stdout, &stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(status.success(), "dkv {line}: {status}\n{out}{error}");
        stdout
    }

    /// The standard output of a client command that must succeed at its first attempt.
    pub(crate) fn ask(&self, member: &Member, line: &str) -> Vec<u8> {
        self.succeed(&format!("{line} --endpoints {}", member.endpoint()))
    }

    /// Like [`Program::ask`], once the member has a quorum and its latest feature level.
    pub(crate) fn request(&self, member: &Member, line: &str) -> Vec<u8> {
        member.await_start();
        self.ask(member, line)
    }

    /// Repeats a client command while `fault` explains its error.
    pub(crate) fn request_despite(&self, fault: Fault, member: &Member, line: &str) -> Vec<u8> {
        let line = format!("{line} --endpoints {}", member.endpoint());
        despite(fault, || run(&mut self.command(&line))).into_bytes()
    }

    /// Starts the member `name` on the directory of that name, and waits until it serves clients.
    /// Its log goes to `NAME.log`.
    pub(crate) fn serve(&self, name: &str, flags: &str, environment: &[(&str, &str)]) -> Member {
        let (port, log) = (free_port(), self.path(&format!("{name}.log")));
        let mut command = self.command(&format!(
            "serve --until-input-ends --name {name} --data-dir {name} --listen-client-urls 127.0.0.1:{port} {flags}"
        ));
        command.envs(environment.iter().copied()).stderr(File::create(&log).expect("the log is writable"));
        match start(&mut command, " serves clients on ") {
            Some((process, _)) => Member { _process: process, port },
            None => panic!("{name} did not start: {}", fs::read_to_string(&log).unwrap_or_default()),
        }
    }
}

impl Member {
    /// A server that the caller has started, such as etcd.
    pub(crate) fn new(process: Guest, port: u16) -> Member {
        Member { _process: process, port }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Waits until this member has a quorum, and the highest feature level that it agrees to.
    pub(crate) fn await_start(&self) {
        await_ready(self.port);
        await_latest_level(self.port);
    }

    pub(crate) fn await_ready(&self) {
        eventually("a ready member", || {
            (http(self.port, "GET /readyz", "", "").status == "200").then_some(())
        });
    }
}

/// Starts a process, and returns it with the first line of its output that contains `marker`.
pub(crate) fn start(command: &mut Command, marker: &str) -> Option<(Guest, String)> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut process = Guest(child.unwrap_or_else(|error| panic!("{command:?}: {error}")));
    let output = BufReader::new(process.0.stdout.as_mut().expect("the output is piped"));
    let line = output.lines().map_while(Result::ok).find(|line| line.contains(marker))?;
    Some((process, line))
}

/// The flag `--initial-cluster` for members with these names and peer ports.
pub(crate) fn initial_cluster(members: &[(&str, u16)]) -> String {
    let members: Vec<_> = members.iter().map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
    format!("--initial-cluster {}", members.join(","))
}

pub(crate) fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap_or_else(|error| panic!("{port}: {error}"));
    stream.set_read_timeout(Some(PATIENCE)).expect("the timeout is not zero");
    stream
}

/// An HTTP response. The body is read on demand, since an event stream never ends.
pub(crate) struct Response {
    pub(crate) status: String,
    /// The content type without its parameters.
    pub(crate) media_type: String,
    pub(crate) body: Box<dyn Iterator<Item = String>>,
}

/// Sends a request such as `GET /health`. Each of `headers` ends with a line break.
pub(crate) fn http(port: u16, request: &str, headers: &str, body: &str) -> Response {
    let mut stream = connect(port);
    let length = body.len();
    let text = format!(
        "{request} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(text.as_bytes()).unwrap_or_else(|error| panic!("{request}: {error}"));
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> =
        lines.by_ref().take_while(|line| !line.is_empty()).map(|line| line.to_lowercase()).collect();
    let status = head.first().and_then(|line| line.split(' ').nth(1));
    let media_type = head.iter().find_map(|line| line.strip_prefix("content-type: ")?.split(';').next());
    Response {
        status: status.unwrap_or_else(|| panic!("{request}: no response")).to_owned(),
        media_type: media_type.unwrap_or_default().to_owned(),
        body: Box::new(lines),
    }
}
