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

use crate::course::Finding;
use crate::protocol::Protocol;
use crate::report::{Verdict, to_json};
use crate::structure::{Element, Structure, Table};

/// A session expires at the next entry after this many entries in a row have not used it.
const TTL_ENTRIES: u64 = 2;
const STORES: Element = 2;
/// The sessions that requests use. A session's id is the index of the entry that opens it.
const CLIENTS: [Element; 2] = [1, 2];
const NUMBERS: [Element; 2] = [1, 2];

/// An entry of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Letter {
    NoCommand,
    Put,
    Open,
    Close(Element),
    Request(Element, Element),
}

impl fmt::Display for Letter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Letter::NoCommand => f.write_str("nothing"),
            Letter::Put => f.write_str("a put"),
            Letter::Open => f.write_str("a session is opened"),
            Letter::Close(client) => write!(f, "session {client} is closed"),
            Letter::Request(client, number) => write!(f, "request {number} of session {client}"),
        }
    }
}

fn letters() -> Vec<Letter> {
    let requests = CLIENTS.iter().flat_map(|client| NUMBERS.map(|number| Letter::Request(*client, number)));
    [Letter::NoCommand, Letter::Put, Letter::Open, Letter::Close(CLIENTS[0])]
        .into_iter()
        .chain(requests)
        .collect()
}

fn key(index: Element) -> String {
    format!("written by entry {index}")
}

fn apply<R: Rules>(store: &mut Store<BTreeEngine, R>, index: Element, letter: Letter) {
    let id = EntryId::new(Term(1), dkv::raft::Index(u64::from(index)));
    let put = || Op::Put(Put::new(key(index).as_str(), ""));
    let command = match letter {
        Letter::NoCommand => return store.advance(id).expect("memory does not fail"),
        Letter::Put => Command::new(put()),
        Letter::Open => Command::new(Op::OpenSession),
        Letter::Close(client) => Command::new(Op::CloseSession { client: ClientId(u64::from(client)) }),
        Letter::Request(client, number) => {
            Command::tagged(ClientId(u64::from(client)), u64::from(number), put())
        }
    };
    store.apply(id, &command).expect("memory does not fail");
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
    let letters = letters();
    let count = (letters.len() as u64).pow(u32::from(length));
    let mut logs = Logs { logs: 0, steps: 0, verdict: Verdict::Explained };
    let pace = Arc::new(Progress::default());
    let _watched = watch.begin("stores", None, &pace);
    for number in 0..count {
        if watch.is_stopped() {
            logs.verdict = Verdict::Truncated;
            break;
        }
        let mut rest = number;
        let log: Vec<Letter> = (0..length)
            .map(|_| {
                let letter = letters[(rest % letters.len() as u64) as usize];
                rest /= letters.len() as u64;
                letter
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
                pace.expanded.fetch_add(steps, Ordering::Relaxed);
            }
            Err((finding, mut path)) => {
                path.splice(0..0, (1..).zip(&log).map(|(index, letter)| format!("entry {index}: {letter}")));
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
struct Place<'a, R: Rules> {
    log: &'a [Letter],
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
    fn begin(&self, log: &[Letter]) -> Structure {
        let mut spec = self.protocol.initial().clone();
        let mut alone = Store::<_, Shipped>::open(BTreeEngine::new(TTL_ENTRIES));
        for (index, letter) in (1..).zip(log) {
            let mut aged = alone.clone();
            apply(&mut aged, index, Letter::NoCommand);
            for client in CLIENTS.into_iter().filter(|client| *client < index) {
                if aged.sessions().get(ClientId(u64::from(client))).is_none() {
                    self.ended.set(&mut spec, &[client, index], 1);
                }
            }
            match letter {
                Letter::Request(client, number) => {
                    self.request.set(&mut spec, &[index, *client, *number], 1);
                    self.tagged.set(&mut spec, &[index], 1);
                }
                Letter::Open if CLIENTS.contains(&index) => self.opens.set(&mut spec, &[index, index], 1),
                Letter::Open | Letter::NoCommand | Letter::Put | Letter::Close(_) => {}
            }
            apply(&mut alone, index, *letter);
        }
        spec
    }

    /// Explores every interleaving of the stores' steps, and returns the number of steps.
    fn follow<R: Rules>(&self, log: &[Letter]) -> Result<u64, (Finding, Vec<String>)> {
        let spec = self.begin(log);
        let stores = (0..STORES).map(|_| Store::open(BTreeEngine::new(TTL_ENTRIES))).collect();
        let mut seen = HashSet::from([spec.clone()]);
        let mut steps = 0;
        let mut open = vec![Place::<R> { log, stores, spec, last: None }];
        while let Some(place) = open.pop() {
            let mut reached = Vec::new();
            for store in 0..STORES {
                let has_applied = |store| self.applied.least(&place.spec, &[store]).unwrap_or(0);
                let applied = has_applied(store);
                let other = STORES - 1 - store;
                if let Some(letter) = log.get(usize::from(applied)) {
                    reached.push(self.apply(&place, store, applied + 1, *letter)?);
                }
                // A store installs only a snapshot that is ahead of it.
                if has_applied(other) > applied {
                    reached.push(self.copy(&place, store, other)?);
                }
            }
            steps += reached.len() as u64;
            for next in reached.into_iter().filter(|next| seen.insert(next.spec.clone())) {
                if let Some(property) = self.protocol.broken(&next.spec).first() {
                    let property = (*property).to_owned();
                    let path = self.path(next.last.as_ref());
                    let action = path.last().cloned().unwrap_or_default();
                    return Err((Finding::Unproved { property, action }, path));
                }
                open.push(next);
            }
        }
        Ok(steps)
    }

    fn apply<'a, R: Rules>(
        &self,
        place: &Place<'a, R>,
        store: Element,
        index: Element,
        letter: Letter,
    ) -> Result<Place<'a, R>, (Finding, Vec<String>)> {
        let mut stores = place.stores.clone();
        apply(&mut stores[usize::from(store)], index, letter);
        match letter {
            Letter::Request(client, number) => {
                let parameters = [store, index - 1, index, client, number];
                self.take(place, stores, store, "apply_request", &parameters)
            }
            _ => self.take(place, stores, store, "apply_other", &[store, index - 1, index]),
        }
    }

    /// Restores `store` from a snapshot of `from`.
    fn copy<'a, R: Rules>(
        &self,
        place: &Place<'a, R>,
        store: Element,
        from: Element,
    ) -> Result<Place<'a, R>, (Finding, Vec<String>)> {
        let mut stores = place.stores.clone();
        let snapshot = stores[usize::from(from)].snapshot().expect("memory does not fail");
        stores[usize::from(store)].restore(snapshot).expect("memory does not fail");
        self.take(place, stores, store, "copy", &[store, from])
    }

    /// Takes the action that explains a step of `store`, and compares the results. `stores` is the state after that
    /// step.
    fn take<'a, R: Rules>(
        &self,
        place: &Place<'a, R>,
        stores: Vec<Store<BTreeEngine, R>>,
        store: Element,
        action: &'static str,
        parameters: &[Element],
    ) -> Result<Place<'a, R>, (Finding, Vec<String>)> {
        let step = Step { action, parameters: parameters.to_vec(), before: place.last.clone() };
        let last = Some(Rc::new(step));
        let finding = match self.protocol.take(action, parameters, &place.spec) {
            Err(refusal) => Finding::Refused { node: store, refusal },
            Ok(spec) => match self.differs(place.log, &spec, store, &stores) {
                None => return Ok(Place { log: place.log, stores, spec, last }),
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
        log: &[Letter],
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
        let writes = |(_, letter): &(Element, &Letter)| matches!(letter, Letter::Put | Letter::Request(..));
        for (index, _) in (1..).zip(log).filter(writes) {
            let is_written = code.get(key(index).as_bytes()).expect("memory does not fail").is_some();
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
