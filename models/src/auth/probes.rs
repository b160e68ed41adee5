//! The requests that the model of accounts tries in every state, and their comparison with the reference.

use dkv::auth::{self, Access, Accounts, Caller, Need, ROOT, permits};
use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{self, Batch, Delete, KeyRange, LeaseId, View};
use dkv::machine::{self, Halt, Op, ReferenceEngine, Refusal, TableEngine, Txn};
use dkv::raft::{Bytes, Entry, Index, Payload};
use dkv::shard::{self, Cursor, Part, Query, Reply, SLOTS, Slots, TxnId};
use dkv::sim::isolation::Anomaly;
use dkv::sim::permissions::{Decision, Permissions, check_decision, decision_of};
use dkv::sim::variants::assert_all;
use dkv::state_machine::{Proposal, RuleSet, StateMachine, authorize_entry, need_of_query};
use dkv::{geo, shard::Shipped};

use super::bugs::Injected;
use crate::machine::prepared::prepare;
use crate::machine::{IN_MEMORY, ensure, script};

pub(super) type Machine = StateMachine<ReferenceEngine, RuleSet<Injected, Injected>>;

/// Which requests a scenario tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probes {
    /// Every caller and every token, with a few needs.
    Callers,
    /// A read and a delete of every range between a few keys.
    Ranges,
    /// Every operation at every place of a transaction, in every encoding.
    Requests,
    /// Every command and query that has no keys, in every wrapper.
    Commands,
}

/// Neighbours in the order of keys: nothing lies between `a` and `a\0`.
const EDGES: [&str; 9] = ["", "\0", "a", "a\0", "a\0\0", "b", "b\0", "c", "d"];

const OPERATIONS: &[&str] = &[
    "get [a|b|a..b|a..c|a..]",
    "get a [count|keys|limit 1|at 3]",
    "put a[| prev][| lease 1| same-value| same-lease]",
    "put b[| lease 2]",
    "delete [a|a..c|a..][| prev]",
];

/// The user may use the key `own` in every state.
const PLACES: &[&str] = &[
    "_",
    "put own, _",
    "if own version>0 then get own else _",
    "if own version=0 then get own else get own, _",
    "get own, (if own version>0 then _)",
    "(if own version>0 then get own else _)",
    "if own version=0 then get own else (get own, (_))",
];

const COMPARES: &[&str] = &[
    "if [|own=x and ][a=x|a version>0|b lease=1|a..c modified>0|a.. created>0] then put own",
    "put own, (if [a=x|a..c version>0] then get own)",
    "if own=x then get own else (if own=x and b=x then get own)",
];

const COMMANDS: &[&str] = &[
    "[raise|compact 2|grant 3|revoke 1|revoke 2|revoke 9|renew 1|expire 1 of 3|tick|set open-join on]",
    "[quota a keys 1|unquota a|limit app 1|unlimit app|count]",
    "[read-lease|release|noop|note|open|close 1|new put a|txn put a|put a|delete a|old txn put a]",
];

/// The value of a key. A response that holds these bytes has revealed it.
pub(super) fn secret(key: &str) -> String {
    format!("secret of {key}.")
}

/// The result of a permission check as the reference states it. Only a refusal can end such a check.
fn decision(result: Result<(), Halt>) -> Decision {
    result.map_err(|halt| match halt {
        Halt::Refused(Refusal::Auth(error)) => error,
        halt => panic!("authorization ends with {halt:?}"),
    })
}

/// Wraps a command as a cluster with links does.
fn with_clock(command: &[u8]) -> Vec<u8> {
    geo::Command::Write { clock: 1, command: command.into() }.to_entry()
}

/// The requests of one kind of [`Probes`].
#[derive(Default)]
pub(super) struct Requests {
    ranges: Vec<KeyRange>,
    /// Entries without wrappers, with their descriptions.
    entries: Vec<(String, Vec<u8>)>,
    queries: Vec<Query>,
}

impl Requests {
    pub(super) fn new(probes: Probes) -> Requests {
        let mut requests = Requests::default();
        match probes {
            Probes::Callers => {}
            Probes::Ranges => {
                for from in EDGES {
                    requests.ranges.extend([KeyRange::One(from.into()), KeyRange::From(from.into())]);

                    // `a` is also an end for later starts, which gives reversed ranges.
                    let ends = EDGES.into_iter().filter(|until| *until >= from || *until == "a");
                    requests.ranges.extend(ends.map(|until| KeyRange::Between(from.into(), until.into())));
                }
            }
            Probes::Requests => requests.add_transactions(),
            Probes::Commands => requests.add_commands(),
        }
        requests
    }

    fn add_machine(&mut self, text: String, command: impl Into<machine::Command>) {
        self.entries.push((text, to_bytes(&command.into())));
    }

    /// Adds every operation at every place of a transaction, in each entry and query that can carry it.
    fn add_transactions(&mut self) {
        let operations = script::expand(OPERATIONS);
        let placed = PLACES.iter().flat_map(|place| operations.iter().map(|op| place.replace('_', op)));
        let mut ops = Vec::new();
        for text in placed.chain(script::expand(COMPARES)) {
            let txn = script::txn(&text, "x");
            let (id, part) = prepare(&txn, 0);
            ops.extend(part.ops.clone());
            if let Some(old) = script::of_level_1(&txn) {
                self.add_machine(format!("old txn {text}"), kv::Command::new(kv::Op::Txn(old)));
            }
            self.add_machine(format!("txn {text}"), machine::Command::Txn(txn.clone()));
            self.add_sharded(&text, txn, id, part);
        }
        assert_all::<Op>(&ops);

        // Outside a transaction, a write has three encodings.
        for op in operations.iter().filter(|op| !op.starts_with("get")) {
            for encoding in ["old", "session 1 1 old", "new"] {
                let text = format!("{encoding} {op}");
                self.add_machine(text.clone(), script::command(&text, "x"));
            }
        }
        for text in ["revoke 1", "revoke 2"] {
            self.add_machine(text.to_owned(), script::command(text, "x"));
        }
        let changes =
            |keys| Query::Changes { keys: script::keys(keys), slot: None, from: None, prev_kv: false };
        self.queries.extend(["a", "a..c", "a.."].map(changes));
    }

    /// Adds the entries and queries that carry a transaction in a sharded cluster.
    fn add_sharded(&mut self, text: &str, txn: Txn, id: TxnId, part: Part) {
        let run = shard::Command::Run { scope: part.scope.clone(), txn: txn.clone() };
        let lock = shard::Command::Prepare { txn: id, part: part.clone(), is_read_only: false };
        let queued = shard::Command::Enqueue { txn: id, part: part.clone(), is_ticket: false };
        for (name, command) in [("run", run), ("prepare", lock), ("enqueue", queued)] {
            self.entries.push((format!("{name} {text}"), command.to_entry()));
        }

        self.queries.push(Query::Turn { txn: id, index: Index(1), part: part.clone() });
        self.queries.push(Query::Run { scope: part.scope.clone(), txn });
        self.queries.push(Query::Probe(part.clone()));
        self.queries.push(Query::Confirm { part, chosen: Vec::new(), since: kv::Revision(1) });
    }

    /// Adds every kind of command and query. `assert_all` fails if a kind is missing, so a new one cannot go unchecked.
    fn add_commands(&mut self) {
        for command in machine_commands() {
            self.add_machine(format!("{command:?}"), command);
        }
        for command in shard_commands() {
            self.entries.push((format!("{command:?}"), command.to_entry()));
        }
        for command in crate::geo::one_command_of_each_kind() {
            self.entries.push((format!("{command:?}"), command.to_entry()));
        }
        for command in auth_commands() {
            self.entries.push((format!("{command:?}"), command.to_entry()));
        }
        self.entries.push(("an undecodable command".to_owned(), vec![2, 255]));
        self.queries = shard_queries();
    }
}

/// Every kind of command on keys and leases, including each operation of level 1.
fn machine_commands() -> Vec<machine::Command> {
    let commands = Vec::from_iter(script::expand(COMMANDS).iter().map(|text| script::command(text, "x")));
    assert_all(&commands);
    assert_all(commands.iter().filter_map(|command| match command {
        machine::Command::Store(command) => Some(&command.op),
        _ => None,
    }));
    commands
}

/// The query for the first page of a move of all slots.
fn export() -> Query {
    Query::Export { epoch: 1, slots: Slots::range(0..SLOTS), cursor: Cursor::Start }
}

/// The page that an empty data group exports.
fn empty_page() -> shard::Page {
    let mut group = Machine::default();
    let found = shard::Command::Found(Slots::range(0..SLOTS));
    group.apply(&script::entry_after(group.applied(), &found.to_entry())).expect(IN_MEMORY);
    let Ok(Reply::Page(page)) = shard::answer::<Shipped>(group.engine(), &export()) else {
        panic!("no page")
    };
    page
}

/// One command of each kind that a group of a sharded cluster applies.
fn shard_commands() -> Vec<shard::Command> {
    use shard::Command::*;
    let txn = script::txn("get a", "");
    let (id, part) = prepare(&txn, 0);
    let slots = Slots::range(0..SLOTS);
    let vote = from_bytes(&[0; 14]).expect("these bytes are a vote");
    let commands = vec![
        Prepare { txn: id, part: part.clone(), is_read_only: true },
        Decide { txn: id, record: Vec::new() },
        Finish { txn: id, vote },
        Abort(id),
        Forget(id),
        Enqueue { txn: id, part: part.clone(), is_ticket: true },
        Renew(id),
        Receive { epoch: 1, slots: slots.clone() },
        Import { epoch: 1, page: empty_page() },
        Release(1),
        Purge,
        Run { scope: part.scope, txn },
        Found(slots.clone()),
        Map(shard::Change::Switch(1)),
        Freeze { epoch: 1, slots: slots.clone() },
        Suspend { epoch: 1, slots: slots.clone(), cursor: Cursor::Start },
        Resume(1),
        Cancel { epoch: 1, slots },
        Discard(1),
        Compact(kv::Revision(1)),
    ];
    assert_all(&commands);
    commands
}

/// One query of each kind that a group answers.
fn shard_queries() -> Vec<Query> {
    let txn = script::txn("get a", "");
    let (id, part) = prepare(&txn, 0);
    let queries = vec![
        Query::Run { scope: part.scope.clone(), txn },
        Query::Probe(part.clone()),
        Query::Turn { txn: id, index: Index(1), part: part.clone() },
        Query::Measure { slots: Slots::range(0..SLOTS), from: "".into() },
        Query::Confirm { part, chosen: Vec::new(), since: kv::Revision(1) },
        Query::Changes { keys: script::keys("a"), slot: None, from: None, prev_kv: true },
        Query::Events {
            keys: script::keys("a"),
            slots: Slots::one(0),
            from: None,
            prev_kv: true,
            feed: None,
        },
        Query::Describe,
        export(),
    ];
    assert_all(&queries);
    queries
}

/// One command of each kind that concerns the accounts.
fn auth_commands() -> Vec<auth::Command> {
    let root = Caller::Certificate(ROOT.to_owned());
    let commands = vec![
        auth::Command::As(root.clone(), to_bytes(&script::command("put a", "x")).into()),
        auth::Command::Change(root, auth::Change::Disable),
        auth::Command::TokenKey(auth::Secret::default()),
        auth::Command::Copy(Accounts::default()),
    ];
    assert_all(&commands);
    commands
}

/// A state, and what the reference says about it.
pub(super) struct Audit<'a> {
    pub(super) machine: &'a Machine,
    pub(super) reference: &'a Permissions,
}

impl Audit<'_> {
    /// A restore and an import write the accounts into an empty store as rows. They must read back unchanged.
    fn check_rows(&self) -> Result<(), Anomaly> {
        let accounts = self.reference.accounts();
        let mut store = ReferenceEngine::default();
        let batch = Batch { changes: [], sessions: Vec::new(), note: None, position: store.position() };
        store.commit_all(batch, accounts.to_rows()).expect(IN_MEMORY);
        let found = Accounts::of(&store).expect(IN_MEMORY);
        ensure!(accounts_match, found == *accounts, "the rows of {accounts:?} give {found:?}");
        Ok(())
    }

    /// Tries the probes of a scenario in this state. Each decision must be that of the reference.
    pub(super) fn run(&self, probes: Probes, requests: &Requests) -> Result<(), Anomaly> {
        self.check_rows()?;
        let issued = self.reference.accounts().summary.version;
        let user = Caller::Token { user: "app".to_owned(), issued };
        match probes {
            Probes::Callers => self.callers().iter().try_for_each(|caller| self.check_needs(caller)),
            Probes::Ranges => requests.ranges.iter().try_for_each(|keys| {
                self.check_need(&user, Need::Read(keys))?;
                self.check_need(&user, Need::Delete(&Delete::new(keys.clone())))
            }),
            Probes::Requests => {
                self.check_needs(&user)?;
                requests.entries.iter().try_for_each(|(text, entry)| self.execute(&user, text, entry))?;
                requests.queries.iter().try_for_each(|query| self.check_query(&user, query))
            }
            Probes::Commands => self.check_commands(requests),
        }
    }

    /// Checks every entry with and without a clock, both bare and from each caller, and every query from each caller.
    fn check_commands(&self, requests: &Requests) -> Result<(), Anomaly> {
        let callers = self.callers();
        assert_all(&callers);
        for (text, bare) in &requests.entries {
            for (body, wrapper) in [(bare.clone(), ""), (with_clock(bare), " with a clock")] {
                self.check_entry(&body, || format!("`{text}`{wrapper}"))?;
                for caller in &callers {
                    self.check_entry(&caller.wrap(&body), || format!("`{text}`{wrapper} of {caller:?}"))?;
                }
            }
        }
        for caller in &callers {
            for query in &requests.queries {
                self.check_query(caller, query)?;
            }
        }
        Ok(())
    }

    /// The callers to try. Each user has a certificate, and tokens from just before and at each version that may
    /// have ended one.
    fn callers(&self) -> Vec<Caller> {
        let Accounts { summary, users, .. } = self.reference.accounts();
        let mut callers = vec![Caller::Anonymous, Caller::InvalidToken];
        for name in [ROOT, "app", "app2"] {
            let edges = [summary.tokens_since, users.get(name).map_or(0, |user| user.password_set)];
            let versions =
                edges.into_iter().flat_map(|edge| [edge.saturating_sub(1), edge]).chain([summary.version]);
            let versions = std::collections::BTreeSet::from_iter(versions);
            callers
                .extend(versions.into_iter().map(|issued| Caller::Token { user: name.to_owned(), issued }));
            callers.push(Caller::Certificate(name.to_owned()));
        }
        callers
    }

    /// Checks one need of each kind for this caller.
    fn check_needs(&self, caller: &Caller) -> Result<(), Anomaly> {
        let a = KeyRange::One("a".into());
        let txn = Txn { compares: vec![], then: vec![], otherwise: vec![] };
        let old = kv::Txn { compares: vec![], then: vec![], otherwise: vec![] };
        let delete = Delete::new(KeyRange::One("b".into()));
        let needs = [
            Need::Root,
            Need::User,
            Need::ToBe("app"),
            Need::ToHave("r"),
            Need::ToHave("app"),
            Need::Read(&a),
            Need::Lease(Access::Read, LeaseId(1)),
            Need::Lease(Access::Write, LeaseId(2)),
            Need::AllLeases,
            Need::Txn(&txn),
            Need::TxnOfLevel1(&old),
            Need::Ops(&[], &[]),
            Need::Put { key: b"a", lease: LeaseId::NONE, prev_kv: false },
            Need::Delete(&delete),
        ];
        static IS_COMPLETE: std::sync::Once = std::sync::Once::new();
        IS_COMPLETE.call_once(|| assert_all(&needs));
        needs.into_iter().try_for_each(|need| self.check_need(caller, need))
    }

    fn check_need(&self, caller: &Caller, need: Need<'_>) -> Result<(), Anomaly> {
        let view = self.machine.engine();
        let found = permits::<Injected>(view, caller, need);
        let expected = self.reference.decide(view, caller, need);
        check_decision(decision(found), expected, || format!("{need:?} of {caller:?}"))
    }

    fn check_query(&self, caller: &Caller, query: &Query) -> Result<(), Anomaly> {
        let view = self.machine.engine();
        let found = decision(permits::<Injected>(view, caller, need_of_query(query)));
        check_decision(found, self.reference.decide_query(view, caller, query), || {
            format!("{query:?} of {caller:?}")
        })
    }

    fn check_entry(&self, entry: &[u8], describe: impl FnOnce() -> String) -> Result<(), Anomaly> {
        let view = self.machine.engine();
        let found = decision(authorize_entry::<Injected>(view, &entry.into()));
        check_decision(found, self.reference.decide_entry(view, entry), describe)
    }

    /// Applies an entry to a copy of the store. Beyond the decision, this checks what the entry has changed and
    /// revealed. That finds a check which both the store and the reference lack.
    fn execute(&self, caller: &Caller, text: &str, bare: &[u8]) -> Result<(), Anomaly> {
        let view = self.machine.engine();
        let mut machine = self.machine.clone();

        // Build the entry as a server does for this caller.
        let proposed = match (from_bytes::<machine::Command>(bare), shard::Command::of_entry(bare)) {
            (Ok(command), _) => command.entry(view, caller, || 0),
            (_, command) => command.expect("it is a command of a shard").entry(view, caller, || 0),
        };
        let entry = script::entry_after(machine.applied(), &proposed.expect(IN_MEMORY));
        let response = machine.apply(&entry).expect(IN_MEMORY).expect("a command has a response");
        let expected = self.reference.decide_entry(view, &caller.wrap(bare));
        check_decision(decision_of(&response), expected, || format!("`{text}`"))?;
        if expected.is_err() {
            return check_unchanged(self.machine, &machine, &entry);
        }
        let response = to_bytes(&response);
        let may = |access, key: &str| self.reference.allows(view, caller, access, key.as_bytes());
        for key in ["a", "b"] {
            let is_changed = view.get(key.as_bytes()) != machine.engine().get(key.as_bytes());
            ensure!(only_permitted_writes, !is_changed || may(Access::Write, key), "`{text}` changes {key}");
            let secret = secret(key);
            let is_revealed = response.windows(secret.len()).any(|bytes| bytes == secret.as_bytes());
            ensure!(only_permitted_reads, !is_revealed || may(Access::Read, key), "`{text}` reveals {key}");
        }
        Ok(())
    }
}

/// A refused entry must have the effect of an entry without a command.
pub(super) fn check_unchanged(
    before: &Machine,
    after: &Machine,
    entry: &Entry<Bytes>,
) -> Result<(), Anomaly> {
    let mut idle = before.clone();
    idle.apply(&Entry { id: entry.id, payload: Payload::Noop }).expect(IN_MEMORY);
    ensure!(refusals_have_no_effect, idle == *after, "a refused command has changed the store");
    Ok(())
}
