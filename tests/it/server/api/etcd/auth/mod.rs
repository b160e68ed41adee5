//! Differential test of authentication: etcd and dkv get the same random [calls](calls) from random users, while users and
//! roles change. Responses, error codes and error messages must be equal.
//!
//! Where dkv differs on purpose, the test derives dkv's answer from etcd's, and then brings etcd into dkv's state.
//!
//! `AUTH_OPERATIONS` sets the number of calls, and `PROPTEST_RNG_SEED` selects other ones. The test checks the creation of
//! watchers, and not their events.

mod calls;
mod ranges;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::{env, slice};

use dkv::api::messages::{Request, RequestOp, TxnRequest};
use dkv::api::proto::*;
use dkv::cluster::random::Random;
use tonic::Code;

use self::calls::{Calls, METHODS, PASSWORD, ROLES, USERS, add_role, add_user, grant_role, log_in};
use self::ranges::{open_watch_as_read, with_first_keys};
use self::wire::{Answer, Call};
use super::runtime;
use super::servers::Server;
use crate::kit::cases::size;
use crate::kit::etcd::comparable_etcd;

/// The calls of a long run. `.ci/nightly` runs 20,000.
const OPERATIONS: u64 = 2000;

const ROOT: &str = "root";

/// Callers without a token, and with one that no server has issued.
const ANONYMOUS: &str = "anonymous";
const FORGER: &str = "forger";

const ETCD: usize = 0;
const DKV: usize = 1;

struct Pair {
    servers: [Server; 2],
    is_enabled: bool,
    /// The latest tokens of each caller. They stay after they have become invalid.
    tokens: BTreeMap<String, [String; 2]>,
    /// The callers that need to log in.
    logged_out: BTreeSet<&'static str>,
    /// For a failure's message.
    history: Vec<String>,
    /// For each method, how often ordinary users were served and denied.
    methods: BTreeMap<&'static str, [u64; 2]>,
    /// How often each deliberate difference was asserted.
    differences: BTreeMap<&'static str, u64>,
}

/// The message with which a call or the creation of a watcher was refused.
fn refusal(call: &Call, answer: &Answer) -> Option<String> {
    match answer {
        Err((code, message)) => Some(format!("rpc error: code = {code:?} desc = {message}")),
        Ok(fields) if call.method == "Watch/Watch" => {
            Some(fields.to::<WatchResponse>()).filter(|watch| watch.canceled).map(|watch| watch.cancel_reason)
        }
        Ok(_) => None,
    }
}

fn names_no_key(txn: &TxnRequest) -> bool {
    let is_empty = |op: &RequestOp| matches!(&op.request, Some(Request::Txn(nested)) if names_no_key(nested));
    txn.compare.is_empty() && txn.success.iter().chain(&txn.failure).all(is_empty)
}

impl Pair {
    fn start() -> Pair {
        let ttl = "--auth-token-ttl=86400";
        Pair {
            servers: [Server::etcd(&[ttl, "--bcrypt-cost=4"]), Server::dkv(&[ttl])],
            is_enabled: false,
            tokens: BTreeMap::from([(FORGER.to_owned(), ["forged.1"; 2].map(str::to_owned))]),
            logged_out: USERS.into(),
            history: Vec::new(),
            methods: BTreeMap::new(),
            differences: BTreeMap::new(),
        }
    }

    async fn send(&self, server: usize, caller: &str, call: &Call) -> Answer {
        let tokens = self.tokens.get(caller);
        call.send(&self.servers[server].channel, tokens.map(|tokens| &tokens[server])).await
    }

    /// etcd's error if it refuses a call that has no effect.
    async fn denial(&self, caller: &str, probe: &Call) -> Option<String> {
        refusal(probe, &self.send(ETCD, caller, probe).await)
    }

    /// Makes a call at etcd, and returns the answer that dkv must give.
    async fn expected(&mut self, caller: &str, call: &Call) -> Answer {
        let etcd = self.send(ETCD, caller, call).await;
        let refused = refusal(call, &etcd).unwrap_or_default();
        let invalid = |message| Err((Code::InvalidArgument, format!("etcdserver: {message}")));
        let is_anonymous = self.is_enabled && caller == ANONYMOUS;
        let (difference, answer) = match call.method {
            "KV/Txn" if is_anonymous && names_no_key(&call.request.to()) => {
                ("a transaction without keys needs a user", invalid("user name is empty"))
            }
            "Auth/UserGet" if is_anonymous && call.request.to::<AuthUserGetRequest>().name.is_empty() => {
                ("a look-up of the empty name needs a user", invalid("user name is empty"))
            }
            "Auth/AuthStatus" if matches!(&etcd, Err((code, _)) if *code != Code::Unauthenticated) => {
                ("as in etcd 3.7, the status needs no login", self.send(ETCD, ROOT, call).await)
            }
            "Auth/Authenticate" if refused.ends_with("no password user") => (
                "a login does not reveal that a user has no password",
                invalid("authentication failed, invalid user ID or password"),
            ),
            _ => match with_first_keys(call).filter(|_| refused.ends_with("permission denied")) {
                Some(probe) if self.denial(caller, &probe).await.is_none() => {
                    ("an empty range counts as its first key", self.send(ETCD, ROOT, call).await)
                }
                _ => return etcd,
            },
        };
        *self.differences.entry(difference).or_default() += 1;
        answer
    }

    /// A grant replaces the permission for the same range. etcd may keep both, and then the range is granted again.
    async fn check_replacement(&mut self, grant: &Call) {
        let AuthRoleGrantPermissionRequest { name: role, perm } = grant.request.to();
        let granted = perm.expect("the grant has succeeded");
        let get = Call::new("Auth/RoleGet", AuthRoleGetRequest { role: role.clone() });
        let [etcd, dkv] = [self.send(ETCD, ROOT, &get).await, self.send(DKV, ROOT, &get).await].map(|role| {
            let mut held = role.expect("the role exists").to::<AuthRoleGetResponse>().perm;
            held.retain(|held| held.key == granted.key && held.range_end == granted.range_end);
            held
        });
        assert_eq!(dkv, slice::from_ref(&granted), "{}", self.context().await);
        if etcd != dkv {
            *self.differences.entry("a grant replaces the old permission").or_default() += 1;
            let Permission { key, range_end, .. } = granted;
            let revoke = Call::new(
                "Auth/RoleRevokePermission",
                AuthRoleRevokePermissionRequest { role, key, range_end },
            );
            // dkv gets the calls too, because `AuthStatus` counts the changes.
            for (server, call) in [(ETCD, &revoke), (ETCD, grant), (DKV, &revoke), (DKV, grant)] {
                self.send(server, ROOT, call).await.expect("root may change roles");
            }
        }
    }

    /// Makes a call at both servers, and compares the answers.
    async fn compare(&mut self, caller: &'static str, call: &Call) {
        self.history.push(format!("{caller}: {}", call.text));
        let dkv = self.send(DKV, caller, call).await;
        let refused = refusal(call, &dkv);
        let tally = self.methods.entry(call.method).or_default();
        if self.is_enabled && USERS.contains(&caller) {
            tally[0] += u64::from(refused.is_none());
            tally[1] += u64::from(refused.as_ref().is_some_and(|text| text.ends_with("permission denied")));
        }
        if let Some(read) = open_watch_as_read(call)
            && let Some(denial) = self.denial(caller, &read).await
        {
            assert_eq!(refused, Some(denial), "dkv is on the left, {}", self.context().await);
            *self.differences.entry("an open-ended watch needs the whole range").or_default() += 1;
            return;
        }
        let answers = [self.expected(caller, call).await, dkv];
        let [etcd, dkv] = answers.clone().map(|answer| answer.map(|fields| fields.comparable(call.method)));
        assert_eq!(dkv, etcd, "dkv is on the left, {}", self.context().await);
        match (call.method, answers) {
            ("Auth/Authenticate", [Ok(etcd), Ok(dkv)]) => {
                let name = call.request.to::<AuthenticateRequest>().name;
                self.logged_out.remove(&*name);
                self.tokens.insert(name, [etcd, dkv].map(|answer| answer.to::<AuthenticateResponse>().token));
            }
            ("Auth/RoleGrantPermission", [Ok(_), _]) => self.check_replacement(call).await,
            ("Auth/AuthEnable" | "Auth/AuthDisable", [Ok(_), _]) => {
                self.is_enabled = call.method == "Auth/AuthEnable"
            }
            (_, [Err((Code::Unauthenticated, _)), _]) if caller != FORGER => {
                _ = self.logged_out.insert(caller)
            }
            _ => {}
        }
    }

    /// The latest calls, and etcd's users and roles.
    async fn context(&self) -> String {
        let count = self.history.len();
        let mut text = format!("at call {count}:\n{}\n", self.history[count.saturating_sub(5)..].join("\n"));
        let users = USERS.map(|name| Call::new("Auth/UserGet", AuthUserGetRequest { name: name.into() }));
        let roles = ROLES.map(|role| Call::new("Auth/RoleGet", AuthRoleGetRequest { role: role.into() }));
        for call in users.iter().chain(&roles) {
            text += &format!("\n{}: {:?}", call.text, self.send(ETCD, ROOT, call).await);
        }
        text
    }

    /// Makes one random call. Authentication soon comes back on, and a caller whose token was refused soon logs in.
    async fn step(&mut self, calls: &mut Calls) {
        let is_of_accounts = calls.0.chance(300);
        let mut call = if is_of_accounts { calls.of_accounts() } else { calls.of_store() };
        let caller = match calls.0.below(20) {
            0 => *calls.0.pick(&[ANONYMOUS, FORGER]),
            1 => ROOT,
            2..15 if is_of_accounts => ROOT,
            _ => *calls.0.pick(&USERS),
        };
        if !self.is_enabled && calls.0.chance(200) {
            for call in [Call::new("Auth/AuthEnable", ()), add_user(ROOT, false), grant_role(ROOT, ROOT)] {
                self.compare(ANONYMOUS, &call).await;
            }
            call = log_in(ROOT, PASSWORD);
        } else if self.is_enabled && self.logged_out.contains(caller) && calls.0.chance(300) {
            self.compare(ROOT, &add_user(caller, false)).await;
            call = log_in(caller, PASSWORD);
        }
        self.compare(if call.method == "Auth/Authenticate" { ANONYMOUS } else { caller }, &call).await;
        // The test's own look-ups need root.
        if self.is_enabled
            && is_of_accounts
            && self.denial(ROOT, &Call::new("Auth/RoleList", ())).await.is_some()
        {
            self.compare(ANONYMOUS, &log_in(ROOT, PASSWORD)).await;
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|error| panic!("{name}: {error}")))
}

#[test]
#[ignore = "gate"]
fn requests_are_allowed_and_denied_as_in_etcd() {
    let Some(version) = comparable_etcd() else { return };
    let count = setting("AUTH_OPERATIONS", size(OPERATIONS / 2, OPERATIONS));
    let seed = setting("PROPTEST_RNG_SEED", 0);
    println!("etcd {version:?}, PROPTEST_RNG_SEED={seed}");
    runtime().block_on(async {
        let mut pair = Pair::start();
        let mut calls = Calls(Random::new(seed));
        for (user, role) in USERS.into_iter().zip(ROLES) {
            for call in [add_user(user, false), add_role(role), grant_role(user, role)] {
                pair.compare(ANONYMOUS, &call).await;
            }
        }
        while (pair.history.len() as u64) < count {
            pair.step(&mut calls).await;
        }
        println!("users served and denied: {:?}\ndifferences: {:#?}", pair.methods, pair.differences);
        for method in ["KV/Range", "KV/Put", "KV/DeleteRange", "KV/Txn", "Watch/Watch"] {
            assert!(!pair.methods[method].contains(&0), "{method} was not both served and denied");
        }
        // A short run may miss the rarest methods.
        assert!(count < 5 * OPERATIONS || pair.methods.len() == METHODS);
    });
}
