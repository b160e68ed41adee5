//! Replaying a member's recording with the production code gives the same outputs. Replaying it with
//! different rules, or after corruption, is detected.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;

use dkv::kv::{Outcome, Response, Revision};
use dkv::raft::rules::Route;
use dkv::raft::{
    self, Bytes, Configuration, Durable, HardState, Index, Limits, MessageKind, NodeId, Raft, RequestId,
    Term, Timer, Violation,
};
use dkv::recording::Input;
use dkv::recording::format::{
    End, FRAME_BYTES, Recording, Source, Start, Step, Unreadable, put_end, put_steps, write_start,
};
use dkv::recording::order::{Happening, Plan, Reels};
use dkv::recording::output::{self, Part};
use dkv::recording::replay::{Difference, Replay};
use dkv::recording::together::Together;
use dkv::replica::{self, Replica, Request, SnapshotPolicy};

use crate::kit::documents::{self, dump};
use crate::kit::programs::kill;
use crate::kit::{Scratch, Up, dkv, succeed, wait_while};

// --- a recording of a few steps, in memory ------------------------------------------------------------

/// Records a sole member that is elected and applies three commands. The inputs in `more` follow without outputs.
fn small(more: &[Input]) -> (Vec<u8>, Vec<Step>) {
    let id = NodeId(1);
    let disk = Durable {
        hard_state: HardState::default(),
        ..Durable::<Bytes>::genesis(id, Configuration::of_voters([id]))
    };
    let limits = (Limits::default(), SnapshotPolicy::default());
    let (mut replica, effects) = Replica::<_, Response>::restore(id, limits.0, limits.1, &disk, Index::ZERO);
    let mut bytes = Vec::new();
    let start = Start::new(7, id, limits, Index::ZERO, &effects);
    let written: Result<(), ()> = write_start(&start, &disk, |piece| {
        bytes.extend_from_slice(piece);
        Ok(())
    });
    written.expect("writing to memory does not fail");

    let command = |number: u64| (RequestId(number), Bytes::from(&b"a command"[..]));
    let proposals = (1..4).map(|number| Input::Request(Request::Propose(vec![command(number)])));
    let mut inputs: VecDeque<Input> =
        [Input::Timeout(Timer::Election)].into_iter().chain(proposals).collect();
    let mut steps = Vec::new();
    while let Some(input) = inputs.pop_front() {
        let effects = replica.step(input.clone());
        if !effects.apply.is_empty() {
            let applied = replica.node().log().range(effects.apply.after, effects.apply.to);
            let response = Response { revision: Revision(1), outcome: Outcome::NoOp };
            let responses = applied.map(|entry| (entry.id, response.clone())).collect();
            inputs.push_front(Input::Applied { last: effects.apply.to, responses });
        }
        if effects.write.is_some() {
            inputs.push_front(Input::Persisted(1));
        }
        let output = Some(output::Output::of(&effects, &mut Vec::new()));
        steps.push(Step { time_us: 8, input, output });
    }
    assert_eq!((replica.node().applied_index(), replica.waiting_requests()), (Index(4), 0));
    steps.extend(more.iter().map(|input| Step { time_us: 9, input: input.clone(), output: None }));
    let mut given = steps.iter().map(|step| (step.time_us, &step.input, step.output));
    put_steps(1, &mut given, &mut bytes);
    (bytes, steps)
}

/// The only member is killed, and the end of its recording is lost. The state at its restart shows what was committed.
#[test]
fn what_nobody_recorded_is_learnt_from_who_comes_back() {
    let (bytes, steps) = small(&[]);
    let (Start { member, limits, snapshots, .. }, first, _) =
        Recording::open(source(&bytes[..])).expect("the recording is valid");
    let restore = |disk: &Durable<Bytes>, applied| {
        Replica::<Bytes, Response>::restore(member, limits, snapshots, disk, applied)
    };
    let (mut replica, _) = restore(&first, Index::ZERO);
    let mut last = first.clone();
    let writes = steps.iter().filter_map(|step| replica.step(step.input.clone()).write);
    writes.for_each(|write| last.apply(write));
    let incarnation = |disk: Durable<Bytes>, applied| {
        let (_, effects) = restore(&disk, applied);
        Arc::new((Start::new(9, member, (limits, snapshots), applied, &effects), disk))
    };
    let applied = replica.node().applied_index();
    let first = incarnation(first, Index::ZERO);
    let second = incarnation(last, applied);

    let mut together = Together::<Raft>::default();
    let mut happen = |happening| together.happen(member, happening).expect("no invariant is violated");
    happen(Happening::Start(first));
    steps.iter().take(steps.len() / 2).for_each(|step| happen(Happening::Step(step.clone())));
    happen(Happening::Gone(Arc::clone(&second)));
    happen(Happening::Start(second));
    for input in [Input::Timeout(Timer::Election), Input::Persisted(1), Input::Persisted(1)] {
        happen(Happening::Step(Step { time_us: 10, input, output: None }));
    }
    let committed = together.ledger().expect("every member has a recording").last();
    assert_eq!(committed.index, applied.next(), "the no-op of the new term is committed");
    assert_eq!(together.leaders().len(), 2, "one leader before the restart and one after it");
}

fn source(mut bytes: impl Read) -> impl Source {
    move |count: usize, into: &mut Vec<u8>| {
        (&mut bytes).take(count as u64).read_to_end(into).map(drop).map_err(|error| error.to_string())
    }
}

/// Reads all steps and the end of a recording.
fn read(bytes: &[u8]) -> Result<(Vec<Step>, End), Unreadable> {
    let (_, _, mut recording) = Recording::open(source(bytes))?;
    let mut steps = Vec::new();
    while let Some(step) = recording.step()? {
        steps.push(step);
    }
    Ok((steps, recording.end().expect("the recording has ended")))
}

#[test]
fn what_was_recorded_is_read_and_what_was_cut_off_up_to_there() {
    let (mut bytes, steps) = small(&[]);
    let whole = bytes.len();
    assert_eq!(read(&bytes), Ok((steps.clone(), End::Torn { rest_bytes: 0 })));
    put_end(End::Full, &mut bytes);
    assert_eq!(read(&bytes), Ok((steps.clone(), End::Full)));
    let cut = |length: usize| read(&bytes[..length]);
    for length in whole + 1..bytes.len() {
        let rest_bytes = (length - whole) as u64;
        assert_eq!(cut(length), Ok((steps.clone(), End::Torn { rest_bytes })));
    }
    for length in 0..whole {
        // All steps are in one record.
        let Ok((found, End::Torn { rest_bytes })) = cut(length) else { continue };
        assert!(found.is_empty() && rest_bytes < whole as u64, "{length}");
    }
    assert_eq!(cut(whole - 1).map(|(found, _)| found), Ok(vec![]));
    assert_eq!(cut(9).expect_err("the start record is incomplete").offset_bytes, 8);
}

#[test]
fn every_flipped_bit_is_found() {
    let (mut bytes, _) = small(&[]);
    put_end(End::Stopped, &mut bytes);
    for at in 0..bytes.len() {
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            let refused = read(&bytes).expect_err("the recording is corrupt");
            assert!(refused.offset_bytes <= at as u64, "{refused}, and the damage is at {at}");
            bytes[at] ^= 1 << bit;
        }
    }
    assert!(read(&bytes).is_ok());
}

#[test]
fn frames_end_and_none_can_be_missing() {
    let (mut bytes, first) = small(&[]);
    let command = Bytes::from(vec![7; FRAME_BYTES / 2]);
    let large = |number| Input::Request(Request::Propose(vec![(RequestId(number), command.clone())]));
    let more: Vec<Input> = (0..5).map(large).collect();
    let mut next = first.len() as u64 + 1;
    let mut given = more.iter().map(|input| (9, input, None));
    let mut frames = Vec::new();
    while next <= (first.len() + more.len()) as u64 {
        let start = frames.len();
        next += put_steps(next, &mut given, &mut frames);
        assert!(frames.len() - start < 2 * FRAME_BYTES);
    }
    let all = [&bytes[..], &frames].concat();
    assert_eq!(read(&all).map(|(steps, _)| steps.len()), Ok(first.len() + more.len()));
    let length = u32::from_le_bytes(std::array::from_fn(|at| frames[at])) as usize + 12;
    bytes.extend_from_slice(&frames[length..]);
    let refused = read(&bytes).expect_err("a frame is missing");
    assert_eq!(refused.reason, "earlier steps are missing");
}

#[test]
fn the_dump_of_a_step_is_what_the_code_writes() {
    let (leader, _) = replay::<Raft>(&small(&[]).0[..]).expect("the replay matches");
    let heartbeat = Input::Timeout(Timer::Heartbeat);
    let effects = leader.replica().clone().step(heartbeat.clone());
    let output = Some(output::Output::of(&effects, &mut Vec::new()));
    let mut frame = Vec::new();
    put_steps(1, &mut [(1_766_000_000_000_000, &heartbeat, output)].into_iter(), &mut frame);
    assert_eq!(dump(&documents::read("docs/internals/formats.md"), "recorded step"), frame);
}

// --- the command ------------------------------------------------------------------------------------------

fn dkv_on(arguments: &[&str], file: &Path) -> Output {
    dkv(arguments).arg(file).output().unwrap_or_else(|error| panic!("dkv: {error}"))
}

#[test]
fn the_command_refuses_what_is_no_recording_and_survives_what_makes_no_sense() {
    let scratch = Scratch::new("recordings");
    let place = scratch.join("it.rec");
    let replay_bytes = |bytes: &[u8]| {
        fs::write(&place, bytes).expect("the file can be written");
        let output = dkv_on(&["replay"], &place);
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into_owned())
    };
    let (mut valid, _) = small(&[]);
    let (status, printed) = replay_bytes(&valid);
    assert!(status == Some(0) && printed.contains("every output matches the recording"), "{printed}");
    let (status, printed) = replay_bytes(b"#!/bin/sh\necho hello\n");
    assert!(status == Some(1) && printed.contains("byte 0: not a dkv recording"), "{printed}");
    let last = valid.len() - 1;
    valid[last] ^= 1;
    let (status, printed) = replay_bytes(&valid);
    assert!(status == Some(1) && printed.contains("0 steps match the recording"), "{printed}");
    assert!(printed.contains("the recording is corrupt: record checksum mismatch"), "{printed}");
    // As after a panic: the last step has no output.
    let (status, printed) = replay_bytes(&small(&[Input::Persisted(7)]).0);
    assert!(status == Some(1) && printed.contains("the replica panicked at step "), "{printed}");
    assert_eq!(dkv_on(&["replay"], &scratch.join("nothing")).status.code(), Some(1));
}

// --- real members -----------------------------------------------------------------------------------------

/// Replays a recording under the rules `R`. Returns the final replica and how the recording ended.
fn replay<R: replica::Rules>(bytes: impl Read) -> Result<(Replay<R>, End), Box<Difference>> {
    let (start, disk, mut recording) =
        Recording::open(source(bytes)).unwrap_or_else(|error| panic!("{error}"));
    let (mut replay, _) = Replay::<R>::start(&start, &disk)?;
    while let Some(step) = recording.step().unwrap_or_else(|error| panic!("{error}")) {
        let _effects = replay.step(step)?;
    }
    Ok((replay, recording.end().expect("the recording has ended")))
}

/// Runs all recordings together under the rules `R`. Returns how many steps the ledger has seen.
fn run_together<R: replica::Rules>(places: &[PathBuf]) -> Result<u64, Violation> {
    let open = |file: usize| File::open(&places[file]).map(source).map_err(|error| error.to_string());
    let plan = Plan::of(places.len(), open).unwrap_or_else(|broken| panic!("{broken:?}"));
    let members: Vec<NodeId> = plan.members().collect();
    let mut together = Together::<R>::default();
    let mut happened = vec![0; members.len()];
    let mut reels = Reels::new(&plan, open);
    let mut checked = 0;
    while let Some(member) = plan.next(&happened) {
        let happening = reels.next(member).unwrap_or_else(|broken| panic!("{broken:?}"));
        happened[member] += 1;
        together.happen(members[member], happening)?;
        checked += u64::from(together.ledger().is_some());
    }
    Ok(checked)
}

/// An injected bug: every message is sent at once, without waiting for the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SendsBeforeSync;

impl raft::Rules for SendsBeforeSync {
    fn route(_: MessageKind) -> Route {
        Route::Now
    }
}

impl replica::Rules for SendsBeforeSync {}

#[test]
fn members_that_were_killed_under_load_are_replayed_and_other_rules_are_told() {
    let recordings = Scratch::new("recorded");
    let place = |name: &str| -> PathBuf { recordings.join(name) };
    let file = |name: &str| File::open(place(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    let records = ["--record", recordings.path().to_str().expect("the path is UTF-8")];
    let mut up = Up::start_with("recorded-cluster", &records);
    assert_eq!(up.dkv(&["put", "before", "it"]), "OK\n");
    // Requests to the killed member fail, so the benchmark's exit status is ignored.
    let mut load =
        dkv(&["bench", "put", "--clients", "16", "--seconds", "1", "--endpoints", &up.endpoints.join(",")]);
    let mut load = load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the benchmark starts");
    // On a slow machine the benchmark may end before the recording has that size.
    wait_while(|| {
        up.dkv(&["put", "during", &"v".repeat(2000)]);
        fs::metadata(place("n1.rec")).is_ok_and(|file| file.len() < 100_000)
    });
    succeed(kill().arg("-KILL").arg(&up.members[0].process));
    load.wait().expect("the benchmark ends");
    up.started();
    assert_eq!(up.dkv(&["put", "after", "it"]), "OK\n");
    assert_eq!(up.dkv(&["get", "after"]), "after\nit\n");
    up.stop();

    let names = ["n1.rec.1", "n1.rec", "n2.rec", "n3.rec"];
    for name in names {
        let (member, _) =
            replay::<Raft>(file(name)).unwrap_or_else(|difference| panic!("{name}: {difference}"));
        assert!(member.steps() > 0 && member.replica().node().term() > Term::ZERO, "{name}");
        let output = dkv_on(&["replay", "--json"], &place(name));
        assert!(output.status.success(), "{name}: {output:?}");
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
        assert_eq!(json["steps"].as_u64(), Some(member.steps()), "{json}");
    }
    // A follower acknowledges entries only after its sync, so the bug changes its messages.
    let difference = names.into_iter().find_map(|name| replay::<SendsBeforeSync>(file(name)).err());
    let difference = difference.expect("two members are followers");
    assert!(difference.parts.iter().any(|unequal| unequal.part == Part::Messages), "{difference}");
    assert!(difference.to_string().contains("messages: recorded nothing, replayed ["), "{difference}");

    // Replay all recordings together, as one cluster.
    let places = names.map(place);
    let printed = succeed(dkv(&["replay", "--json"]).args(&places));
    let json: serde_json::Value = serde_json::from_str(&printed).expect("the output is JSON");
    assert!(json["holds"] == true && json["restarts"] == 1 && json["commit"].as_u64() > Some(2), "{json}");
    assert!(json["left_out"].as_array().is_some_and(Vec::is_empty), "{json}");
    let checked = run_together::<Raft>(&places).unwrap_or_else(|violation| panic!("{violation}"));
    assert!(checked > 100 && json["judged_together"] == checked, "{json}");
    run_together::<SendsBeforeSync>(&places).expect_err("the checker detects the early messages");
    let mut twice = dkv(&["replay"]);
    let twice = twice.args([&places[2], &places[3], &places[2]]).output().expect("the program starts");
    let printed = String::from_utf8_lossy(&twice.stderr);
    assert!(
        twice.status.code() == Some(1) && printed.contains("the recording duplicates another one"),
        "{printed}"
    );
}
