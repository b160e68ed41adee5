//! `dkv torture`: a cluster of real processes, to which everything is done that goes wrong with machines and networks, while
//! clients ask of it what they like; then what they saw is judged. After Jepsen.
//!
//! ```text
//!   clients ──────────► members ◄──► links ◄──► members        processes, killed and paused; packets, lost and held up
//!      │                   ▲           ▲
//!      ▼                   └─ nemesis ─┘
//!   record ──► judge ──► report
//! ```
//!
//! What the system does wrong and what this machine does wrong have different statuses, and are never mixed: 1 says that a
//! promise did not hold, 3 that the harness could not do its work and nothing is known.
//!
//! Left out: whole machines, of which only the processes die here, so that what was written and not synced survives; clients
//! that are cut off from members that run.

mod checker;
mod churn;
mod clients;
mod history;
pub(crate) mod members;
mod nemesis;
pub(crate) mod report;
mod requests;

use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::checker::{Content, Finding};
use self::clients::Client;
use self::history::{Outcome, Recorder};
use self::members::{Members, SmallDisk};
pub(crate) use self::nemesis::Kind;
use self::nemesis::Nemesis;
use super::proxy::{Links, Weather};
use crate::cluster::random::Random;
use crate::sim::history::Call;

/// An interrupt ended it, and nothing was wrong until then.
pub(crate) const INTERRUPTED: u8 = 130;

/// When all is healed, all members have the same by then.
const CONVERGENCE: Duration = Duration::from_secs(60);

/// A transaction has no room for more steps than 128.
const READ_AT_ONCE: usize = 100;

/// Who reads everything in the end.
const LAST_CLIENT: usize = usize::MAX;

/// Clients end what they have begun by then.
const CLIENTS_END: Duration = Duration::from_secs(30);

/// The settings of a run.
pub(crate) struct Options {
    pub(crate) minutes: f64,
    pub(crate) nodes: u8,
    pub(crate) clients: u16,
    pub(crate) faults: Vec<Kind>,
    pub(crate) snapshot_count: u64,
    pub(crate) record: bool,
    pub(crate) json: bool,
    pub(crate) server: Option<PathBuf>,
}

/// Whose fault it is.
#[derive(Debug)]
pub(crate) enum Trouble {
    /// This machine's, or this program's: nothing is known of the system.
    Harness(String),
    /// The system's.
    System(String),
}

/// What became of it.
pub(crate) struct Outcomes {
    seed: u64,
    nodes: usize,
    kinds: Vec<Kind>,
    skipped: Option<&'static str>,
    events: history::Events,
    pub(crate) findings: Vec<Finding>,
    pub(crate) is_interrupted: bool,
    elapsed: Duration,
}

/// A folder of this name, or with a number behind it: what the same seed has shown before is kept.
pub(crate) fn unused(name: &str) -> PathBuf {
    let numbered = (2_u64..).map(|number| format!("{name}-{number}"));
    let mut names = [name.to_owned()].into_iter().chain(numbered).map(PathBuf::from);
    names.find(|name| !name.exists()).expect("there are more numbers than folders")
}

/// A folder of our own: what an earlier run has left there is removed, and nothing else.
pub(crate) fn prepare(folder: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", folder.display());
    fs::create_dir_all(folder).map_err(failed)?;
    if fs::read_dir(folder).map_err(failed)?.next().is_some() {
        if !folder.join(HISTORY).is_file() {
            return Err(format!("{} has something else in it: name another --out", folder.display()));
        }
        members::clear(folder);
        drop(fs::remove_dir_all(folder.join(members::RECORDINGS)));
    }
    Ok(())
}

const HISTORY: &str = "history.jsonl";
pub(crate) const REPORT: &str = "report.html";

/// Tells the terminal how it goes: a bar for who watches, and else a line for each fault.
struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    fn new(seconds: u64, may_draw: bool) -> Progress {
        let bar = (may_draw && io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new(seconds);
            if let Ok(style) = ProgressStyle::with_template("[{bar:30}] {msg}") {
                bar.set_style(style.progress_chars("=> "));
            }
            bar
        });
        Progress { bar }
    }

    fn say(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| eprintln!("{line}")),
            None => eprintln!("{line}"),
        }
    }

    /// Shows how far it is, every second, for as long as it is polled.
    async fn show<N>(&self, recorder: &Recorder, seconds: u64) -> N {
        let mut before = 0;
        loop {
            sleep(Duration::from_secs(1)).await;
            let (answered, now) = (recorder.answered(), recorder.now().as_secs());
            if let Some(bar) = &self.bar {
                let (rate, left) = (answered - before, seconds.saturating_sub(now));
                bar.set_position(now);
                bar.set_message(format!("{answered} answered, {rate} in the last second, {left} s left"));
            }
            before = answered;
        }
    }
}

pub(crate) async fn torture(arguments: &Options, seed: u64, folder: &Path) -> Result<Outcomes, Trouble> {
    let harness = |error: io::Error| Trouble::Harness(error.to_string());
    let program = arguments.server.clone().map_or_else(std::env::current_exe, Ok).map_err(harness)?;
    let nodes = usize::from(arguments.nodes);
    let mut random = Random::new(seed);
    let mut kinds = match &arguments.faults[..] {
        [] => <Kind as clap::ValueEnum>::value_variants().to_vec(),
        some => some.to_vec(),
    };
    let progress = Progress::new((arguments.minutes * 60.0) as u64, !arguments.json);
    progress.say(&format!("seed {seed}, {nodes} members, everything in {}", folder.display()));

    let may_fill = kinds.contains(&Kind::FullDisk);
    let disk = may_fill.then(|| SmallDisk::mount(&members::directory(folder, "n1"))).flatten();
    let skipped = (may_fill && disk.is_none()).then_some("full-disk: a small disk cannot be mounted here");
    if let Some(skipped) = skipped {
        kinds.retain(|kind| *kind != Kind::FullDisk);
        progress.say(&format!("SKIPPED {skipped}"));
    }
    let about = json!({ "version": 1, "seed": seed, "members": nodes, "clients": arguments.clients,
        "faults": kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>() });
    let recorder = Recorder::new(&folder.join(HISTORY), &about)?;
    // One place more, for whoever joins.
    let links = Links::new(nodes + 1, random.next_u64(), false);
    let (folder, snapshot_count) = (folder.to_path_buf(), arguments.snapshot_count);
    let settings = members::Settings { program, folder, nodes, snapshot_count, records: arguments.record };
    let mut members = Members::new(settings, &links).await?;
    // What never ran has broken no promise.
    members.revive().await.map_err(|(Trouble::Harness(reason) | Trouble::System(reason))| {
        Trouble::Harness(format!("the cluster does not start: {reason}"))
    })?;

    let places: Vec<_> = members.all.iter().map(|member| member.clients.clone()).collect();
    let ((stop_clients, clients_stopped), (stop, stopped)) = (watch::channel(false), watch::channel(false));
    let mut clients = JoinSet::new();
    for number in 0..usize::from(arguments.clients) {
        let random = Random::new(random.next_u64());
        let client = Client::new(number, places.clone(), members.lives.clone(), recorder.clone(), random);
        clients.spawn(client.run(clients_stopped.clone()));
    }
    let tell = |what: &str| progress.say(&format!("{:7.1} s  {what}", recorder.now().as_secs_f64()));
    let mut nemesis = Nemesis {
        members: &mut members,
        links: &links,
        disk: disk.as_ref(),
        kinds: kinds.clone(),
        random: Random::new(random.next_u64()),
        recorder: recorder.clone(),
        tell: &tell,
        stop: stopped,
    };
    let seconds = arguments.minutes * 60.0;
    let mut is_interrupted = false;
    let ended = {
        let mut done = std::pin::pin!(nemesis.run());
        tokio::select! {
            ended = &mut done => ended,
            never = progress.show(&recorder, seconds as u64) => never,
            is_over = over(seconds) => {
                is_interrupted = is_over;
                if is_interrupted {
                    tell("interrupted: what was begun is brought to its end; once more ends all at once");
                    tokio::spawn(end_at_once(disk.as_ref().map(SmallDisk::place)));
                }
                stop.send_replace(true);
                done.await
            }
        }
    };
    let elapsed = recorder.now();
    let mut findings = Vec::new();
    match ended {
        Ok(()) => {}
        Err(Trouble::System(reason)) => findings.push(Finding::new("a member is gone", reason)),
        Err(harness) => return Err(harness),
    }
    stop_clients.send_replace(true);
    while let Some(client) = timeout(CLIENTS_END, clients.join_next())
        .await
        .map_err(|_| Trouble::Harness("clients do not come to an end".to_owned()))?
    {
        client.map_err(|failure| Trouble::Harness(format!("a client: {failure}")))?;
    }
    links.set(|_, _| Some(Weather::default()));
    if findings.is_empty() {
        tell("all is healed; the members are compared");
        let places: Vec<_> = members.present().iter().map(|place| places[*place].clone()).collect();
        findings.extend(compare(&places, &recorder).await?);
    }
    if let Some(bar) = &progress.bar {
        bar.finish_and_clear();
    }
    for member in members.present() {
        members.kill(member).await;
    }
    let events = recorder.finish()?;
    progress.say(&format!("{} operations are judged", events.entries.len()));
    let (found, is_undecided) = checker::judge(&events.entries);
    findings.extend(found);
    if is_undecided && findings.is_empty() {
        return Err(Trouble::Harness("the search for an order of all operations was given up".to_owned()));
    }
    Ok(Outcomes { seed, nodes, kinds, skipped, events, findings, is_interrupted, elapsed })
}

/// Waits until the time is up, or somebody does not want to wait for that. Returns whether it was that.
async fn over(seconds: f64) -> bool {
    tokio::select! {
        () = sleep(Duration::from_secs_f64(seconds)) => false,
        _ = tokio::signal::ctrl_c() => true,
    }
}

/// The members end with their input, which ends with this process. The small disk would stay.
async fn end_at_once(disk: Option<PathBuf>) {
    if tokio::signal::ctrl_c().await.is_ok() {
        disk.iter().for_each(|place| members::unmount(place));
        std::process::exit(i32::from(INTERRUPTED));
    }
}

/// Waits until all members have the same revision, and compares what they have; then until each would save the very bytes that the
/// others would, down to the last entry that it has applied. A last client reads it too, so that whatever is missing shows in the
/// history.
async fn compare(places: &[String], recorder: &Recorder) -> Result<Option<Finding>, Trouble> {
    let end = Instant::now() + CONVERGENCE;
    loop {
        let how = match contents(places, recorder).await {
            Ok(contents) if contents.iter().any(|content| content.revision != contents[0].revision) => {
                let revisions: Vec<_> = contents.iter().map(|content| content.revision.to_string()).collect();
                format!("their revisions are {}", revisions.join(", "))
            }
            Ok(contents) => match checker::differ(&contents) {
                None if contents.iter().all(|content| content.saved == contents[0].saved) => return Ok(None),
                None => "they have the same keys, and differ in the rest".to_owned(),
                difference => return Ok(difference),
            },
            Err(reason) => reason,
        };
        if Instant::now() > end {
            let detail = format!("a minute after all was healed, {how}");
            return Ok(Some(Finding::new("the members do not become equal", detail)));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// What each member has, after a read at it of all that was ever written, which needs a leader.
async fn contents(places: &[String], recorder: &Recorder) -> Result<Vec<Content>, String> {
    let keys: Vec<_> = recorder.keys().into_iter().collect();
    let failed = |member: usize| {
        move |status: tonic::Status| format!("member {} says: {}", member + 1, status.message())
    };
    let mut channels = Vec::new();
    for (member, place) in places.iter().enumerate() {
        let channel =
            requests::endpoint(place).connect().await.map_err(|_| format!("nobody answers at {place}"))?;
        for keys in keys.chunks(READ_AT_ONCE) {
            let call = Call::Read(keys.to_vec());
            let asked = recorder.ask(call.clone());
            let answer = requests::carry_out(channel.clone(), &call).await.map_err(failed(member))?;
            recorder.end(asked, Outcome::Answered(answer), LAST_CLIENT, member, None);
        }
        channels.push(channel);
    }
    // After all of these, which stand in the log.
    let mut contents = Vec::new();
    for (member, channel) in channels.into_iter().enumerate() {
        let (revision, keys) = requests::read_all(channel.clone(), false).await.map_err(failed(member))?;
        let saved = requests::hash_of_all(channel).await.map_err(failed(member))?;
        contents.push(Content { revision, keys, saved });
    }
    Ok(contents)
}
