//! No answer of an outside service stops or hangs a member.
//!
//! | file | job |
//! |---|---|
//! | `odd_http`, `odd_grpc` | servers and proxies on loopback that spoil answers |
//! | `generated_answers` | seeded odd answers of each service |
//! | `known_answers` | answers that have stopped a member |
//! | `pods` | a stand-in for Kubernetes' API, and how a pod starts on its answers |

mod generated_answers;
mod known_answers;
mod odd_grpc;
mod odd_http;
mod pods;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::{Node, words};
use crate::kit::etcd::comparable_etcd;
use crate::kit::generated::Generator;
use crate::kit::{Process, eventually, free_address, get, isolated, port_of, try_http};

/// Decides which answers are odd. Clones share the decisions.
///
/// The seed fixes the sequence of the oddities. Timing decides which request meets which, so a failing test prints them.
#[derive(Clone)]
struct Odd(Arc<Mutex<Draws>>);

struct Draws {
    generator: Generator,
    /// How many of a thousand answers are odd.
    permille: u64,
    journal: Vec<String>,
}

impl Odd {
    /// At first no answer is odd.
    fn new(seed: u64) -> Odd {
        Odd(Arc::new(Mutex::new(Draws { generator: Generator::new(seed), permille: 0, journal: Vec::new() })))
    }

    fn draws(&self) -> MutexGuard<'_, Draws> {
        self.0.lock().expect("no holder panics")
    }

    fn set_permille(&self, permille: u64) {
        self.draws().permille = permille;
    }

    /// The number of odd answers so far.
    fn count(&self) -> u64 {
        self.draws().journal.len() as u64
    }

    /// May call `spoil`, which returns what it has done to the answer for `request`.
    fn sometimes(&self, request: &str, spoil: impl FnOnce(&mut Generator) -> String) {
        let Draws { generator, permille, journal } = &mut *self.draws();
        if generator.random.chance(*permille) {
            journal.push(format!("{request:.80}: {:.300}", spoil(generator)));
        }
    }
}

/// Prints the latest odd answers if the test fails.
struct Journal(Odd);

impl Drop for Journal {
    fn drop(&mut self) {
        if thread::panicking()
            && let Ok(draws) = self.0.0.lock()
        {
            let latest = &draws.journal[draws.journal.len().saturating_sub(20)..];
            eprintln!("---- the latest odd answers: {latest:#?}");
        }
    }
}

/// Makes a call through the JSON gateway, and returns its status and its body. The member must answer.
#[track_caller]
fn post(node: &Node, path: &str, body: &Value) -> (u16, String) {
    let response = try_http(node.port, &format!("POST /v3/{path}"), "", &body.to_string());
    let response = response.unwrap_or_else(|| panic!("{path} has no answer"));
    (response.status, response.text())
}

fn pair(key: &str, value: &str) -> Value {
    json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) })
}

#[track_caller]
fn put(node: &Node, key: &str) {
    let (status, body) = post(node, "kv/put", &pair(key, "v"));
    assert_eq!(status, 200, "{body}");
}

/// Checks that the member reports its state, and then stops in order.
#[track_caller]
fn assert_unharmed(mut node: Node) {
    node.process.assert_running();
    for path in ["/livez", "/metrics", "/status"] {
        assert_eq!(get(node.port, path).status, 200, "{path}");
    }
    node.process.terminate();
    assert!(node.process.wait().success(), "{}", node.process.errors());
}

/// A member that sends a span for each call to the collector at this address.
fn traced_member(directory: &Path, collector: &str) -> Node {
    let flags = format!(
        "--enable-distributed-tracing --distributed-tracing-address={collector} \
         --distributed-tracing-sampling-rate=1000000"
    );
    Node::start(directory, "data", &flags, &[])
}

/// A new etcd of one member.
struct Etcd {
    _process: Process,
    address: String,
}

impl Etcd {
    /// Skips the test if etcd is missing.
    fn start(directory: &Path) -> Option<Etcd> {
        comparable_etcd()?;
        let address = free_address();
        let peer = free_address();
        let flags = format!(
            "--data-dir etcd --listen-client-urls http://{address} --advertise-client-urls http://{address} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --initial-cluster default=http://{peer} --unsafe-no-fsync"
        );
        let mut process = Process::start("etcd", isolated("etcd", directory).args(words(&flags)));
        let write = pair("first", "v").to_string();
        eventually("a write to etcd", || {
            process.assert_running();
            try_http(port_of(&address), "POST /v3/kv/put", "", &write).is_some_and(|it| it.status == 200)
        });
        Some(Etcd { _process: process, address })
    }
}
