//! Checks the production store against the `sessions` theory (`proofs/smt/sessions`).
//!
//! Two stores process every short log of puts, session requests and empty entries, in every order. A step applies the
//! next entry or installs the other store's newer snapshot. Afterwards the store's effects and remembered replies
//! must match the theory. Each put writes a key named after its entry, so the keys reveal the effects. The theory
//! lets a session end at any entry, so a store that applies the log alone decides when it does.
//!
//! `cargo model check --config store` checks the semantics of commands and replies.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fmt, iter};

use dkv::kv::{BTreeEngine, ClientId, Command, Op, Put, Rules, Shipped, Store};
use dkv::raft::{EntryId, Term};
use dkv_models::bugs::{Injected, active};
use dkv_models::search::progress::{Progress, Watch};
use dkv_proofs::Theory;
use dkv_proofs::finite::Sizes;
use serde::Serialize;
use serde_json::Value;

use crate::protocol::Protocol;
use crate::report::{Verdict, to_json};
use crate::spec_step::Finding;
use crate::structure::{Element, Structure, Table};

/// A session expires at the next entry after this many entries in a row have not used it.
const TTL_ENTRIES: u64 = 2;
const STORES: Element = 2;
/// The sessions that requests use. A session's id is the index of the entry that opens it.
const CLIENTS: [Element; 2] = [1, 2];
const NUMBERS: [Element; 2] = [1, 2];

/// An entry of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogEntry {
    NoCommand,
    Put,
    Open,
    Close(Element),
    Request(Element, Element),
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogEntry::NoCommand => f.write_str("nothing"),
            LogEntry::Put => f.write_str("a put"),
            LogEntry::Open => f.write_str("a session is opened"),
            LogEntry::Close(client) => write!(f, "session {client} is closed"),
            LogEntry::Request(client, number) => write!(f, "request {number} of session {client}"),
        }
    }
}

fn alphabet() -> Vec<LogEntry> {
    let requests = CLIENTS.iter().flat_map(|client| NUMBERS.map(|number| LogEntry::Request(*client, number)));
    [LogEntry::NoCommand, LogEntry::Put, LogEntry::Open, LogEntry::Close(CLIENTS[0])]
        .into_iter()
        .chain(requests)
        .collect()
}

fn key(index: Element) -> String {
    format!("written by entry {index}")
}

/// Applies `entry` to the real store at `index`.
fn apply<R: Rules>(store: &mut Store<BTreeEngine, R>, index: Element, entry: LogEntry) {
    let id = EntryId::new(Term(1), dkv::raft::Index(u64::from(index)));
    let put = || Op::Put(Put::new(key(index).as_str(), ""));
    let command = match entry {
        LogEntry::NoCommand => return store.advance(id).expect("the in-memory engine does not fail"),
        LogEntry::Put => Command::new(put()),
        LogEntry::Open => Command::new(Op::OpenSession),
        LogEntry::Close(client) => Command::new(Op::CloseSession { client: ClientId(u64::from(client)) }),
        LogEntry::Request(client, number) => {
            Command::tagged(ClientId(u64::from(client)), u64::from(number), put())
        }
    };
    store.apply(id, &command).expect("the in-memory engine does not fail");
}

/// The report of the check of all logs.
#[derive(Clone, Debug)]
pub struct Logs {
    /// The number of logs that were checked.
    pub logs: u64,
    /// The number of explained store steps.
    pub steps: u64,
    /// The overall verdict.
    pub verdict: Verdict,
}

impl Logs {
    /// Formats one line, followed by the path to any finding.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{} store steps over {} logs; {}", self.steps, self.logs, self.verdict.text())
    }

    /// The report as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        #[derive(Serialize)]
        struct Json {
            logs: u64,
            steps: u64,
            outcome: Value,
        }
        to_json(Json { logs: self.logs, steps: self.steps, outcome: self.verdict.json() })
    }
}

/// Explains the stores' steps on every log of `length` entries, with the active [bug](dkv_models::bugs::with_bug) if
/// there is one.
///
/// # Errors
/// If the specification cannot be read.
pub fn exhaust_logs(length: u8, watch: &Watch) -> Result<Logs, String> {
    let theory = Sessions::new(length)?;
    let alphabet = alphabet();
    let count = (alphabet.len() as u64).pow(u32::from(length));
    let mut logs = Logs { logs: 0, steps: 0, verdict: Verdict::Explained };
    let progress = Arc::new(Progress::default());
    let _watched = watch.begin("stores", None, &progress);
    for number in 0..count {
        if watch.is_stopped() {
            logs.verdict = Verdict::Truncated;
            break;
        }
        let mut rest = number;
        let log: Vec<LogEntry> = (0..length)
            .map(|_| {
                let entry = alphabet[(rest % alphabet.len() as u64) as usize];
                rest /= alphabet.len() as u64;
                entry
            })
            .collect();
        let followed = match active() {
            None => theory.follow::<Shipped>(&log),
            Some(_) => theory.follow::<Injected>(&log),
        };
        logs.logs += 1;
        match followed {
            Ok(steps) => {
                logs.steps += steps;
                progress.expanded.fetch_add(steps, Ordering::Relaxed);
            }
            Err((finding, mut path)) => {
                path.splice(0..0, (1..).zip(&log).map(|(index, entry)| format!("entry {index}: {entry}")));
                logs.verdict = Verdict::Found { finding, path };
                break;
            }
        }
    }
    Ok(logs)
}

/// The compiled `sessions` theory and its tables.
struct Sessions {
    protocol: Protocol,
    request: Table,
    tagged: Table,
    opens: Table,
    ended: Table,
    applied: Table,
    effect: Table,
    open: Table,
    answered: Table,
}

/// A state of the search: two stores, the specification state, and the last step that led there.
struct SearchState<'a, R: Rules> {
    log: &'a [LogEntry],
    stores: Vec<Store<BTreeEngine, R>>,
    spec: Structure,
    last: Option<Rc<Step>>,
}

/// An action of the theory, linked to the previous one.
struct Step {
    action: &'static str,
    parameters: Vec<Element>,
    before: Option<Rc<Step>>,
}

impl Sessions {
    /// Reads the `sessions` theory, with sorts that are large enough for logs of `length` entries.
    fn new(length: u8) -> Result<Sessions, String> {
        let spec = Theory::Sessions.read()?;
        let sizes = [
            ("Store", usize::from(STORES)),
            ("Index", 1 + usize::from(length)),
            ("Client", 1 + CLIENTS.len()),
            ("Number", 1 + NUMBERS.len()),
        ];
        let sizes: Sizes = sizes.into_iter().map(|(sort, size)| (sort.to_string(), size)).collect();
        let is_next = |name: &str, tuple: &[Element]| name == "next" && tuple[0] + 1 == tuple[1];
        let protocol = Protocol::read(&spec, &sizes, Vec::new(), is_next)?;
        let find = |name: &str| {
            protocol
                .layout
                .find(name)
                .cloned()
                .ok_or_else(|| format!("the specification has no symbol {name}"))
        };
        Ok(Sessions {
            request: find("request")?,
            tagged: find("tagged")?,
            opens: find("opens")?,
            ended: find("ended")?,
            applied: find("applied")?,
            effect: find("effect")?,
            open: find("open")?,
            answered: find("answered")?,
            protocol,
        })
    }

    /// Returns the initial specification state, with the immutable relations that describe `log`.
    fn begin(&self, log: &[LogEntry]) -> Structure {
        let mut spec = self.protocol.initial().clone();
        let mut alone = Store::<_, Shipped>::open(BTreeEngine::new(TTL_ENTRIES));
        for (index, entry) in (1..).zip(log) {
            let mut aged = alone.clone();
            apply(&mut aged, index, LogEntry::NoCommand);
            for client in CLIENTS.into_iter().filter(|client| *client < index) {
                if aged.sessions().get(ClientId(u64::from(client))).is_none() {
                    self.ended.set(&mut spec, &[client, index], 1);
                }
            }
            match entry {
                LogEntry::Request(client, number) => {
                    self.request.set(&mut spec, &[index, *client, *number], 1);
                    self.tagged.set(&mut spec, &[index], 1);
                }
                LogEntry::Open if CLIENTS.contains(&index) => self.opens.set(&mut spec, &[index, index], 1),
                LogEntry::Open | LogEntry::NoCommand | LogEntry::Put | LogEntry::Close(_) => {}
            }
            apply(&mut alone, index, *entry);
        }
        spec
    }

    /// Explores every interleaving of the stores' steps, and returns the number of steps.
    fn follow<R: Rules>(&self, log: &[LogEntry]) -> Result<u64, (Finding, Vec<String>)> {
        let spec = self.begin(log);
        let stores = (0..STORES).map(|_| Store::open(BTreeEngine::new(TTL_ENTRIES))).collect();
        let mut seen = HashSet::from([spec.clone()]);
        let mut steps = 0;
        let mut open = vec![SearchState::<R> { log, stores, spec, last: None }];
        while let Some(state) = open.pop() {
            let mut reached = Vec::new();
            for store in 0..STORES {
                let has_applied = |store| self.applied.least(&state.spec, &[store]).unwrap_or(0);
                let applied = has_applied(store);
                let other = STORES - 1 - store;
                if let Some(entry) = log.get(usize::from(applied)) {
                    reached.push(self.apply(&state, store, applied + 1, *entry)?);
                }
                // A store installs only a snapshot that is ahead of it.
                if has_applied(other) > applied {
                    reached.push(self.copy(&state, store, other)?);
                }
            }
            steps += reached.len() as u64;
            for next in reached.into_iter().filter(|next| seen.insert(next.spec.clone())) {
                if let Some(property) = self.protocol.broken(&next.spec).first() {
                    let property = (*property).to_owned();
                    let path = self.path(next.last.as_ref());
                    let action = path.last().cloned().unwrap_or_default();
                    return Err((Finding::ProvedPropertyViolated { property, action }, path));
                }
                open.push(next);
            }
        }
        Ok(steps)
    }

    /// Applies `entry` to one store, and takes the corresponding action of the specification.
    fn apply<'a, R: Rules>(
        &self,
        state: &SearchState<'a, R>,
        store: Element,
        index: Element,
        entry: LogEntry,
    ) -> Result<SearchState<'a, R>, (Finding, Vec<String>)> {
        let mut stores = state.stores.clone();
        apply(&mut stores[usize::from(store)], index, entry);
        match entry {
            LogEntry::Request(client, number) => {
                let parameters = [store, index - 1, index, client, number];
                self.take(state, stores, store, "apply_request", &parameters)
            }
            _ => self.take(state, stores, store, "apply_other", &[store, index - 1, index]),
        }
    }

    /// Restores `store` from a snapshot of `from`.
    fn copy<'a, R: Rules>(
        &self,
        state: &SearchState<'a, R>,
        store: Element,
        from: Element,
    ) -> Result<SearchState<'a, R>, (Finding, Vec<String>)> {
        let mut stores = state.stores.clone();
        let snapshot = stores[usize::from(from)].snapshot().expect("the in-memory engine does not fail");
        stores[usize::from(store)].restore(snapshot).expect("the in-memory engine does not fail");
        self.take(state, stores, store, "copy", &[store, from])
    }

    /// Takes the action that explains a step of `store`, and compares the results. `stores` is the state after that
    /// step.
    fn take<'a, R: Rules>(
        &self,
        state: &SearchState<'a, R>,
        stores: Vec<Store<BTreeEngine, R>>,
        store: Element,
        action: &'static str,
        parameters: &[Element],
    ) -> Result<SearchState<'a, R>, (Finding, Vec<String>)> {
        let step = Step { action, parameters: parameters.to_vec(), before: state.last.clone() };
        let last = Some(Rc::new(step));
        let finding = match self.protocol.take(action, parameters, &state.spec) {
            Err(refusal) => Finding::Refused { node: store, refusal },
            Ok(spec) => match self.differs(state.log, &spec, store, &stores) {
                None => return Ok(SearchState { log: state.log, stores, spec, last }),
                Some(how) => Finding::Differs { node: store, how },
            },
        };
        Err((finding, self.path(last.as_ref())))
    }

    fn path(&self, last: Option<&Rc<Step>>) -> Vec<String> {
        let steps = iter::successors(last, |step| step.before.as_ref());
        let mut path: Vec<String> =
            steps.map(|step| self.protocol.describe(step.action, &step.parameters)).collect();
        path.reverse();
        path
    }

    /// Describes the first difference between `store` and the specification state, if any.
    fn differs<R: Rules>(
        &self,
        log: &[LogEntry],
        spec: &Structure,
        store: Element,
        stores: &[Store<BTreeEngine, R>],
    ) -> Option<String> {
        let code = &stores[usize::from(store)];
        let applied = code.applied().index.0;
        if self.applied.least(spec, &[store]).map(u64::from) != Some(applied) {
            return Some(format!("it has applied entry {applied}"));
        }
        // Entries that write no key affect only the sessions, which are compared below.
        let writes =
            |(_, entry): &(Element, &LogEntry)| matches!(entry, LogEntry::Put | LogEntry::Request(..));
        for (index, _) in (1..).zip(log).filter(writes) {
            let is_written =
                code.get(key(index).as_bytes()).expect("the in-memory engine does not fail").is_some();
            if self.effect.holds(spec, &[store, index]) != is_written {
                let what = if is_written { "took effect" } else { "did not take effect" };
                return Some(format!("entry {index} {what}"));
            }
        }
        CLIENTS.into_iter().find_map(|client| {
            let is_open = self.open.holds(spec, &[store, client]);
            let next =
                Element::try_from(applied + 1).ok().filter(|next| self.effect.last_argument().contains(next));
            let has_ended = next.is_none_or(|next| self.ended.holds(spec, &[client, next]));
            match code.sessions().get(ClientId(u64::from(client))) {
                None => (is_open && !has_ended).then(|| format!("session {client} is not open")),
                Some(session) => {
                    let answered = session.answered.as_ref().map_or(0, |answer| answer.sequence);
                    let says = u64::from(self.answered.get(spec, &[store, client]));
                    (!is_open || says != answered)
                        .then(|| format!("session {client} is open, and request {answered} was its last"))
                }
            }
        })
    }
}
