//! Differential test of authentication: etcd and dkv get the same random [calls](calls) from random users, while users and
//! roles change. Responses, error codes and error messages must be equal.
//!
//! Where etcd has a [published vulnerability](holes), the test asks etcd for the missing permission with a request that it
//! does check, and that has no effect. If etcd denies that one, dkv must deny the call with the same error.
//!
//! `AUTH_OPERATIONS` sets the number of calls, and `PROPTEST_RNG_SEED` selects other ones. `Pair::skips` lists what is
//! not compared. The test checks the creation of watchers, and not their events.

mod calls;
mod holes;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::env;

use dkv::api::messages::{PutRequest, Request, RequestOp, TxnRequest};
use dkv::api::proto::*;
use dkv::cluster::random::Random;
use tonic::Code;

use self::calls::{
    Calls, METHODS, NO_PASSWORD, PASSWORD, ROLES, USERS, add_role, add_user, grant_role, log_in,
};
use self::holes::{Need, RECENT, read, unchecked};
use self::wire::{Answer, Call, Fields};
use super::client::Version;
use super::servers::Server;
use super::{etcd_version, runtime};
use crate::cases::size;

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
    version: Version,
    is_enabled: bool,
    /// The latest tokens of each caller. They stay after they have become invalid.
    tokens: BTreeMap<String, [String; 2]>,
    /// The callers that need to log in.
    logged_out: BTreeSet<&'static str>,
    /// For a failure's message.
    history: Vec<String>,
    /// For each method, how often ordinary users were served and denied.
    methods: BTreeMap<&'static str, [u64; 2]>,
    /// The denials that were checked for each vulnerability, and the skipped calls for each reason.
    exceptions: BTreeMap<&'static str, u64>,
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
    fn start(version: Version) -> Pair {
        let ttl = "--auth-token-ttl=86400";
        Pair {
            servers: [Server::etcd(&[ttl, "--bcrypt-cost=4"]), Server::dkv(&[ttl])],
            version,
            is_enabled: false,
            tokens: BTreeMap::from([(FORGER.to_owned(), ["forged.1"; 2].map(str::to_owned))]),
            logged_out: USERS.into(),
            history: Vec::new(),
            methods: BTreeMap::new(),
            exceptions: BTreeMap::new(),
        }
    }

    async fn send(&self, server: usize, caller: &str, call: &Call) -> Answer {
        // etcd 3.4 refuses all tokens while authentication is off.
        let tokens = self.tokens.get(caller).filter(|_| self.is_enabled || self.version >= RECENT);
        call.send(&self.servers[server].channel, tokens.map(|tokens| &tokens[server])).await
    }

    async fn look_up(&self, call: Call) -> Fields {
        self.send(ETCD, ROOT, &call).await.unwrap_or_else(|error| panic!("{}: {error:?}", call.text))
    }

    async fn lease_keys(&self, only: Option<i64>) -> Vec<Vec<u8>> {
        let LeaseLeasesResponse { leases, .. } = self.look_up(Call::new("Lease/LeaseLeases", ())).await.to();
        let mut keys = Vec::new();
        for id in leases.iter().map(|lease| lease.id).filter(|id| only.is_none_or(|only| only == *id)) {
            let call = Call::new("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id, keys: true });
            keys.extend(self.look_up(call).await.to::<LeaseTimeToLiveResponse>().keys);
        }
        keys
    }

    /// etcd's error if the caller lacks what is needed.
    async fn denial(&self, caller: &str, need: Need) -> Option<String> {
        // etcd checks both branches, and never takes this one.
        let untaken = |ops: Vec<Request>| {
            let failure = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
            Call::new("KV/Txn", TxnRequest { failure, ..Default::default() })
        };
        let put = |key| Request::Put(PutRequest { key, ..Default::default() });
        let call = match need {
            Need::User => Call::new("Auth/UserGet", AuthUserGetRequest { name: caller.into() }),
            Need::Root => Call::new("Auth/RoleList", ()),
            Need::Op(op) => untaken(vec![op]),
            Need::ReadLease(id) => {
                untaken(self.lease_keys(id).await.iter().map(|key| read(key, &[])).collect())
            }
            Need::WriteLease(id) => untaken(self.lease_keys(Some(id)).await.into_iter().map(put).collect()),
        };
        refusal(&call, &self.send(ETCD, caller, &call).await)
    }

    /// Why a call is not compared.
    async fn skips(&self, caller: &str, Call { method, request, .. }: &Call) -> Option<&'static str> {
        match *method {
            "Auth/AuthStatus" if self.version < [3, 5, 0] => Some("skipped: etcd 3.4 lacks AuthStatus"),
            "KV/Txn" if caller == ANONYMOUS && names_no_key(&request.to()) => {
                Some("skipped: etcd serves anonymous transactions without keys, and dkv denies them")
            }
            "Auth/Authenticate" if request.to::<AuthenticateRequest>().name == NO_PASSWORD => {
                Some("skipped: etcd's error reveals that a user has no password, and dkv's does not")
            }
            "Auth/UserGet" if caller == ANONYMOUS && request.to::<AuthUserGetRequest>().name.is_empty() => {
                Some("skipped: etcd looks up the empty name for an anonymous caller, and dkv denies that")
            }
            "Auth/RoleGrantPermission" => {
                let AuthRoleGrantPermissionRequest { name: role, perm } = request.to();
                let Permission { key, range_end, .. } = perm?;
                if self.version < RECENT && !matches!(range_end[..], [] | [0]) && range_end <= key {
                    return Some("skipped: older etcd grants empty ranges");
                }
                let role = self
                    .send(ETCD, ROOT, &Call::new("Auth/RoleGet", AuthRoleGetRequest { role }))
                    .await
                    .ok()?;
                let mut later =
                    role.to::<AuthRoleGetResponse>().perm.into_iter().filter(|old| old.key == key).skip(1);
                later
                    .any(|old| old.range_end == range_end)
                    .then_some("skipped: etcd replaces only the first permission at a key")
            }
            _ => None,
        }
    }

    /// Makes a call at both servers, and compares the answers.
    async fn compare(&mut self, caller: &'static str, call: &Call) {
        if let Some(reason) = self.skips(caller, call).await {
            *self.exceptions.entry(reason).or_default() += 1;
            return;
        }
        self.history.push(format!("{caller}: {}", call.text));
        let dkv = self.send(DKV, caller, call).await;
        let (refused, tally) = (refusal(call, &dkv), self.methods.entry(call.method).or_default());
        if self.is_enabled && USERS.contains(&caller) {
            tally[0] += u64::from(refused.is_none());
            tally[1] += u64::from(refused.as_ref().is_some_and(|text| text.ends_with("permission denied")));
        }
        for (hole, need) in unchecked(call, self.version) {
            if self.is_enabled
                && let Some(denial) = self.denial(caller, need).await
            {
                assert_eq!(refused, Some(denial), "dkv is on the left ({hole}), {}", self.context().await);
                *self.exceptions.entry(hole).or_default() += 1;
                return;
            }
        }
        let answers = [self.send(ETCD, caller, call).await, dkv];
        let [etcd, dkv] = answers.clone().map(|answer| answer.map(|fields| fields.comparable(call.method)));
        assert_eq!(dkv, etcd, "dkv is on the left, {}", self.context().await);
        match (call.method, answers) {
            ("Auth/Authenticate", [Ok(etcd), Ok(dkv)]) => {
                let name = call.request.to::<AuthenticateRequest>().name;
                self.logged_out.remove(&*name);
                self.tokens.insert(name, [etcd, dkv].map(|answer| answer.to::<AuthenticateResponse>().token));
            }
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
        if self.is_enabled && is_of_accounts && self.denial(ROOT, Need::Root).await.is_some() {
            self.compare(ANONYMOUS, &log_in(ROOT, PASSWORD)).await;
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|error| panic!("{name}: {error}")))
}

#[test]
fn requests_are_allowed_and_denied_as_in_etcd() {
    let Some(version) = etcd_version() else { return };
    let (count, seed) =
        (setting("AUTH_OPERATIONS", size(OPERATIONS / 2, OPERATIONS)), setting("PROPTEST_RNG_SEED", 0));
    println!("etcd {version:?}, PROPTEST_RNG_SEED={seed}");
    runtime().block_on(async {
        let (mut pair, mut calls) = (Pair::start(version), Calls(Random::new(seed)));
        for (user, role) in USERS.into_iter().zip(ROLES) {
            for call in [add_user(user, false), add_role(role), grant_role(user, role)] {
                pair.compare(ANONYMOUS, &call).await;
            }
        }
        while (pair.history.len() as u64) < count {
            pair.step(&mut calls).await;
        }
        println!("users served and denied: {:?}\nexceptions: {:#?}", pair.methods, pair.exceptions);
        for method in ["KV/Range", "KV/Put", "KV/DeleteRange", "KV/Txn", "Watch/Watch"] {
            assert!(!pair.methods[method].contains(&0), "{method} was not both served and denied");
        }
        // A short run may miss the rarest methods.
        assert!(count < 5 * OPERATIONS || pair.methods.len() == METHODS - usize::from(version < [3, 5, 0]));
    });
}
