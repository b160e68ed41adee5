//! Invalid commands, recoveries and restores. Each is tried on a copy of a store, so it adds no state.

use dkv::auth::{Caller, ROOT};
use dkv::codec::to_bytes;
use dkv::geo;
use dkv::kv::{Change, KeyValue, LeaseId, Record, Revision};
use dkv::machine::{Level, Refusal, Sizes};
use dkv::sim::links::Region;
use dkv::takeover::TakeoverError::{self, *};
use dkv::takeover::{self, Alarm, Command, Event, Grant, Next, Phase, Progress, Read, Step, Survey, Write};

use super::bugs::Injected;
use super::etcd::Etcd;
use super::store::{CLUSTER, Store, start};
use super::{Checked, audit};
use crate::machine::{IN_MEMORY, account_changes, ensure, script};
use crate::support::interned::content_hash;

/// The probes of every store of a takeover.
pub(super) fn check(store: &Store, reference: &Etcd) -> Checked {
    check_commands(store)?;
    check_local_writes(store)?;
    check_steps(store)?;
    check_surveys(store)?;
    check_recovery(store)?;
    check_restore(store, reference)
}

fn refuses_with(store: &Store, command: &Command, expected: Refusal) -> Checked {
    let mut after = store.clone();
    let reply = after.execute(command);
    ensure!(refusals_match, reply == Err(expected), "{command:?} gets {reply:?}, not {expected:?}");
    ensure!(
        refusals_match,
        content_hash(&after) == content_hash(store),
        "the refused {command:?} has an effect"
    );
    Ok(())
}

fn refuses(store: &Store, command: &Command, expected: TakeoverError) -> Checked {
    refuses_with(store, command, Refusal::Takeover(expected))
}

/// The entry of a command in the notation of the other models.
fn entry(text: &str) -> Vec<u8> {
    account_changes::parse(text).map_or_else(|| to_bytes(&script::command(text, "probe")), |it| it.to_entry())
}

fn put(key: &str, revision: Revision, edit: impl FnOnce(&mut Record)) -> Event {
    let mut record = Record::created("probe".into(), LeaseId::NONE, revision);
    edit(&mut record);
    Event { revision, change: Change::Put(KeyValue { key: key.into(), record }) }
}

/// An operator's commands for another etcd, attempt or phase.
fn check_commands(store: &Store) -> Checked {
    let state = store.takeover();
    if state.phase == Phase::Finished {
        refuses(store, &start(CLUSTER, 0), AlreadyFinished)?;
        return refuses(store, &Command::Abort, AlreadyFinished);
    }
    refuses(store, &start(CLUSTER + 1, 0), OtherSource)?;
    refuses(store, &Command::Hold { attempt: state.attempts, millis: 1 }, Outdated)?;
    refuses(store, &Command::Cancel { attempt: state.attempts + 1, reason: String::new() }, Outdated)?;
    refuses_with(store, &Command::Compact(store.revision().next()), Refusal::FutureRevision)?;
    if state.phase != Phase::Following {
        refuses(store, &Command::Hold { attempt: state.attempts + 1, millis: 1 }, Outdated)?;
    }
    if state.phase.is_running() {
        let mut repeated = store.clone();
        let is_accepted = repeated.execute(&start(CLUSTER, state.fence_tag)).is_ok();
        ensure!(
            refusals_match,
            is_accepted && repeated.takeover() == state,
            "a repeated start has an effect"
        );
    }

    // A member that lags sees the fences of later attempts.
    let later = Alarm { member: state.fence::<takeover::Shipped>().member + 1, is_corrupt: true };
    ensure!(one_store_takes_writes, !state.may_lift::<Injected>(later), "a later fence may be lifted");
    Ok(())
}

/// A mirror refuses exactly the commands that would make it differ from etcd.
fn check_local_writes(store: &Store) -> Checked {
    // Authorization would refuse an anonymous write first.
    if store.accounts_mark().is_enabled {
        return Ok(());
    }
    let is_mirror = !matches!(store.takeover().phase, Phase::None | Phase::Finished);
    let is_refused = |entry: &[u8]| store.clone().apply(entry) == Err(Refusal::Takeover(IsMirror));
    let writes =
        ["[put|delete|new put|txn put] a", "[grant|revoke|renew] 1", "expire 1 of 1", "add-user new"];
    let mut writes = Vec::from_iter(script::expand(&writes).iter().map(|text| entry(text)));
    writes.push(geo::Command::Identify(1).to_entry());
    writes.push(Caller::Certificate(ROOT.to_owned()).wrap(&entry("put a")));
    for write in writes {
        ensure!(one_store_takes_writes, is_refused(&write) == is_mirror, "the entry {write:?} is misjudged");
    }
    for text in ["noop", "note", "compact 1", "tick", "token-key k", "quota * keys 0", "count"] {
        ensure!(refusals_match, !is_refused(&entry(text)), "`{text}` is refused");
    }
    Ok(())
}

/// Steps that do not continue the store's history, as after a restore of etcd from a backup.
fn check_steps(store: &Store) -> Checked {
    let state = store.takeover();
    let mut store = store.clone();
    // A new session has no partial batch, which would be applied first.
    if store.execute(&Command::Open(0)).is_err() {
        return Ok(());
    }
    let refuses = |step, expected| refuses(&store, &Command::Step { session: 0, step }, expected);
    let latest = store.revision();
    if latest < state.floor {
        refuses(Step::Begin { compacted: latest, accounts: store.accounts() }, Diverged)?;
    }
    if state.phase == Phase::Copying {
        return Ok(());
    }

    let next = latest.next();
    let mut events = vec![
        put("repeated", latest, |_| {}),
        put("skipping", next.next(), |_| {}),
        put("", next, |_| {}),
        put("impossible", next, |record| record.version = 2),
        put("misdated", next, |record| record.mod_revision = next.next()),
        put("never created", next, |record| {
            record.create_revision = latest;
            record.version = 2;
        }),
        Event { revision: next, change: Change::Delete("absent".into()) },
    ];
    if store.keys_at(latest).contains_key(b"a".as_slice()) {
        events.push(put("a", next, |_| {}));
    }
    for event in events {
        refuses(Step::Batch { number: 0, events: vec![event], is_partial: false }, Diverged)?;
    }
    for grant in [Grant { id: LeaseId::NONE, ttl_seconds: 1 }, Grant { id: LeaseId(1), ttl_seconds: 0 }] {
        refuses(Step::Leases { granted: vec![grant], ended: Vec::new() }, Diverged)?;
    }
    refuses(Step::Begin { compacted: Revision(u64::MAX), accounts: store.accounts() }, Diverged)?;
    refuses(Step::Clear, Outdated)?;
    refuses(Step::End { batches: 0, revision: latest, compacted: Revision(0) }, Outdated)
}

/// An attempt is cancelled if etcd has lost its fence, a revision or a key's lease, or if it has another alarm.
fn check_surveys(store: &Store) -> Checked {
    let state = store.takeover();
    if state.phase != Phase::Switching {
        return Ok(());
    }
    let fence = state.fence::<Injected>();
    let revision = store.revision();
    let equal =
        Survey { revision, leases: store.leases(), accounts: store.accounts_mark(), alarms: vec![fence] };
    let mut surveys = vec![
        Survey { alarms: Vec::new(), ..equal.clone() },
        Survey { alarms: vec![fence, audit::FOREIGN_FENCE], ..equal.clone() },
        Survey { alarms: vec![fence, Alarm { is_corrupt: false, ..fence }], ..equal.clone() },
        Survey { revision: Revision(revision.0 - 1), ..equal.clone() },
    ];
    for record in store.keys_at(revision).values().filter(|record| record.lease != LeaseId::NONE) {
        let mut survey = equal.clone();
        survey.leases.remove(&record.lease);
        surveys.push(survey);
    }
    for progress in surveys.into_iter().map(Progress::Surveyed) {
        let next = progress.next::<Injected>(state.attempts, store.view()).expect(IN_MEMORY);
        ensure!(refusals_match, matches!(next, Next::Cancel(_)), "{progress:?} leads to {next:?}");
    }
    Ok(())
}

/// The original cluster may have switched since `copy` was made. So the copy must not serve, follow or share a fence.
fn check_suspended(original: &Store, mut copy: Store) -> Checked {
    let phase = copy.takeover().phase;
    let is_idle =
        Write::route(phase) == Write::Refuse && Read::route(phase) == Read::Refuse && !phase.is_running();
    ensure!(copies_are_safe, is_idle, "a copy of a mirror is {}", phase.name());

    let original = original.takeover();
    ensure!(
        copies_are_safe,
        !copy.takeover().may_lift::<Injected>(original.fence::<Injected>()),
        "it lifts a fence"
    );
    let is_started = copy.execute(&start(CLUSTER, !original.fence_tag)).is_ok();
    ensure!(
        copies_are_safe,
        is_started && copy.takeover().fence_tag != original.fence_tag,
        "it shares the fences"
    );
    Ok(())
}

/// A cluster is recovered from one member with this store.
fn check_recovery(store: &Store) -> Checked {
    let mut copy = store.clone();
    takeover::suspend(copy.machine.engine_mut()).expect(IN_MEMORY);
    let phase = store.takeover().phase;
    if phase.is_mirror() {
        return check_suspended(store, copy);
    }
    ensure!(copies_are_safe, copy == *store, "a recovery changes a store in the phase {}", phase.name());
    Ok(())
}

/// A cluster is restored from a backup of this store.
fn check_restore(store: &Store, reference: &Etcd) -> Checked {
    let mut copy = store.clone();
    takeover::detach(copy.machine.engine_mut()).expect(IN_MEMORY);
    if copy.takeover().phase == Phase::None {
        audit::check_snapshot(&copy)?;
        return audit::check_content(&copy, reference);
    }
    ensure!(copies_are_safe, !store.takeover().phase.serves_clients(), "a complete copy stays a mirror");
    check_suspended(store, copy)
}

/// The probes that need other stores than those of a takeover, or too much time to repeat.
pub(super) fn check_once() -> Checked {
    let start = start(CLUSTER, 1);
    let empty = Store::new(Level::EPOCHS, Sizes::PRODUCTION);
    let after = |entries: &[Vec<u8>]| {
        let mut store = empty.clone();
        entries.iter().for_each(|entry| store.apply(entry).expect("the entry is valid"));
        store
    };
    refuses_with(&Store::new(Level::QUEUES, Sizes::PRODUCTION), &start, Refusal::LevelTooLow)?;
    refuses(&empty, &Command::Abort, NotStarted)?;
    refuses(&after(&[entry("put a"), entry("delete a")]), &start, HasData)?;
    refuses(&after(&[entry("grant 1")]), &start, HasData)?;
    let link = [geo::Command::Identify(2), Region::raised().link(1)];
    refuses(&after(&link.map(|command| command.to_entry())), &start, HasLinks)?;
    check_local_writes(&empty)?;
    check_recovery(&empty)?;
    check_restore(&empty, &Etcd::default())?;

    // Scripts read these names from a status.
    for phase in
        [Phase::None, Phase::Copying, Phase::Following, Phase::Switching, Phase::Finished, Phase::Aborted]
    {
        assert_eq!(phase.name(), format!("{phase:?}").to_lowercase());
    }

    let mut store = after(&[start.to_entry(), Command::Open(0).to_entry()]);
    let event = put("a", Revision(2), |record| record.value = vec![0; 1 << 20].into());
    let refused = (0..=64).find_map(|number| {
        let step = Step::Batch { number, events: vec![event.clone()], is_partial: true };
        Some((number, store.execute(&Command::Step { session: 0, step }).err()?))
    });
    let expected = Some((63, Refusal::Takeover(RevisionTooLarge)));
    ensure!(refusals_match, refused == expected, "a revision of 65 MiB gets {refused:?}");
    Ok(())
}
