//! A panic in any thread or task stops the member. `dkv serve` then exits, and an embedded member tells its owner. The
//! exception is a panic in the client of an outside service.
//!
//! A `tracing` subscriber injects the panics, so the server has no code for that. The subscriber and the panic hook are
//! global, so each test runs itself in a process of its own.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fmt, panic, thread};

use dkv::embed::{Builder, Error, ErrorKind};
use dkv::raft::Raft;
use tokio::time::timeout;
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use crate::kit::{
    Purpose, Scratch, delay_async, dkv, dkv_line, eventually, free_address, make_certificates, port_of,
    send_http, succeed,
};

const LIMIT: Duration = Duration::from_secs(120);

/// The client address, the peer address and the number of the victim, in the test's own process.
const SETUP: &str = "PANIC_TEST_SETUP";

const INJECTED: &str = "an injected panic";

/// What panics when a thread logs a message.
#[derive(Clone, Copy, Debug)]
enum Part {
    Thread,
    /// A new task on the thread's runtime, whose handle is dropped.
    Task,
    /// A new job in that runtime's blocking pool.
    Job,
}

#[derive(Clone, Copy, Debug)]
struct Victim {
    /// The start of the thread's name.
    thread: &'static str,
    message: &'static str,
    part: Part,
}

/// One victim for each kind of worker that every member has.
fn victims() -> Vec<Victim> {
    let threads = "worker- log apply flush copy snapshots preallocator admission timers directory watch audit \
                   certificates expiry digest recorder";
    let mut victims = Vec::from_iter(threads.split(' ').map(at_its_start));
    victims.push(Victim { thread: "flush", message: "rewrote the store", part: Part::Thread });
    for part in [Part::Thread, Part::Task, Part::Job] {
        victims.push(Victim { thread: "", message: "serves clients on", part });
        victims.push(Victim { thread: "worker-", message: "request", part });
    }
    victims
}

fn at_its_start(thread: &'static str) -> Victim {
    Victim { thread, message: "the thread has started", part: Part::Thread }
}

static VICTIM: Mutex<Option<Victim>> = Mutex::new(None);

fn choose(victim: Option<Victim>) {
    *VICTIM.lock().expect("no holder panics") = victim;
}

/// After how many events of HTTP/2 a client panics next, or 0 for never. The number grows with each panic.
static CLIENT_PERIOD: AtomicUsize = AtomicUsize::new(0);

/// Marks the span of a client's HTTP/2 connection. Its task is one that hyper starts, and it holds the connection's lock
/// during many of its events.
struct OfClient;

fn kill_client_sometimes() {
    static EVENTS: AtomicUsize = AtomicUsize::new(0);
    let period = CLIENT_PERIOD.load(Ordering::Relaxed);
    if period == 0 || thread::panicking() {
        return;
    }
    if EVENTS.fetch_add(1, Ordering::Relaxed) >= period {
        EVENTS.store(0, Ordering::Relaxed);
        _ = CLIENT_PERIOD.compare_exchange(period, period + 7, Ordering::Relaxed, Ordering::Relaxed);
        panic!("{INJECTED}");
    }
}

/// Kills the victim, and prints errors in place of the member's logger.
struct Killer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Killer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        attributes.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "peer" && format!("{value:?}") == "Client" {
                context.span(id).expect("the span is new").extensions_mut().insert(OfClient);
            }
        });
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut spans = context.event_scope(event).into_iter().flatten();
        if spans.any(|span| span.extensions().get::<OfClient>().is_some()) {
            kill_client_sometimes();
        }
        if !event.metadata().target().starts_with("dkv") {
            return;
        }
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                message = format!("{value:?}");
            }
        });
        if *event.metadata().level() == Level::ERROR {
            println!("{message}");
        }
        let Some(victim) = *VICTIM.lock().expect("no holder panics") else { return };
        let is_on_thread = thread::current().name().is_some_and(|name| name.starts_with(victim.thread));
        if is_on_thread && message.contains(victim.message) {
            match victim.part {
                Part::Thread => panic!("{INJECTED}"),
                Part::Task => drop(tokio::spawn(async { panic!("{INJECTED}") })),
                Part::Job => drop(tokio::task::spawn_blocking(|| panic!("{INJECTED}"))),
            }
        }
    }
}

/// The flags of a member that has every kind of thread.
fn flags<'a>(clients: &'a str, peers: &'a str) -> [(&'static str, &'a str); 10] {
    [
        ("listen-client-urls", clients),
        ("initial-advertise-peer-urls", peers),
        ("engine", "redb"),
        ("threads", "1"),
        ("audit-log", "audit"),
        ("record", "recording"),
        ("peer-cert-file", "certs/a.crt"),
        ("peer-key-file", "certs/a.key"),
        ("peer-trusted-ca-file", "certs/ca.crt"),
        ("geo-trusted-ca-file", "certs/ca.crt"),
    ]
}

/// Sends the requests that start the threads which run on demand. Closing the connections cancels them.
fn disturb(address: &str) -> Vec<TcpStream> {
    let requests = [
        ("lease/grant", r#"{"TTL": 600}"#),
        ("watch", r#"{"create_request": {"key": "YQ=="}}"#),
        ("maintenance/defragment", "{}"),
    ];
    let port = port_of(address);
    let send = |(path, body)| send_http(port, &format!("POST /v3/{path} HTTP/1.1"), "", body);
    requests.into_iter().filter_map(send).collect()
}

/// Disturbs a member until the [`LIMIT`], and then fails. The member may not be listening yet.
async fn keep_disturbing(address: &str) -> ! {
    let mut connections = Vec::new();
    let mut pause = Duration::from_millis(20);
    while pause < LIMIT {
        connections.extend(disturb(address));
        delay_async(Purpose::Pacing, pause).await;
        pause += pause / 2;
    }
    panic!("the member has not stopped");
}

/// Runs the current test again in `directory`, and returns its output. The test must pass.
fn run_in_own_process(directory: &Path, victim: usize) -> String {
    let mut test = Command::new(env::current_exe().expect("the test has a path"));
    test.args([
        "--exact",
        "--nocapture",
        "--include-ignored",
        thread::current().name().expect("a test's thread has its name"),
    ]);
    test.env(SETUP, format!("{} {} {victim}", free_address(), free_address()));
    let output = succeed(test.current_dir(directory));
    assert!(output.contains(" 1 passed;"), "{output}");
    output
}

/// In the test's own process, installs the subscriber and returns the parts of [`SETUP`].
fn set_up_own_process() -> Option<(String, String, usize)> {
    let setup = env::var(SETUP).ok()?;
    let [clients, peers, victim] =
        Vec::from_iter(setup.split(' ')).try_into().expect("the setup has three parts");
    tracing_subscriber::registry().with(Killer).init();
    Some((clients.to_owned(), peers.to_owned(), victim.parse().expect("the value is a number")))
}

#[test]
fn serve_exits_when_any_worker_panics() {
    let mut victims = victims();
    victims.extend(["stderr", "signals", "memory"].map(at_its_start));
    let Some((clients, peers, number)) = set_up_own_process() else {
        let scratch = Scratch::new("panics-serve");
        make_certificates(scratch.path());
        for (number, victim) in victims.iter().enumerate() {
            let output = run_in_own_process(scratch.path(), number);
            let is_reported = |line: &str| line.contains("stopping: thread '") && line.contains(INJECTED);
            assert!(output.lines().any(is_reported), "{victim:?}: {output}");
        }
        return;
    };
    choose(Some(victims[number]));
    let flags = flags(&clients, &peers).map(|(flag, value)| format!("--{flag}={value}"));
    let arguments = flags.into_iter().chain(["--log-format=json".to_owned()]).map(Into::into).collect();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime starts").block_on(keep_disturbing(&clients))
    });
    let status = dkv::cli::serve_by::<Raft, _>(arguments, |directory| directory);
    assert_eq!(status, ExitCode::from(101));
}

/// Starts a member, and returns the error with which it stops. It may stop before it has started.
async fn failure(builder: &Builder, clients: &str) -> Error {
    let member = match builder.clone().start().await {
        Ok(member) => member,
        Err(error) => return error,
    };
    tokio::select! {
        error = member.failed() => error,
        never = keep_disturbing(clients) => never,
    }
}

fn put(url: &str) {
    assert_eq!(succeed(&mut dkv(&["put", "k", "v", "--endpoints", url])), "OK\n");
}

#[tokio::test]
async fn an_embedded_member_reports_any_panic_and_spares_its_process() {
    let Some((clients, peers, _)) = set_up_own_process() else {
        let scratch = Scratch::new("panics-embed");
        make_certificates(scratch.path());
        run_in_own_process(scratch.path(), 0);
        return;
    };
    let bystander = Builder::new("bystander").start().await.expect("the member starts");
    timeout(LIMIT, bystander.ready()).await.expect("the member has a quorum").expect("the member is running");
    let set = |builder: Builder, (flag, value)| builder.set(flag, value);
    let builder = flags(&clients, &peers).into_iter().fold(Builder::new("data"), set);

    // Each start shows that the member before it has freed its ports and its directory.
    for victim in victims() {
        choose(Some(victim));
        let error = failure(&builder, &clients).await;
        assert_eq!(error.kind(), ErrorKind::Panicked, "{victim:?}: {error}");
        assert!(error.to_string().contains(INJECTED), "{victim:?}: {error}");
    }

    // The program replaces the panic hook while a member runs. Both must learn of the next panic.
    static SEEN: AtomicUsize = AtomicUsize::new(0);
    choose(None);
    let member = builder.start().await.expect("the member starts");
    timeout(LIMIT, member.ready()).await.expect("the member has a quorum").expect("the member is running");
    put(member.client_url());
    panic::set_hook(Box::new(|info| {
        SEEN.fetch_add(1, Ordering::Relaxed);
        eprintln!("{info}");
    }));
    choose(Some(Victim { thread: "worker-", message: "request", part: Part::Task }));
    tokio::select! {
        error = member.failed() => assert_eq!(error.kind(), ErrorKind::Panicked),
        never = keep_disturbing(&clients) => never,
    }
    choose(None);
    assert!(SEEN.load(Ordering::Relaxed) > 0);

    // Neither those panics nor one of the program's own thread concern another member.
    thread::spawn(|| panic!("the program's own panic")).join().expect_err("the thread panics");
    put(bystander.client_url());
    bystander.stop().await.expect("the other member has not failed");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_panic_in_any_task_of_a_link_spares_an_embedded_member() {
    if set_up_own_process().is_none() {
        let scratch = Scratch::new("panics-link");
        let output = run_in_own_process(scratch.path(), 0);
        let is_reported =
            |line: &str| line.contains("the client of a link panicked") && line.contains(INJECTED);
        assert!(output.lines().any(is_reported), "{output}");
        return;
    }
    // Many programs end their process in their hook, so it must not see a panic that is confined.
    static SEEN: AtomicUsize = AtomicUsize::new(0);
    panic::set_hook(Box::new(|info| {
        SEEN.fetch_add(1, Ordering::Relaxed);
        eprintln!("{info}");
    }));
    let one = Builder::new("one").start().await.expect("the member starts");
    let other = Builder::new("other").start().await.expect("the member starts");
    for member in [&one, &other] {
        timeout(LIMIT, member.ready())
            .await
            .expect("the member has a quorum")
            .expect("the member is running");
    }
    let run = |url: &str, line: &str| succeed(&mut dkv_line(&format!("{line} --endpoints {url}")));
    for (from, to) in [(&one, &other), (&other, &one)] {
        run(from.client_url(), &format!("geo link peer {} --prefix k", to.client_url()));
    }

    CLIENT_PERIOD.store(1, Ordering::Relaxed);
    eventually("panics at every stage of a connection", || {
        put(one.client_url());
        CLIENT_PERIOD.load(Ordering::Relaxed) > 250
    });
    CLIENT_PERIOD.store(0, Ordering::Relaxed);
    run(one.client_url(), "put k last");
    eventually("a working link", || run(other.client_url(), "get k").contains("last"));
    for member in [one, other] {
        member.stop().await.expect("the member has not failed");
    }
    assert_eq!(SEEN.load(Ordering::Relaxed), 0);
}
