//! dkv accepts and refuses the same certificates as etcd, except for the differences in the manual.
//!
//! Each case has CAs with names of their own, so one server can trust the CAs of all cases at once.

mod draft;
mod ends;
mod generated_chains;
mod keys;
mod rules;
mod users;

use self::draft::Chain;
use self::ends::{Product, Server, trusts_server};
use crate::kit::Scratch;
use crate::kit::etcd::comparable_etcd;
use crate::kit::programs::has;

/// What etcd and dkv make of a chain.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Accepted,
    Refused,
    /// dkv refuses with this text, which the manual lists as a difference.
    OnlyEtcd(&'static str),
    /// The chain is valid by RFC 5280, and dkv has always accepted it.
    OnlyDkv,
    /// dkv accepts it. The verdict of etcd depends on the settings with which Go has built it.
    SomeEtcd,
}

impl Expected {
    fn allows(self, product: Product, is_accepted: bool) -> bool {
        match self {
            Expected::Accepted => is_accepted,
            Expected::Refused => !is_accepted,
            Expected::OnlyEtcd(_) => is_accepted == (product == Product::Etcd),
            Expected::OnlyDkv => is_accepted == (product == Product::Dkv),
            Expected::SomeEtcd => is_accepted || product == Product::Etcd,
        }
    }
}

struct Case {
    name: String,
    chain: Chain,
    /// The verdict if a client presents the chain, and if a server at `host` does.
    as_client: Option<Expected>,
    as_server: Option<Expected>,
    host: &'static str,
}

impl Case {
    fn new(name: &str, chain: Chain, expected: Expected) -> Case {
        Case {
            name: name.to_owned(),
            chain,
            as_client: Some(expected),
            as_server: Some(expected),
            host: "127.0.0.1",
        }
    }
}

/// dkv, and etcd if it is installed. Without etcd the test counts as skipped.
fn products() -> Vec<Product> {
    let has_etcd = comparable_etcd().is_some() && has("etcdctl");
    if has_etcd { vec![Product::Dkv, Product::Etcd] } else { vec![Product::Dkv] }
}

/// Presents each chain to a server of each product, which runs with these flags.
fn check_as_clients(name: &str, cases: &[Case], flags: &[&str]) {
    let mut wrong = Vec::new();
    for product in products() {
        let mut server = Server::start(product, name, cases.iter().map(|case| &case.chain), flags);
        for case in cases {
            let Some(expected) = case.as_client else { continue };
            if !expected.allows(product, server.serves(&case.chain)) {
                wrong.push(format!("{product:?}: {} should be {expected:?}", case.name));
            }
        }
        server.assert_running();
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Presents each chain to `dkv get` and to `etcdctl get`.
fn check_as_servers(name: &str, cases: &[Case]) {
    let scratch = Scratch::new(name);
    let mut wrong = Vec::new();
    for product in products() {
        for case in cases {
            let Some(expected) = case.as_server else { continue };
            let verdict = trusts_server(product, scratch.path(), &case.chain, case.host);
            let is_right = match (expected, &verdict) {
                (Expected::OnlyEtcd(remedy), Err(error)) => product == Product::Dkv && error.contains(remedy),
                _ => expected.allows(product, verdict.is_ok()),
            };
            if !is_right {
                wrong.push(format!("{product:?}: {} should be {expected:?}, but is {verdict:?}", case.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
