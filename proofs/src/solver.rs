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

/// How long a solver may overrun the time that it was told.
const GRACE: Duration = Duration::from_secs(5);

/// What a solver is to say after each of several questions, with a number.
const END: &str = "end of question ";

/// A program and how to speak to it.
#[derive(Clone, Debug)]
pub struct Solver {
    program: PathBuf,
    version: String,
    is_cvc5: bool,
}

/// What a solver said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No model: what was to be proved is proved.
    Unsat,
    /// A model.
    Sat,
    /// Neither, and why.
    None(String),
    /// Nobody waited for the answer any more.
    Interrupted,
}

impl Solver {
    /// The solver to use if none is named: `DKV_SOLVER`, else `z3`.
    #[must_use]
    pub fn named_by_environment() -> PathBuf {
        env::var_os("DKV_SOLVER").map_or_else(|| PathBuf::from("z3"), PathBuf::from)
    }

    /// Asks a program who it is, and for two answers that are known.
    ///
    /// # Errors
    /// Says that it cannot be run, or is no solver.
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
            let question = format!("(set-logic UF)\n(assert {formula})\n(check-sat)\n");
            let (answer, _) = solver.ask(&question, 10, 0, &AtomicBool::new(false));
            if answer != expected {
                let program = program.display();
                return Err(format!(
                    "{program} is not an SMT solver: it answered (assert {formula}) with {answer:?}"
                ));
            }
        }
        Ok(solver)
    }

    /// How it introduces itself.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Its name in a word.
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

    /// Asks, and returns the answer with everything that was printed after it.
    pub fn ask(&self, text: &str, seconds: u32, seed: u32, stop: &AtomicBool) -> (Answer, String) {
        match self.run(text, seconds, seed, stop) {
            Ok(None) if stop.load(Ordering::Relaxed) => (Answer::Interrupted, String::new()),
            Ok(None) => (Answer::None(format!("no answer within {seconds} s")), String::new()),
            Ok(Some(output)) => {
                let (first, rest) = output.split_once('\n').unwrap_or((&output, ""));
                let answer = match first.trim() {
                    // A Ctrl-C of the terminal reaches the solver too.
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

    /// Asks several questions of one process, and returns how long each took that is answered with `unsat`; and nothing of the others.
    /// cvc5, which has another way to say how long it may think, is not asked like that.
    pub fn ask_all(
        &self,
        questions: &[String],
        seconds: u32,
        seed: u32,
        stop: &AtomicBool,
    ) -> Vec<Option<f64>> {
        let mut proved = vec![None; questions.len()];
        if self.is_cvc5 || questions.len() < 2 {
            return proved;
        }
        let mut text = String::new();
        for (number, question) in questions.iter().enumerate() {
            text.push_str(&format!("(set-option :timeout {seconds}000)\n{question}"));
            text.push_str(&format!("(echo \"{END}{number}\")\n(get-info :all-statistics)\n(reset)\n"));
        }
        let all = seconds.saturating_mul(questions.len() as u32);
        let Ok(Some(output)) = self.run(&text, all, seed, stop) else { return proved };
        // Between the statistics of the question before and the end of its own there must be this one word: after an error, such as
        // that nothing is forgotten, it would prove nothing.
        let mut said = Vec::new();
        let mut ended = None;
        for line in output.lines().map(str::trim) {
            if let Some(number) = line.strip_prefix(END).and_then(|number| number.parse::<usize>().ok()) {
                ended = Some(number);
                if let (["unsat"], Some(proved)) = (&said[..], proved.get_mut(number)) {
                    *proved = Some(0.0);
                }
            } else if let Some(number) = ended {
                let taken = line.strip_prefix(":time").map(|taken| taken.trim_matches([' ', ')']).parse());
                if let (Some(Ok(taken)), Some(Some(seconds))) = (taken, proved.get_mut(number)) {
                    *seconds = taken;
                }
                if line.ends_with(')') {
                    said = Vec::new();
                    ended = None;
                }
            } else {
                said.push(line);
            }
        }
        proved
    }

    fn run(&self, text: &str, seconds: u32, seed: u32, stop: &AtomicBool) -> std::io::Result<Option<String>> {
        let mut command = self.command(seconds, seed);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        let mut input = child.stdin.take();
        let mut output = child.stdout.take();
        let text = text.to_string();
        let (done, finished) = mpsc::channel();
        thread::spawn(move || {
            // One that ends early, in the middle of the text, says what is wrong on its output.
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
                    end(&mut child)?;
                    return Ok(None);
                }
                Err(_) => {}
            }
        }
    }
}

fn end(child: &mut Child) -> std::io::Result<()> {
    // It may have ended in this very moment.
    let _ = child.kill();
    child.wait().map(drop)
}
