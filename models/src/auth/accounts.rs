//! The model of accounts: every short sequence over an alphabet of steps, compared with the
//! [reference](dkv::sim::permissions). In each state it tries all [probes](super::probes) of its scenario.
//!
//! A step is a [change](account_changes), or one of these:
//!
//! | step | meaning |
//! |---|---|
//! | `store KEY [lease LEASE]` | root puts a secret value |
//! | `root COMMAND` | root runs a command of [`script`] |
//! | `load`, `restore` | the member loads its snapshot; a new cluster starts from it |
//! | `found`, `prepare N`, `abort N` | the store becomes a data group; transaction N takes or loses a lock |
//! | `copy N` | the accounts after the first N changes of the scenario's meta group arrive |
//! | `open STREAM USER`, `close STREAM` | a user logs in and opens a stream; the stream ends |
//! | `watch STREAM KEYS [REVISION]`, `deliver` | a watcher is created; the watchers advance once |

use std::collections::BTreeMap;

use dkv::auth::{self, Access, Accounts, AuthError, Caller, ROOT};
use dkv::codec::to_bytes;
use dkv::kv::{Revision, View};
use dkv::machine::watch::Create;
use dkv::machine::{ReferenceEngine, Sizes, Snapshot, Tables};
use dkv::shard::{self, Reply, SLOTS, Slots};
use dkv::sim::isolation::Anomaly;
use dkv::sim::permissions::{Decision, Permissions, check_decision, decision_of};
use dkv::state_machine::{Proposal, Response};
use stateright::{Model, Property};

use super::bugs::{AuthBug, with_bug};
use super::probes::{Audit, Machine, Probes, Requests, check_unchanged, secret};
use super::watching::Watching;
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::prepared::prepare;
use crate::machine::script::{self, number};
use crate::machine::{IN_MEMORY, Violation, account_changes, checked, ensure, invariants, shown, sizes};
use crate::support::cache::Cache;

#[derive(Debug)]
pub(super) struct Setup {
    /// Every sequence starts with the steps of these lists.
    pub(super) prefix: &'static [&'static [&'static str]],
    pub(super) alphabet: &'static [&'static str],
    /// How many steps of the alphabet follow. A step without an effect does not count.
    pub(super) length: u8,
    /// The changes in the meta group, which `copy` refers to.
    pub(super) meta_group: &'static [&'static str],
    pub(super) probes: Probes,
    pub(super) sizes: fn(&mut Sizes),
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    machine: Machine,
    reference: Permissions,
    watching: Watching,
    /// For each transaction with a lock, the version of the accounts under which it took the lock.
    locks: BTreeMap<u64, u64>,
    steps_left: u8,
    /// The witness that the last step has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

impl State {
    /// Applies an entry, which the store must allow or refuse as the reference does. A refused one takes no place in
    /// the log, so that it leads to no new state.
    fn apply(&mut self, command: &[u8]) -> Result<(Decision, Response), Anomaly> {
        let mut machine = self.machine.clone();
        let entry = script::entry_after(self.machine.applied(), command);
        let expected = self.reference.apply(machine.engine(), command);
        let response = machine.apply(&entry).expect(IN_MEMORY).expect("a command has a response");
        check_decision(decision_of(&response), expected, || "the command".to_owned())?;
        match expected {
            Ok(()) => self.machine = machine,
            Err(_) => check_unchanged(&self.machine, &machine, &entry)?,
        }
        Ok((expected, response))
    }

    fn apply_as_root(&mut self, command: &[u8]) -> Result<(), Anomaly> {
        self.apply(&Caller::Certificate(ROOT.to_owned()).wrap(command)).map(drop)
    }

    fn load_snapshot(&mut self) {
        let snapshot = Snapshot::from_bytes(&self.machine.snapshot().expect(IN_MEMORY));
        self.machine.restore(snapshot.expect("a snapshot decodes")).expect(IN_MEMORY);
    }

    /// Applies a copy of the meta group's accounts. The group may acknowledge it only once no lock from older
    /// accounts is held: that transaction could still commit with a permission that is gone.
    fn copy(&mut self, accounts: &Accounts) -> Result<(), Anomaly> {
        let (_, response) = self.apply(&auth::Command::Copy(accounts.clone()).to_entry())?;
        let version = self.reference.accounts().summary.version;
        let must_wait = self.locks.values().any(|checked_under| *checked_under < version);
        let found = shard::Command::reply(response);
        let expected = if must_wait { Reply::Conflict } else { Reply::Done };
        ensure!(copies_wait_for_older_locks, found.as_ref() == Some(&expected), "a copy gets {found:?}");
        self.shown = match (must_wait, accounts.summary.version < version) {
            (true, _) => Some("copy_waits"),
            (false, true) => Some("copy_is_outdated"),
            (false, false) => (!self.locks.is_empty()).then_some("copy_passes_newer_lock"),
        };
        Ok(())
    }

    /// Carries out a step, and compares the stored accounts with the reference. `copies` holds the accounts of the
    /// meta group after each of its changes.
    fn perform(&mut self, step: &str, copies: &[Accounts]) -> Result<(), Anomaly> {
        let version = self.reference.accounts().summary.version;
        let audit = Audit { machine: &self.machine, reference: &self.reference };
        match Vec::from_iter(step.split(' '))[..] {
            ["store", key, ..] => {
                let put = script::command(&step.replacen("store", "put", 1), &secret(key));
                self.apply_as_root(&to_bytes(&put))?;
                self.watching.writes.push((self.machine.engine().position().revision, key.to_owned()));
            }
            ["root", ..] => self.apply_as_root(&to_bytes(&script::command(&step["root ".len()..], "x")))?,
            ["load"] => self.load_snapshot(),
            ["restore"] => {
                self.load_snapshot();
                auth::end_tokens(self.machine.engine_mut()).expect(IN_MEMORY);
                self.reference.end_tokens();
            }
            ["found"] => drop(self.apply(&shard::Command::Found(Slots::range(0..SLOTS)).to_entry())?),
            ["prepare", nonce] if !self.locks.contains_key(&number(nonce)) => {
                let (txn, part) = prepare(&script::txn("get a", ""), number(nonce));
                self.apply_as_root(&shard::Command::Prepare { txn, part, is_read_only: true }.to_entry())?;
                self.locks.insert(number(nonce), version);
            }
            ["abort", nonce] if self.locks.contains_key(&number(nonce)) => {
                self.locks.remove(&number(nonce));
                let (txn, _) = prepare(&script::txn("get a", ""), number(nonce));
                drop(self.apply(&shard::Command::Abort(txn).to_entry())?);
            }
            ["copy", count] => self.copy(&copies[number::<usize>(count)])?,
            ["open", stream, user] => {
                self.watching.open(number(stream), Caller::Token { user: user.to_owned(), issued: version });
            }
            ["close", stream] => self.watching.close(number(stream)),
            ["watch", stream, keys, ref start @ ..] if self.watching.is_open(number(stream)) => {
                let mut create = Create::new(script::keys(keys));
                create.start = start.first().map(|start| Revision(number(start)));
                let is_running = self.watching.create(&audit, number(stream), create)?;
                self.shown = (!is_running).then_some("watcher_is_rejected");
            }
            ["deliver"] => self.shown = self.watching.deliver(&audit)?,
            // The guard of the step has failed, so it has no effect in this state.
            ["prepare" | "abort" | "watch", ..] => {}
            _ => self.change_accounts(step)?,
        }
        self.reference.check(self.machine.engine())
    }

    /// Applies a step in the notation of [`account_changes`]. Each kind of refusal is a witness.
    fn change_accounts(&mut self, step: &str) -> Result<(), Anomaly> {
        let command = account_changes::parse(step).unwrap_or_else(|| panic!("unknown step {step:?}"));
        let entry = command.to_entry();
        // A member without a leader serves its state although its log has such an entry unapplied.
        let lasting = if auth::may_revoke(&entry) { Vec::new() } else { self.rights() };
        let (decision, _) = self.apply(&entry)?;
        let lost = lasting.into_iter().find(|(access, keys)| !self.allows(*access, keys));
        ensure!(nothing_allowed_is_refused, lost.is_none(), "`{step}` takes away {lost:?}");
        self.shown = match decision {
            Err(AuthError::InvalidChange) => Some("change_is_invalid"),
            Err(AuthError::TooLarge) => Some("change_is_too_large"),
            Err(AuthError::PermissionDenied) => Some("change_is_denied"),
            _ => None,
        };
        Ok(())
    }

    /// The rights of the user `app` to some keys and ranges.
    fn rights(&self) -> Vec<(Access, &'static str)> {
        let all =
            ["a", "b", "a.."].into_iter().flat_map(|keys| [(Access::Read, keys), (Access::Write, keys)]);
        all.filter(|(access, keys)| self.allows(*access, keys)).collect()
    }

    /// Whether the reference gives the user `app` this access to these keys.
    fn allows(&self, access: Access, keys: &str) -> bool {
        let keys = script::keys(keys);
        let user = Caller::Certificate("app".to_owned());
        let delete = dkv::kv::Delete::new(keys.clone());
        let need = if access == Access::Read { auth::Need::Read(&keys) } else { auth::Need::Delete(&delete) };
        self.reference.decide(self.machine.engine(), &user, need).is_ok()
    }
}

pub(super) struct AccountsModel {
    setup: &'static Setup,
    bug: Option<AuthBug>,
    counters: Counters,
    alphabet: Vec<String>,
    requests: Requests,
    /// The accounts of the meta group after each of its changes.
    copies: Vec<Accounts>,
    audits: Cache<Result<(), Anomaly>>,
}

impl AccountsModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<AuthBug>) -> AccountsModel {
        let mut meta_group = Permissions::default();
        let mut copies = vec![Accounts::default()];
        let raised = dkv::sim::links::Region::raised();
        for command in setup.meta_group.iter().filter_map(|text| account_changes::parse(text)) {
            meta_group.apply(raised.machine().engine(), &command.to_entry()).expect("the change is valid");
            copies.push(meta_group.accounts().clone());
        }
        let alphabet = script::expand(setup.alphabet);
        let requests = Requests::new(setup.probes);
        let counters = Counters::default();
        let audits = Cache::everything();
        AccountsModel { setup, bug, counters, alphabet, requests, copies, audits }
    }

    /// The state after these steps, with the first violation of the steps or of the probes that follow them.
    fn after(&self, mut state: State, steps: &[String]) -> State {
        let run = || {
            steps.iter().try_for_each(|step| state.perform(step, &self.copies))?;
            let State { machine, reference, .. } = &state;
            self.audits.of(machine, || Audit { machine, reference }.run(self.setup.probes, &self.requests))
        };
        state.violation = with_bug(self.bug, || checked(run));
        state
    }
}

impl Model for AccountsModel {
    type State = State;
    /// A position in the alphabet.
    type Action = usize;

    fn init_states(&self) -> Vec<State> {
        let state = State {
            machine: Machine::open(ReferenceEngine::with_sizes(sizes(self.setup.sizes))),
            reference: Permissions::default(),
            watching: Watching::default(),
            locks: BTreeMap::new(),
            steps_left: self.setup.length,
            shown: None,
            violation: None,
        };
        vec![self.after(state, &script::expand(&self.setup.prefix.concat()))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<usize>) {
        if self.counters.expand() && state.violation.is_none() && state.steps_left > 0 {
            actions.extend(0..self.alphabet.len());
        }
    }

    fn next_state(&self, state: &State, step: usize) -> Option<State> {
        let next = self.after(State { shown: None, ..state.clone() }, &self.alphabet[step..=step]);
        let has_effect = next.machine != state.machine || next.watching != state.watching;
        // A step without an effect leads to a state only to report a witness or a violation. The search ends there.
        if !has_effect && next.shown.is_none() && next.violation.is_none() {
            return None;
        }
        self.counters.count(usize::from(has_effect));
        Some(State { steps_left: if has_effect { state.steps_left - 1 } else { 0 }, ..next })
    }

    fn format_action(&self, step: &usize) -> String {
        format!("`{}`", self.alphabet[*step].escape_debug())
    }

    fn properties(&self) -> Vec<Property<AccountsModel>> {
        let mut all = shown! {
            change_is_invalid change_is_too_large change_is_denied copy_waits copy_is_outdated copy_passes_newer_lock
            watcher_is_rejected watcher_is_ended watcher_ends_behind
        };
        all.extend([
            Property::sometimes("is_enabled", |_, state: &State| {
                state.reference.accounts().summary.is_enabled
            }),
            Property::sometimes("accounts_are_full", |_, state: &State| {
                to_bytes(state.reference.accounts()).len()
                    == state.machine.engine().sizes().accounts_bytes_max
            }),
            Property::sometimes("tokens_have_ended", |_, state: &State| {
                let summary = &state.reference.accounts().summary;
                summary.is_enabled && summary.tokens_since > 0
            }),
            Property::sometimes("roles_cover_a_range_together", |_, state: &State| {
                let roles = &state.reference.accounts().roles;
                let is_bounded =
                    |list: &Vec<auth::Permission>| list.len() == 1 && list[0].key.starts_with(b"a");
                is_bounded(&roles["r"]) && roles["s"].len() == 1 && state.allows(Access::Read, "a..")
            }),
            Property::sometimes("may_write_and_not_read", |_, state: &State| {
                state.allows(Access::Write, "a") && !state.allows(Access::Read, "a")
            }),
        ]);
        let invariants = invariants! {
            accounts_match nothing_forbidden_is_allowed nothing_allowed_is_refused refusals_match refusals_have_no_effect
            only_permitted_writes only_permitted_reads copies_wait_for_older_locks resumable no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for AccountsModel {
    const KINDS: &'static [&'static str] = &["refused", "step"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
