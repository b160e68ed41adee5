//! Tests how the driver handles wrong specifications, bad solvers and bad arguments.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::AtomicBool;

use dkv_proofs::conditions::{Goal, condition, goals};
use dkv_proofs::fragment::{edges, order};
use dkv_proofs::hints::Hints;
use dkv_proofs::prove::{Settings, Verdict, prove};
use dkv_proofs::solver::Solver;
use dkv_proofs::spec::Spec;

use crate::programs::kill;
use crate::wait::eventually;
use crate::{solver, threads};

/// The specification of a counter that never decreases, with `invariant` appended.
fn toy(invariant: &str) -> Result<Spec, String> {
    let text = format!(
        "(sort N) (immutable le (N N) Bool order) (immutable zero () N least)
         (axiom total ((a N) (b N)) (or (le a b) (le b a)))
         (axiom transitive ((a N) (b N) (c N)) (=> (and (le a b) (le b c)) (le a c)))
         (state at (N) Bool)
         (init (forall ((a N)) (= (at a) (= a zero))))
         (action raise ((a N) (b N)) (guard here (at a)) (guard higher (le a b)) (set at ((c N)) (= c b)))
         (invariant one ((a N) (b N)) (=> (and (at a) (at b)) (= a b)))
         {invariant}"
    );
    Spec::parse(&[("toy.spec".to_string(), text)])
}

fn settings(solver: Solver, hints: Hints) -> Settings {
    Settings { solver, seed: 0, threads: threads(), hints, record: false }
}

fn verdicts(spec: &Spec, settings: &Settings) -> Vec<(String, Verdict)> {
    let report = prove(spec, settings, |_| true, |_, _, _| {}, &AtomicBool::new(false));
    let failed = report.failures().count();
    assert_eq!(report.status(), u8::from(failed > 0 || report.order.is_err()));
    report.outcomes.into_iter().map(|outcome| (outcome.goal.to_string(), outcome.verdict)).collect()
}

#[test]
fn a_wrong_invariant_is_refuted_by_name() {
    let Some(solver) = solver() else { return };
    let spec = toy("(invariant low ((a N)) (=> (at a) (= a zero)))").expect("well formed");
    let found = verdicts(&spec, &settings(solver, Hints::default()));
    let wrong: Vec<_> = found.iter().filter(|(_, verdict)| *verdict != Verdict::Proved).collect();
    assert_eq!(wrong, [&("raise low".to_string(), Verdict::Refuted)]);
}

#[test]
fn hints_cannot_hide_a_failure_or_make_one() {
    let Some(solver) = solver() else { return };
    let mut hints = Hints::default();
    for goal in ["raise low", "raise one", "init low"] {
        hints.insert(goal.to_string(), ["nonsense".to_string()].into());
    }
    // These hints omit every real hypothesis. A true invariant must still be proved, and a false one refuted.
    let text = "(invariant low ((a N)) (=> (at a) (le zero a))) (axiom least ((a N)) (le zero a))";
    let found = verdicts(&toy(text).expect("well formed"), &settings(solver.clone(), hints.clone()));
    assert!(found.iter().all(|(_, verdict)| *verdict == Verdict::Proved), "{found:?}");
    let text = "(invariant low ((a N)) (=> (at a) (= a zero)))";
    let found = verdicts(&toy(text).expect("well formed"), &settings(solver, hints));
    assert!(found.contains(&("raise low".to_string(), Verdict::Refuted)), "{found:?}");
}

#[test]
fn a_cycle_of_sorts_is_found() {
    let spec = toy("(invariant above ((a N)) (=> (at a) (exists ((b N)) (le a b))))").expect("well formed");
    let (goals, _) = goals(&spec);
    let all = goals.iter().flat_map(|goal| edges(&spec, &condition(&spec, goal, None))).collect();
    assert_eq!(order(&all), Err(vec!["N".to_string()]));
}

#[test]
fn typos_are_reported_with_their_location() {
    let cases = [
        ("(invariant bad ((a N)) (att a))", "bad: att is unknown"),
        ("(invariant bad ((a N)) (at a a))", "bad: at takes 1 arguments"),
        ("(invariant bad ((a M)) true)", "bad: unknown sort M"),
        ("(invariant bad ((a N)) a)", "bad: a has sort N, expected Bool"),
        ("(invariant bad () (post (at zero)))", "bad: post is unknown"),
        ("(invariant bad ((zero N)) true)", "bad: the variable zero shadows a symbol"),
        ("(theorem one () true)", "one is defined twice"),
        ("(step bad () true (except fall))", "bad excepts fall, which is not an action"),
        ("(action bad () (set at ((a N) (b N)) true))", "bad: at is updated with the wrong argument sorts"),
        ("(action bad () (set le ((a N) (b N)) true))", "bad: le is not a state symbol"),
        ("(macro bad ((a N)) (forall ((b N)) (le a b)))", "toy.spec:8: the macro bad binds variables"),
    ];
    for (text, expected) in cases {
        let error = toy(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

const KNOWN: &str =
    r#"case "$(cat)" in *"(assert true)"*) echo sat; exit ;; *"(assert false)"*) echo unsat; exit ;; esac"#;

/// Writes a mock solver that passes the driver's two start-up queries and otherwise runs the shell code `text`.
fn script(name: &str, text: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt as _;
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&path, format!("#!/bin/sh\n{KNOWN}\n{text}\n")).expect("a script can be written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
        .expect("a script can be made executable");
    path
}

fn run(arguments: &[&str], solver: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_prove"));
    command.args(arguments).env("DKV_SOLVER", solver).output().expect("the driver runs")
}

/// Only `unsat` proves a condition.
#[test]
fn an_undecided_condition_fails_by_name() {
    for (name, says) in [
        ("unknown", "echo unknown"),
        ("timeout", "echo timeout"),
        ("silent", "true"),
        ("mad", "echo unsatisfiable"),
    ] {
        let path = script(name, says);
        let output = run(&["--only", "campaign one_term"], &path);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(1), "{name}: {text}");
        assert!(text.contains("NOT PROVED: campaign one_term: not proved: "), "{name}: {text}");
    }
}

/// In a batch, an `unsat` that follows an error proves nothing.
#[test]
fn an_answer_after_an_error_proves_nothing() {
    let says = "for i in 0 1 2 3 4 5 6 7; do echo '(error \"x\")'; echo unsat; echo \"end of question $i\"; echo '(:time 0.1)'; done";
    let output = run(&["--theory", "sessions", "--only", "copy"], &script("mistaken", says));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("\n0 of "), "{text}");
}

/// A solver that always times out would otherwise take hours to get through all conditions.
#[test]
fn a_solver_that_never_answers_stops_the_run() {
    let path = script("hangs", "echo timeout");
    let output = run(&["--theory", "protocol"], &path);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("stopping: the solver has answered no condition so far"), "{stderr}");
    assert!((4..20).contains(&text.matches("NOT PROVED").count()), "{text}");
}

/// The mock solver refutes every query, so success shows that none was sent.
#[test]
fn frame_conditions_are_reported_without_a_query() {
    let path = script("never", "[ \"$1\" = --version ] && echo Solver 9 || echo sat");
    let output = run(&["--list", "--only", "send_append one_term"], &path);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("0 of 0 conditions") && text.contains("1 more hold by frame"), "{text}");
}

#[test]
fn the_largest_seed_wraps_around() {
    // Retries use the following seeds, which must wrap around.
    let path = script("seeded", "echo unknown");
    let output = run(&["--seed", &u32::MAX.to_string(), "--only", "campaign one_term"], &path);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn bad_arguments_and_a_missing_solver_are_told_apart_from_failures() {
    let good = script("good", "echo unsat");
    assert_eq!(run(&["--only", "campaign"], &good).status.code(), Some(0));
    assert_eq!(run(&["--only", "no_such_thing"], &good).status.code(), Some(2));
    assert_eq!(run(&["--frobnicate"], &good).status.code(), Some(2));
    assert_eq!(run(&["mutants", "no_such_mutant"], &good).status.code(), Some(2));
    let output = run(&[], Path::new("/nonexistent/z3"));
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot run the solver /nonexistent/z3"));
    let output = run(&[], Path::new("ls"));
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("ls is not an SMT solver"));
}

#[test]
fn json_names_the_solver_and_the_proved_conditions() {
    let path = script("talkative", "[ \"$1\" = --version ] && echo Solver 9 || echo unsat");
    let output = run(&["--json", "--seed", "7", "--only", "apply"], &path);
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(value["solver"], "Solver 9");
    assert_eq!(value["seed"], 7);
    assert_eq!(value["not_proved"], 0);
    let conditions = value["conditions"].as_array().expect("a list");
    assert_eq!(value["proved"], conditions.len());
    assert!(conditions.iter().any(|one| one["name"] == "applied_justified" && one["verdict"] == "proved"));
}

#[test]
fn an_interrupt_exits_with_status_3() {
    let marker = Path::new(env!("CARGO_TARGET_TMPDIR")).join("asked");
    let _ = std::fs::remove_file(&marker);
    // The mock solver outlasts the driver's time limit and keeps its output open, so the driver must kill it.
    let says =
        format!("[ \"$1\" = --version ] && exec echo slow; touch {}; exec sleep 600", marker.display());
    let path = script("slow", &says);
    let mut command = Command::new(env!("CARGO_BIN_EXE_prove"));
    command.env("DKV_SOLVER", &path).stdout(Stdio::null());
    let mut child = command.spawn().expect("the driver runs");
    eventually("the start of the solver", || marker.exists());
    let killed = kill().args(["-INT", &child.id().to_string()]).status().expect("kill runs");
    assert!(killed.success());
    assert_eq!(child.wait().expect("the driver exits").code(), Some(3));
}

#[test]
fn goals_have_groups_and_kinds() {
    let goal = Goal::Lemma("become_leader".to_string(), "first".to_string());
    assert_eq!(
        (goal.group(), goal.kind(), goal.to_string().as_str()),
        ("become_leader", "lemma", "become_leader lemma first")
    );
}
