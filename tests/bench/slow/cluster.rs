//! The cluster of one measurement, and its clients. They use the JSON gateway and `etcdctl`, which serve both systems.

use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::kit::http::{JSON, try_http};
use crate::members::{Members, Result, command};

pub(crate) const SIZE: u16 = 3;
pub(crate) const CLIENT_PORTS: Range<u16> = 2400..2400 + SIZE;
pub(crate) const PEER_PORTS: Range<u16> = CLIENT_PORTS.end..CLIENT_PORTS.end + SIZE;

/// A key that every started cluster has.
pub(crate) const READY: &str = "ready";

/// The pause before a client repeats a request that has failed.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Three members, and the programs that end with them.
pub(crate) struct Cluster {
    members: Members,
    companions: Vec<Child>,
}

impl Cluster {
    /// Returns when every member accepts a put.
    pub(crate) fn start(program: &str, flags: &str) -> Result<Cluster> {
        let mut members = Members::new("slow")?;
        members.start(SIZE, CLIENT_PORTS.start, || command(program, flags))?;
        let deadline = Instant::now() + START_TIMEOUT;
        for port in CLIENT_PORTS {
            while let Err(error) = post(port, "kv/put", &json!({"key": encode(READY)})) {
                members.check_running()?;
                if Instant::now() > deadline {
                    return Err(format!("the cluster did not start: {error}").into());
                }
                sleep(RETRY_PAUSE);
            }
        }
        Ok(Cluster { members, companions: Vec::new() })
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        self.members.processes.iter().map(Child::id).collect()
    }

    /// Starts a program that ends with the cluster.
    pub(crate) fn run_beside(&mut self, mut program: Command, output: Stdio) -> Result<()> {
        program.stdout(output).stderr(Stdio::null());
        let process = program
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", program.get_program().display()))?;
        self.companions.push(process);
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.companions {
            _ = process.kill().and_then(|()| process.wait());
        }
    }
}

/// Runs a program to its end.
pub(crate) fn run(program: &str, flags: &str) -> Result<()> {
    let status =
        command(program, flags).status().map_err(|error| format!("cannot run {program}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("`{program} {flags}` has ended with {status}").into()) }
}

pub(crate) fn etcdctl(port: u16, line: &str) -> Command {
    command("etcdctl", &format!("--endpoints=127.0.0.1:{port} --command-timeout=600s {line}"))
}

/// A key or a value as the gateway takes it.
pub(crate) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// An encoded value that no store can compress.
pub(crate) fn random_value(size: usize) -> String {
    let mut bytes = vec![0; size];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    encode(bytes)
}

/// Sends one request to the gateway, on a new connection.
pub(crate) fn post(port: u16, path: &str, request: &impl ToString) -> Result<Value> {
    let response = try_http(port, &format!("POST /v3/{path}"), JSON, &request.to_string());
    let response = response.ok_or_else(|| format!("{path}: no response from port {port}"))?;
    if response.status != 200 {
        return Err(format!("{path}: {}", response.text()).into());
    }
    Ok(serde_json::from_str(&response.text())?)
}

/// A number in a response. The gateway writes a number as a string, and omits a zero.
pub(crate) fn number(response: &Value, field: &str) -> Result<u64> {
    Ok(response[field].as_str().unwrap_or("0").parse()?)
}

pub(crate) fn highest_term() -> Result<u64> {
    let mut highest = 0;
    for port in CLIENT_PORTS {
        let status = post(port, "maintenance/status", &json!({}))?;
        highest = highest.max(number(&status, "raftTerm")?);
    }
    Ok(highest)
}

/// Runs `client` on `count` threads, each with its own number. Returns their results.
pub(crate) fn in_parallel<T: Send>(count: u16, client: impl Fn(u16) -> T + Sync) -> Vec<T> {
    let client = &client;
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..count).map(|number| scope.spawn(move || client(number))));
        threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).collect()
    })
}

/// The client port for a numbered client or request. The numbers take turns among the members.
pub(crate) fn port_for(number: impl Into<usize>) -> u16 {
    CLIENT_PORTS.start + (number.into() % usize::from(SIZE)) as u16
}
