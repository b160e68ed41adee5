//! Runs an SMT solver as a child process: `--solver`, else `DKV_SOLVER`, else `z3` on the `PATH`.
//!
//! z3 takes longer to start than to answer most queries, so queries are batched with a `reset` between them. Only
//! `unsat` counts in a batch; any other query is repeated in its own process. Output other than `sat` or `unsat`,
//! including an error or a timeout, is treated as no answer.

use std::env;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// How long a solver may exceed its time limit before it is killed.
const GRACE: Duration = Duration::from_secs(5);

/// The solver echoes this marker and a number after each query of a batch.
const END: &str = "end of question ";

/// An SMT solver's executable and its command-line dialect.
#[derive(Clone, Debug)]
pub struct Solver {
    program: PathBuf,
    version: String,
    is_cvc5: bool,
}

/// A solver's answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The query has no model, so the condition is proved.
    Unsat,
    /// The query has a model.
    Sat,
    /// The solver did not decide the query, for this reason.
    None(String),
    /// The run was stopped before an answer.
    Interrupted,
}

impl Solver {
    /// The default solver: `DKV_SOLVER`, or else `z3`.
    #[must_use]
    pub fn default_program() -> PathBuf {
        env::var_os("DKV_SOLVER").map_or_else(|| PathBuf::from("z3"), PathBuf::from)
    }

    /// Reads the program's version, and checks its answers to two trivial queries.
    ///
    /// # Errors
    /// If the program cannot be run or answers wrongly.
    pub fn open(program: &Path) -> Result<Solver, String> {
        let output = Command::new(program)
            .arg("--version")
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()
            .map_err(|error| {
                let program = program.display();
                format!("cannot run the solver {program}: {error}; install z3, or name one with --solver or DKV_SOLVER")
            })?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let version = text.lines().next().unwrap_or_default().trim().to_string();
        let is_cvc5 = version.contains("cvc5");
        let solver = Solver { program: program.to_path_buf(), version, is_cvc5 };
        for (formula, expected) in [("false", Answer::Unsat), ("true", Answer::Sat)] {
            let query = format!("(set-logic UF)\n(assert {formula})\n(check-sat)\n");
            let (answer, _) = solver.ask(&query, 10, 0, &AtomicBool::new(false));
            if answer != expected {
                let program = program.display();
                return Err(format!(
                    "{program} is not an SMT solver: it answered (assert {formula}) with {answer:?}"
                ));
            }
        }
        Ok(solver)
    }

    /// The first line of the solver's `--version` output.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// The file name of the solver, without an extension.
    #[must_use]
    pub fn name(&self) -> String {
        self.program.file_stem().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn command(&self, seconds: u32, seed: u32) -> Command {
        let mut command = Command::new(&self.program);
        if self.is_cvc5 {
            command.args(["--lang=smt2", "--finite-model-find", &format!("--tlimit={}000", seconds)]);
            command.arg(format!("--seed={seed}"));
        } else {
            command.args(["-in", "-smt2", &format!("-T:{seconds}")]);
            command.args([format!("smt.random_seed={seed}"), format!("sat.random_seed={seed}")]);
        }
        command
    }

    /// Runs one query in a new process. Returns the answer and the output that follows it.
    pub fn ask(&self, text: &str, seconds: u32, seed: u32, stop: &AtomicBool) -> (Answer, String) {
        match self.run(text, seconds, seed, stop) {
            Ok(None) if stop.load(Ordering::Relaxed) => (Answer::Interrupted, String::new()),
            Ok(None) => (Answer::None(format!("no answer within {seconds} s")), String::new()),
            Ok(Some(output)) => {
                let (first, rest) = output.split_once('\n').unwrap_or((&output, ""));
                let answer = match first.trim() {
                    // Ctrl-C in a terminal also reaches the solver, so its output may be incomplete.
                    _ if stop.load(Ordering::Relaxed) => Answer::Interrupted,
                    "unsat" => Answer::Unsat,
                    "sat" => Answer::Sat,
                    "timeout" => Answer::None(format!("no answer within {seconds} s")),
                    "" => Answer::None("the solver printed nothing".to_string()),
                    other => Answer::None(other.to_string()),
                };
                (answer, rest.to_string())
            }
            Err(error) => (Answer::None(format!("{}: {error}", self.program.display())), String::new()),
        }
    }

    /// Runs a batch of queries in one process. Returns the solving time of each query that is `unsat`, and `None` for
    /// the others. cvc5 sets per-query time limits differently, so it gets no batches.
    pub fn ask_batch(
        &self,
        queries: &[String],
        seconds: u32,
        seed: u32,
        stop: &AtomicBool,
    ) -> Vec<Option<f64>> {
        let mut proved = vec![None; queries.len()];
        if self.is_cvc5 || queries.len() < 2 {
            return proved;
        }

        let mut text = String::new();
        for (number, query) in queries.iter().enumerate() {
            text.push_str(&format!("(set-option :timeout {seconds}000)\n{query}"));
            text.push_str(&format!("(echo \"{END}{number}\")\n(get-info :all-statistics)\n(reset)\n"));
        }
        let all = seconds.saturating_mul(queries.len() as u32);
        let Ok(Some(output)) = self.run(&text, all, seed, stop) else { return proved };

        // A query counts only if `unsat` is its entire output. After an error, such as a failed `reset`, the solver may
        // hold other assertions, and `unsat` would prove nothing.
        let mut lines = Vec::new();
        let mut ended = None;
        for line in output.lines().map(str::trim) {
            if let Some(number) = line.strip_prefix(END).and_then(|number| number.parse::<usize>().ok()) {
                ended = Some(number);
                if let (["unsat"], Some(proved)) = (&lines[..], proved.get_mut(number)) {
                    *proved = Some(0.0);
                }
            } else if let Some(number) = ended {
                let taken = line.strip_prefix(":time").map(|taken| taken.trim_matches([' ', ')']).parse());
                if let (Some(Ok(taken)), Some(Some(seconds))) = (taken, proved.get_mut(number)) {
                    *seconds = taken;
                }
                if line.ends_with(')') {
                    lines = Vec::new();
                    ended = None;
                }
            } else {
                lines.push(line);
            }
        }
        proved
    }

    /// Runs the solver on `text` and returns its output. Kills it and returns `None` on `stop` or after the deadline.
    fn run(&self, text: &str, seconds: u32, seed: u32, stop: &AtomicBool) -> std::io::Result<Option<String>> {
        let mut command = self.command(seconds, seed);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        let mut input = child.stdin.take();
        let mut output = child.stdout.take();
        let text = text.to_string();
        let (done, finished) = mpsc::channel();
        thread::spawn(move || {
            // A solver that exits before it has read the query reports the reason in its output.
            if let Some(input) = &mut input {
                let _ = input.write_all(text.as_bytes());
            }
            drop(input);
            let mut bytes = Vec::new();
            if let Some(output) = &mut output {
                let _ = output.read_to_end(&mut bytes);
            }
            let _ = done.send(String::from_utf8_lossy(&bytes).into_owned());
        });

        let deadline = Instant::now() + Duration::from_secs(u64::from(seconds)) + GRACE;
        loop {
            match finished.recv_timeout(Duration::from_millis(50)) {
                Ok(output) => {
                    child.wait()?;
                    return Ok(Some(output));
                }
                Err(_) if stop.load(Ordering::Relaxed) || Instant::now() > deadline => {
                    kill(&mut child)?;
                    return Ok(None);
                }
                Err(_) => {}
            }
        }
    }
}

fn kill(child: &mut Child) -> std::io::Result<()> {
    // Killing may fail if the solver has just exited.
    let _ = child.kill();
    child.wait().map(drop)
}
