//! Every policy of a method with every kind of caller, and every small transaction with every kind of read.

use dkv::auth::{Caller, ROOT, Summary};
use dkv::kv::{Delete, KeyRange, Put, Range, Revision};
use dkv::machine::{Op, Txn};
use dkv::policy::access::{Audience, Basis, HeldKeys, Policy, Span, is_in_doubt};
use dkv::policy::reads::{Shape, Wait, waits};

use super::choices::{Choices, Counted, for_all};
use super::fixtures::with_accounts;

pub(super) fn methods() -> Counted {
    let machine = with_accounts();
    let view = machine.engine();
    let version = Summary::of(view).expect("it is in memory").version;
    let token = |user: &str, issued| Caller::Token { user: user.into(), issued };
    ensure!(
        is_in_doubt(view, &token("app", version + 1)),
        "a member ignores that a token is newer than its accounts"
    );
    let callers = [Caller::Anonymous, Caller::InvalidToken, token("app", version), token(ROOT, version)];
    for_all(|choices| {
        let audience = choices.pick("audience", &[Audience::Anyone, Audience::Users, Audience::Root]);
        let basis = choices.pick("basis", &[Basis::Any, Basis::Provisional, Basis::Local, Basis::Current]);
        let span = choices.pick("span", &[Span::Admission, Span::Call, Span::ResumableCall]);
        let policy = Policy { audience, basis, span };
        ensure!(policy.lasts() == (span != Span::Admission), "the rights are checked for the wrong time");

        // The accounts of a replay decide nothing, and those of a member that lags only what is checked again.
        let expected = match basis {
            Basis::Any => [None, None],
            Basis::Provisional => [None, Some(Wait::Servable)],
            Basis::Local => [Some(Wait::Servable); 2],
            Basis::Current => [Some(Wait::CaughtUp); 2],
        };
        let found = [false, true].map(|is_replaying| policy.wait(|| is_replaying));
        ensure!(found == expected, "the member waits for {found:?}");
        ensure!(policy.is_served_behind() == (found == [None, None]), "a method that waits is served behind");

        let caller = choices.pick("caller", &callers);
        let is_root = caller == callers[3];
        let is_user = is_root || caller == callers[2];
        ensure!(is_in_doubt(view, &caller) != is_user, "the doubt is wrong");
        ensure!(Policy::STRICTEST.check(view, &caller, None).is_ok() == is_root, "an unknown method is open");
        let read = choices.pick("reads", &[None, Some("a"), Some("c")]);
        let written = read.and_then(|_| choices.pick("has written", &[None, Some("a"), Some("c")]));
        let held =
            read.map(|key| HeldKeys { read: KeyRange::One(key.into()), written: written.map(Into::into) });
        let may_call = audience == Audience::Anyone || (audience == Audience::Users && is_user);
        let may_hold = read.is_none() || (is_user && read == Some("a") && written != Some("a"));
        let outcome = policy.check(view, &caller, held.as_ref());
        ensure!(outcome.is_ok() == (is_root || (may_call && may_hold)), "the check ends with {outcome:?}");
        Ok(())
    })
}

/// A transaction at this depth. `writes` and `deepest` describe all that was picked.
fn pick_txn(choices: &mut Choices, depth: u8, writes: &mut bool, deepest: &mut u8) -> Txn {
    *deepest = depth.max(*deepest);
    let mut txn = Txn { compares: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
    let kinds = ["range", "put", "delete", "txn"];
    for _ in 0..if depth == 0 { 2 } else { 1 } {
        let op = match choices.pick("operation", &kinds[..if depth < 3 { 4 } else { 3 }]) {
            "range" => Op::Range(Range::new(KeyRange::all()), None),
            "put" => Op::Put(Put::new("a", "")),
            "delete" => Op::Delete(Delete::new(KeyRange::all())),
            _ => Op::Txn(pick_txn(choices, depth + 1, writes, deepest)),
        };
        *writes |= matches!(op, Op::Put(_) | Op::Delete(_));
        if choices.flip("on failure") { txn.otherwise.push(op) } else { txn.then.push(op) }
    }
    txn
}

pub(super) fn reads() -> Counted {
    let shapes = for_all(|choices| {
        let mut writes = false;
        let mut deepest = 0;
        let shape = Shape::of(&pick_txn(choices, 0, &mut writes, &mut deepest));
        ensure!(shape.writes == writes && shape.is_deep == (deepest > 1), "the shape is {shape:?}");
        Ok(())
    })?;
    let views = for_all(|choices| {
        let is_serializable = choices.flip("is serializable");
        let least = choices.pick("least revision", &[None, Some(Revision(7))]);
        let waits = Vec::from_iter(waits(is_serializable, least));
        ensure!(
            waits.contains(&Wait::CaughtUp) != is_serializable,
            "only a linearizable read needs a quorum"
        );
        ensure!(
            least.is_none_or(|least| waits.contains(&Wait::Revision(least))),
            "a read misses its revision"
        );
        ensure!(!is_serializable || waits.last() == Some(&Wait::Servable), "a step of a replay answers");
        Ok(())
    })?;
    Ok(shapes + views)
}
