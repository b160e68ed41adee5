//! `cargo model check` passes on production code, fails on injected bugs, and is deterministic.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::num::NonZeroUsize;
use std::process::{Command, Stdio};

use dkv::cluster::{Shipped, Worker};
use dkv::raft::{Entry, MessageKind, Payload, Timer};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::check::check;
use dkv_models::checker::report::{Report, Verdict};
use dkv_models::cluster::member::{Node, Subject};
use dkv_models::cluster::state::State;
use dkv_models::configurations::{self, Set, all, named, of_set};
use dkv_models::direct::memo::Stepping;
use dkv_models::direct::model::Replication;
use dkv_models::inputs::actions::{Action, ClientRequest, Kind, PacketRef};
use dkv_models::inputs::budgets::Budget;
use dkv_models::properties::witnesses::Witness;
use dkv_models::properties::{CONVERGENCE, SETUP_IS_ENABLED, STEPWISE, WITNESSES_BY_PROPERTY};
use dkv_models::search::progress::Watch;
use dkv_models::suite::{Order, check_all};
use serde_json::Value;
use stateright::{Checker as _, Model as _};

use crate::programs::kill;

fn run<P: Subject>(name: &str) -> Report {
    check::<P>(&named(name).expect("a configuration of that name"), None)
}

/// Distinct states, transitions, and the longest path, in states.
fn counts(report: &Report) -> (usize, usize, usize) {
    (report.distinct_states, report.transitions, report.depth)
}

#[test]
#[ignore = "gate"]
fn quick_configurations_are_exhausted_with_their_pinned_counts_and_take_every_kind_of_action() {
    let mut unused: BTreeSet<&str> = Action::KINDS.into_iter().collect();
    for configuration in of_set(Set::Quick) {
        let name = configuration.name;
        let first = run::<Shipped>(name);
        let second = run::<Shipped>(name);
        assert_eq!(first.verdict, Verdict::Holds, "{}", first.line());
        assert_eq!(counts(&first), counts(&second), "{name}: two runs differ");
        assert_eq!(first.actions, second.actions, "{name}: two runs differ");
        assert_eq!(first.convergence, second.convergence, "{name}: two runs differ");
        if configuration.converge_every == 1 {
            let every = first.distinct_states as u64;
            assert_eq!(first.convergence.0, every, "{name}: convergence is checked from every state");
        }
        for (kind, _) in first.actions.iter().filter(|(_, count)| *count > 0) {
            unused.remove(kind);
        }
    }
    assert_eq!(unused, BTreeSet::new(), "no quick configuration has these kinds of action");
}

/// An independent checker must find the same states in the same model.
#[test]
#[ignore = "gate"]
fn stateright_meets_the_same_states() {
    const STATES_MAX: usize = 100_000;
    for configuration in of_set(Set::Quick) {
        if configuration.symmetry || configuration.pinned.is_none_or(|(states, _)| states > STATES_MAX) {
            continue;
        }
        let report = check::<Shipped>(&configuration, None);
        let model = Replication::<Shipped>::new(configuration, Stepping::Memoised);
        let checker = model.checker().threads(1).spawn_dfs().join();
        checker.assert_properties();
        let by_stateright = (checker.unique_state_count(), checker.state_count() - 1, checker.max_depth());
        assert_eq!(counts(&report), by_stateright, "{}", report.line());
    }
}

#[test]
fn the_counts_of_the_first_configurations_are_as_ever() {
    for (name, frozen) in [("quick", (27_405, 92_254, 30)), ("quick-disk", (5_554, 18_716, 23))] {
        assert_eq!(counts(&run::<Shipped>(name)), frozen, "{name}: the reachable states changed");
    }
}

#[test]
fn counts_that_are_not_the_pinned_ones_are_no_pass() {
    let mut configuration = named("quick-disk").expect("it exists");
    configuration.pinned = Some((5_553, 18_716));
    let report = check::<Shipped>(&configuration, None);
    assert_eq!(report.verdict, Verdict::Changed { pinned: (5_553, 18_716) });
    assert_eq!(report.status(), 1);
}

#[test]
fn a_configuration_without_a_row_in_the_counts_fails_its_set() {
    let mut configuration = named("quick-swap").expect("it exists");
    configuration.pinned = Some(configurations::counts::MISSING);
    let report = check::<Shipped>(&configuration, None);
    assert_eq!(report.status(), 1);
    assert!(report.line().contains("MISSING FROM counts.txt"), "{}", report.line());
}

/// After a change of the code, a leader may no longer send a message that a configuration's opening delivers.
#[test]
fn a_configuration_that_cannot_begin_is_no_pass() {
    let mut configuration = named("quick").expect("a configuration of that name");
    let kind = Kind::Raft(MessageKind::TimeoutNow);
    configuration.opening = vec![Action::Deliver(PacketRef { from: 0, to: 1, kind, position: 0 })];
    let report = check::<Shipped>(&configuration, None);
    let Verdict::Violated { broken, path, .. } = &report.verdict else { panic!("{}", report.line()) };
    assert_eq!((broken.property, path.len(), report.distinct_states), (SETUP_IS_ENABLED, 0, 1), "{broken}");
}

#[test]
fn every_configuration_that_can_be_exhausted_is_pinned() {
    for configuration in all() {
        let is_exhausted = configuration.set != Set::Simulation;
        assert_eq!(configuration.pinned.is_some(), is_exhausted, "{}", configuration.name);
    }
}

#[test]
fn what_operators_ask_for_first_is_done() {
    // A joint configuration and the final one count as one change.
    fn is_final(entry: &&Entry<u8>) -> bool {
        matches!(&entry.payload, Payload::Configuration(next) if !next.is_joint())
    }
    let changes = |node: &Node<Shipped>| {
        node.log().entries().filter(is_final).count() + usize::from(node.configuration().is_joint())
    };
    // In these a leader requests a change before it has committed an entry of its term, which Raft refuses.
    let is_early = |name| ["two-removals", "quick-first-change"].contains(&name);
    for configuration in all().into_iter().filter(|configuration| !is_early(configuration.name)) {
        let requested =
            configuration.prelude.iter().filter(|action| matches!(action, Action::Change { .. })).count();
        let name = configuration.name;
        let initial = Replication::<Shipped>::new(configuration, Stepping::Memoised).init_states();
        // A compacted change is in no log, but it is in the ledger.
        let committed = |state: &State<Shipped>| state.ledger().entries().filter(is_final).count();
        let made =
            initial.iter().flat_map(|state| state.nodes().map(changes).chain([committed(state)])).max();
        assert!(made >= Some(requested), "{name}: {made:?} of {requested} membership changes were made");
    }
}

#[test]
fn every_property_has_situations_in_which_it_could_break() {
    let shown: Vec<Witness> =
        of_set(Set::Ci).iter().flat_map(|configuration| configuration.witnesses).copied().collect();
    let properties: Vec<&str> = STEPWISE.into_iter().chain([CONVERGENCE]).collect();
    assert_eq!(WITNESSES_BY_PROPERTY.map(|(property, _)| property).to_vec(), properties);
    for (property, twins) in WITNESSES_BY_PROPERTY {
        assert!(!twins.is_empty(), "{property} may be vacuous");
        for twin in twins {
            assert!(
                shown.contains(twin),
                "{property}: no configuration of the CI set must meet {}",
                twin.name()
            );
        }
    }
}

#[test]
fn an_action_can_be_read_back() {
    let way = PacketRef { from: 0, to: 2, kind: Kind::Raft(MessageKind::AppendEntries), position: 1 };
    let mut actions = vec![
        Action::Deliver(way),
        Action::Deliver(PacketRef { kind: Kind::Forward, position: 0, ..way }),
        Action::Duplicate(way),
        Action::Drop(PacketRef { kind: Kind::Answer, ..way }),
        Action::Sync { id: 1, count: 2 },
        Action::Work { id: 2, worker: Worker::Files },
        Action::Propose { at: 1 },
        Action::Retry { at: 0, of: 2 },
        Action::Read { at: 2 },
        Action::GiveUp { at: 1, of: ClientRequest::Proposal(2) },
        Action::GiveUp { at: 0, of: ClientRequest::Read(1) },
        Action::GiveUp { at: 0, of: ClientRequest::Transfer(1) },
        Action::Crash { id: 0, keep: 1 },
        Action::Restart { id: 0 },
        Action::Compact { id: 3 },
        Action::Change { at: 0 },
        Action::Transfer { from: 0, to: 1 },
        Action::Partition { id: 2 },
        Action::Cut { from: 1, to: 0 },
        Action::Heal,
        Action::Damage { id: 1 },
    ];
    actions.extend(Timer::ALL.map(|timer| Action::Fire { id: 1, timer }));
    let kinds: BTreeSet<usize> = actions.iter().map(|action| action.kind()).collect();
    assert_eq!(kinds.len(), Action::KINDS.len(), "every kind is tried");
    for action in actions {
        assert_eq!(action.to_string().parse(), Ok(action));
    }
    for wrong in ["", "deliver", "deliver Append n0→n1", "fire Election", "crash n0", "cut n0-n1"] {
        assert!(wrong.parse::<Action>().is_err(), "{wrong}");
    }
}

#[test]
fn a_truncated_run_never_passes_for_exhausted() {
    let configuration = named("quick").expect("it exists");
    let report = check::<Shipped>(&configuration, NonZeroUsize::new(5_000));
    assert_eq!(report.verdict, Verdict::Truncated);
    assert_eq!(report.status(), 3);
    assert!(!report.is_exhausted());
    assert_eq!(report.json()["truncated"], true, "{}", report.json());
}

#[test]
fn a_run_that_never_began_has_no_report() {
    let watch = Watch::default();
    watch.stop();
    let reports = check_all::<Shipped>(
        &of_set(Set::Quick),
        &[],
        Order::LargestFirst,
        None,
        NonZeroUsize::MIN,
        &watch,
        |_| {},
    );
    assert!(reports.is_empty(), "{}", reports[0].line());
}

#[test]
#[ignore = "gate"]
fn an_interrupted_run_reports_what_it_had_seen() {
    let mut running = Command::new(env!("CARGO_BIN_EXE_dkv-models"))
        .args(["check", "--json", "--threads", "1", "--config", "deep-reads", "--config", "deep-disk"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    // The first progress line shows that the search is under way.
    let mut progress = BufReader::new(running.stderr.take().expect("it is piped")).lines();
    let line = progress.next().expect("it reports its progress").expect("the line is text");
    // The line mentions waiting work only if there is some, so the test does not look for that.
    assert!(line.contains(" states of 26.9 M") && line.contains("depth"), "{line}");
    let interrupt = kill().args(["-INT", &running.id().to_string()]).status();
    assert!(interrupt.expect("kill runs").success());
    let output = running.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(3));
    let run: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    let cut = &run["configurations"][0];
    assert_eq!((&run["truncated"], &cut["truncated"]), (&Value::Bool(true), &Value::Bool(true)), "{run}");
    assert!(cut["distinct_states"].as_u64().is_some_and(|states| states > 1_000), "{run}");
    assert_eq!(run["not_begun"].as_array().map(Vec::len), Some(1), "{run}");
}

#[test]
fn a_run_that_is_shorter_than_the_clock_has_no_speed() {
    let report = Report { core_seconds: 0.009, ..run::<Shipped>("quick-transfer") };
    assert_eq!((report.states_per_second(), &report.json()["states_per_second"]), (None, &Value::Null));
    assert!(report.line().contains(" –  exhausted"), "{}", report.line());
}

/// Exit status, standard output, standard error.
fn command(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(arguments).output();
    let output = output.expect("the binary runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("it prints text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn mistakes_in_arguments_are_answered_in_a_few_words() {
    for (arguments, expected) in [
        (&["check", "--config", "quick-elction"][..], "did you mean quick-election"),
        (&["check", "--config", "abstrct"], "did you mean abstract"),
        (&["check", "--config", "five-cuts"], "use `simulate`"),
        (&["simulate", "actors"], "use `check --config`"),
        (&["explore", "store"], "use `check --config`"),
        (&["explore", "write-skew", "--budget", "crashes=1"], "a scenario of the shard model"),
        (&["explore", "quick", "--bug", "no-read-locks"], "a bug of the shard model"),
        (&["explore", "actrs"], "did you mean actors"),
        (&["explore", "actors", "--budget", "crashes=1"], "--budget applies only to the direct model"),
        (
            &["check", "--config", "actors", "--budget", "crashes=1"],
            "--budget applies only to the direct model",
        ),
        (&["check", "--config", "abstract", "--bug", "votes-twice"], "abstract has none"),
        (&["widen", "actors"], "only configurations of the direct model"),
        (&["widen", "five-cuts"], "use `simulate`"),
        (&["bugs", "votes-twise"], "did you mean votes-twice"),
        (&["bugs", "0"], "unknown bug; `cargo model list --bugs` shows all"),
        (&["check", "--threads", "0"], "from 1 to 1024"),
        (&["simulate", "--threads", "20000"], "from 1 to 1024"),
        (&["check", "--no-such-flag"], "Usage: cargo model check"),
        (&["replay", "cut-links-carry"], "violates no property"),
        (&["replay", "/dev/zero"], "larger than 16 MiB"),
    ] {
        let (status, _, error) = command(arguments);
        assert_eq!(status, Some(2), "{arguments:?}: {error}");
        assert!(error.contains(expected) && error.len() < 400, "{arguments:?}: {error}");
    }
}

#[test]
fn a_bug_is_planted_in_the_actor_model_by_its_name() {
    let arguments = ["check", "--config", "actors-quick", "--bug", "conflict-kept"];
    // Convergence looks ahead, so it fails earlier on the path than refinement does.
    let refinement = ["--property", "refines_the_abstract_cluster"];
    for (options, property) in [(&[][..], "healed_replicas_converge"), (&refinement, refinement[1])] {
        let (status, output, error) = command(&[&arguments, options].concat());
        assert_eq!(status, Some(1), "{error}");
        assert!(output.contains(&format!("VIOLATED {property}")), "{output}");
    }
}

#[test]
fn a_configuration_that_is_named_twice_runs_once() {
    let twice = ["check", "--json", "--config", "quick-transfer", "--config", "quick-transfer"];
    let (status, output, error) = command(&twice);
    assert_eq!(status, Some(0), "{error}");
    let run: Value = serde_json::from_str(&output).expect("one JSON object");
    assert_eq!(run["configurations"].as_array().map(Vec::len), Some(1), "{run}");
}

#[test]
fn a_run_that_fails_fast_ends_at_the_smallest_configuration_that_breaks() {
    let run = |more: &[&str]| {
        let two = [
            "check",
            "--fail-fast",
            "--json",
            "--threads",
            "1",
            "--config",
            "quick",
            "--config",
            "quick-disk",
        ];
        let (status, output, _) = command(&[&two, more].concat());
        (status, serde_json::from_str::<Value>(&output).expect("one JSON object")["not_begun"].to_string())
    };
    assert_eq!(run(&[]), (Some(0), "[]".to_owned()));
    assert_eq!(run(&["--bug", "acknowledges-before-sync"]), (Some(1), r#"["quick"]"#.to_owned()));
}

#[test]
fn a_transfer_among_members_that_are_renamed_is_no_violation() {
    let with_transfer =
        ["check", "--config", "quick-symmetry", "--budget", "transfers=1", "--states-max", "300000"];
    let (status, output, _) = command(&with_transfer);
    assert_eq!(status, Some(3), "{output}");
}

#[test]
fn the_exit_status_says_what_happened() {
    let status = |arguments: &[&str]| command(arguments).0;
    assert_eq!(status(&["check", "--config", "quick-disk"]), Some(0));
    assert_eq!(status(&["check", "--config", "quick-disk", "--states-max", "2000"]), Some(3));
    assert_eq!(status(&["check", "--config", "no-such-configuration"]), Some(2));
    assert_eq!(status(&["explore", "--address", "nowhere"]), Some(2));
    assert_eq!(status(&[]), Some(2));
}

#[test]
fn widening_finds_a_bug_that_the_configuration_misses() {
    let name = "quick-late-append";
    let bug = "transfer-refused";
    assert_eq!(command(&["check", "--config", name, "--bug", bug]).0, Some(0));
    let (status, output, error) = command(&["widen", name, "--bug", bug, "--states-max", "2000"]);
    assert_eq!(status, Some(1), "{output}{error}");
    assert!(output.contains("VIOLATED leader_stability") && output.contains("1  transfer n0→n1"), "{output}");
    let repeat = output.lines().find_map(|line| line.strip_prefix("to repeat: cargo model "));
    let repeat: Vec<&str> = repeat.expect("it prints a command").split(' ').collect();
    assert_eq!(repeat, ["check", "--config", name, "--budget", "transfers=1", "--bug", bug]);
    assert_eq!(command(&repeat).0, Some(1));
}

#[test]
fn widening_reports_every_budget_and_passes_with_capped_runs() {
    let (status, output, error) = command(&["widen", "quick-late-append", "--json", "--states-max", "500"]);
    assert_eq!(status, Some(0), "{output}{error}");
    let all: Value = serde_json::from_str(&output).expect("one JSON object");
    let runs = all["runs"].as_array().expect("a list of runs");
    let budgets: Vec<_> = runs.iter().filter_map(|run| run["budget"].as_str()).collect();
    assert_eq!(budgets, Budget::ALL.map(Budget::name));
    for outcome in ["exhausted", "capped", "no_effect"] {
        let count = runs.iter().filter(|run| run["outcome"] == outcome).count();
        assert!(count > 0 && all["outcomes"][outcome] == count, "{outcome}: {}", all["outcomes"]);
    }
}

// --- the check fails with each injected bug ----------------------------------------------------------

/// A bug, a configuration that finds it, and the property that it breaks there.
const FOUND: &[(Bug, &str, &str)] = &[
    (Bug::AcknowledgesBeforeSync, "quick-disk", "committed_on_quorum"),
    (Bug::SmallMajority, "four", "committed_on_quorum"),
    (Bug::LeaderCountsUnsynced, "quick-disk", "committed_on_quorum"),
    (Bug::AcknowledgesOneMore, "quick", "committed_on_quorum"),
    (Bug::AppliesUncommitted, "quick", "no_panic"),
    (Bug::TruncatesWhatAgrees, "quick", "no_panic"),
    (Bug::AppliesUnsynced, "quick-disk", "state_machine_safety"),
    (Bug::AcknowledgementIgnored, "quick", "healed_replicas_converge"),
    (Bug::TermNotWritten, "quick-pre-vote", "term_monotonic"),
    (Bug::VoteErased, "quick-pre-vote", "vote_stability"),
    (Bug::FreshLeaderDisturbed, "quick-election", "leader_stability"),
    (Bug::TransferRefused, "quick-transfer", "leader_stability"),
    (Bug::ConflictKept, "quick-pre-vote", "state_machine_safety"),
    (Bug::EitherIndex, "quick-learner", "committed_on_quorum"),
    (Bug::SnapshotAcknowledgedBeforeSync, "quick-snapshot", "committed_on_quorum"),
    (Bug::ForwardsTwice, "doubled-forwards", "exactly_once"),
    (Bug::RetriesApplied, "quick-session", "exactly_once"),
    (Bug::VotersChangeAtOnce, "quick-replacement", "state_machine_safety"),
    (Bug::NewMajorityElects, "quick-rivals", "leader_completeness"),
    (Bug::ReadsUnconfirmed, "reads", "linearizable"),
    (Bug::ReadsBeforeOwnCommit, "reads", "linearizable"),
    (Bug::NoUpToDateCheck, "crash", "leader_completeness"),
    (Bug::StaleAcknowledgement, "bridge", "committed_on_quorum"),
    (Bug::CommitsEarlierTerms, "figure-8", "leader_completeness"),
];

#[test]
#[ignore = "gate"]
fn a_bug_is_found_under_the_name_of_what_it_breaks() {
    for (bug, configuration, property) in FOUND {
        let report = with_bug(Some(*bug), || run::<Injected>(configuration));
        assert_eq!(report.status(), 1, "{bug}: {}", report.line());
        let Verdict::Violated { broken, path, .. } = report.verdict else {
            panic!("{bug}: {}", report.line())
        };
        assert_eq!(broken.property, *property, "{bug}: {path:?}");
        let names = bug.detected_by().iter().map(|killer| killer.name());
        assert!(names.into_iter().any(|name| name == *property), "{bug} is not expected to break {property}");
        if *bug == Bug::AcknowledgesBeforeSync {
            assert!(path.len() <= 5, "the path was shortened: {path:?}");
        }
    }
}

#[test]
fn without_a_bug_the_same_rules_explore_the_same_states() {
    assert_eq!(counts(&run::<Injected>("quick")), counts(&run::<Shipped>("quick")));
}
