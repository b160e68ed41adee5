//! The rate limiter beside a reference that counts tokens, for every short sequence of requests, pauses and changes.

use std::collections::BTreeMap;
use std::time::Duration;

use dkv::machine::{Mode, Principal, RateLimit};
use dkv::policy::rates::{Class, Cost, Kind, Limiter};

use super::choices::{Counted, explore, for_all};

const HALF_SECOND: Duration = Duration::from_millis(500);

/// The reads, writes and bytes per second of every limit. Half a second refills whole tokens of each.
const RATES: [i64; 3] = [0, 2, 4];

fn user(name: &str) -> Principal {
    Principal::User(name.to_owned())
}

fn limit(principal: Principal, mode: Mode) -> RateLimit {
    let mut limit = RateLimit::new(principal, mode);
    [limit.reads, limit.writes, limit.bytes] = RATES.map(|rate| Some(rate.unsigned_abs()));
    limit
}

fn keys(kind: Kind, bytes: u64) -> Cost {
    Cost { class: Class::Keys, kind: Some(kind), bytes }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    limiter: Limiter,
    now: Duration,
    /// The tokens of each user. `ann` has a separate limit, and the others get the default.
    tokens: BTreeMap<&'static str, [i64; 3]>,
    mode_of_default: Mode,
}

impl State {
    fn set_limits(&mut self) {
        self.limiter.set_limits(vec![
            limit(user("ann"), Mode::Enforce),
            limit(Principal::Default, self.mode_of_default),
        ]);
    }
}

/// A request passes exactly if its own client has the tokens, whatever the other clients do.
pub(super) fn buckets() -> Counted {
    let mut first = State {
        limiter: Limiter::new(2),
        now: Duration::ZERO,
        tokens: BTreeMap::new(),
        mode_of_default: Mode::LogOnly,
    };
    first.set_limits();
    explore([first], 5, |state, choices| {
        let name = choices.pick("step", &["ann", "bob", "eve", "pause", "enforce"]);
        if name == "pause" {
            state.now += HALF_SECOND;
            for (tokens, rate) in state.tokens.values_mut().flat_map(|tokens| tokens.iter_mut().zip(RATES)) {
                *tokens = rate.min(*tokens + rate / 2);
            }
            return Ok(());
        } else if name == "enforce" {
            let is_unchanged = state.mode_of_default == Mode::Enforce;
            state.tokens.retain(|name, _| is_unchanged || *name == "ann");
            state.mode_of_default = Mode::Enforce;
            state.set_limits();
            return Ok(());
        }

        let requests = [(Kind::Read, 1, 0), (Kind::Write, 1, 0), (Kind::Write, 5, 0), (Kind::Write, 1, 5)];
        let (kind, sent, received) = choices.pick("request", &requests);
        let client = [user(name)];
        let verdict = state.limiter.admit(&client, keys(kind, sent), state.now);
        state.limiter.charge_reply(&client, &verdict.payers, received, state.now);
        let [reads, writes, bytes] = state.tokens.entry(name).or_insert(RATES);
        let requests = if kind == Kind::Read { reads } else { writes };
        let has_tokens = *requests > 0 && *bytes > 0;
        ensure!(verdict.exceeded.is_none() == has_tokens, "the verdict is {verdict:?}");
        if has_tokens {
            *requests -= 1;
            *bytes -= (sent + received).cast_signed();
        }

        if let Some(exceeded) = verdict.exceeded.filter(|_| kind == Kind::Write) {
            let passes = |wait| {
                state.limiter.clone().admit(&client, keys(kind, 1), state.now + wait).exceeded.is_none()
            };
            let is_shortest = passes(exceeded.wait) && !passes(exceeded.wait - Duration::from_nanos(1));
            ensure!(is_shortest, "the wait is {:?}", exceeded.wait);
        }
        Ok(())
    })
}

/// A request that is never refused pays in full. Only probes and renewals use up the tokens of another class.
pub(super) fn classes() -> Counted {
    let all = [Class::Keys, Class::Events, Class::Liveness, Class::Other];
    let [_, write_rate, byte_rate] = RATES;
    let client = [user("ann")];
    let mut limiter = Limiter::new(1);
    limiter.set_limits(vec![limit(user("ann"), Mode::LogOnly), limit(Principal::Default, Mode::Enforce)]);
    let first = (limiter, Duration::ZERO, [[write_rate, byte_rate]; 4]);
    explore([first], 4, |(limiter, now, tokens), choices| {
        if choices.flip("pause") {
            *now += HALF_SECOND;
            for [writes, bytes] in tokens.iter_mut() {
                *writes = write_rate.min(*writes + write_rate / 2);
                *bytes = byte_rate.min(*bytes + byte_rate / 2);
            }
            return Ok(());
        }

        let class = choices.pick("class", &all);
        let (kind, sent, received) = choices.pick("request", &[(Some(Kind::Write), 0, 0), (None, 1, 4)]);
        let cost = Cost { class, kind, bytes: sent };
        let [writes, bytes] = tokens[class as usize];
        let has_tokens = bytes > 0 && (writes > 0 || kind.is_none());
        ensure!(limiter.wait(&client, cost, *now).is_zero() == has_tokens, "the tokens are {tokens:?}");
        let payers = if class == Class::Liveness || choices.flip("it never waits") {
            limiter.pay(&client, cost, *now)
        } else {
            let mut verdict = limiter.admit(&client, cost, *now);
            if verdict.exceeded.is_some_and(|exceeded| exceeded.limit.mode == Mode::Enforce) {
                verdict.payers.extend(limiter.overdraw(&client, cost, *now));
            }
            verdict.payers
        };
        limiter.charge_reply(&client, &payers, received, *now);

        let paying = if class == Class::Liveness && !has_tokens { Class::Keys } else { class };
        let [writes, bytes] = &mut tokens[paying as usize];
        *writes = (*writes - i64::from(kind.is_some())).max(-write_rate);
        *bytes -= (sent + received).cast_signed();
        Ok(())
    })
}

/// The first enforced limit of a client decides, and only the log-only limits before it count too.
pub(super) fn precedence() -> Counted {
    let all = [
        user("a"),
        Principal::Certificate("a".to_owned()),
        Principal::Address([10, 0, 0, 1].into()),
        Principal::Default,
    ];
    for_all(|choices| {
        let mut client = Vec::new();
        let mut limits = Vec::new();
        let mut counts = Vec::new();
        let mut is_refused = None;
        for principal in &all {
            let is_default = *principal == Principal::Default;
            let matches = is_default || choices.flip("the client matches");
            client.extend((matches && !is_default).then(|| principal.clone()));
            let Some(mode) = choices.pick("limit", &[None, Some(Mode::Enforce), Some(Mode::LogOnly)]) else {
                continue;
            };
            let is_closed = choices.flip("it allows no read");
            limits.push(if is_closed { limit } else { RateLimit::new }(principal.clone(), mode));
            counts.push(u64::from(matches && is_closed && is_refused.is_none()));
            is_refused = is_refused.or((matches && mode == Mode::Enforce).then_some(is_closed));
        }
        let mut limiter = Limiter::new(1);
        limiter.set_limits(limits);
        let verdict = limiter.admit(&client, keys(Kind::Read, 1), Duration::ZERO);
        let refuses = verdict.exceeded.as_ref().is_some_and(|exceeded| exceeded.limit.mode == Mode::Enforce);
        ensure!(refuses == (is_refused == Some(true)), "the verdict is {verdict:?}");
        ensure!(limiter.limits().map(|(_, count)| count).eq(counts), "the counts are those of {limiter:?}");
        Ok(())
    })
}

/// The clients that find the table full share one rate. An idle client makes room, and a client in debt does not.
pub(super) fn crowds() -> Counted {
    for_all(|choices| {
        let clients_max = choices.pick("table", &[1, 2, 3]);
        let is_in_debt = choices.flip("the first client is in debt");
        let mut limiter = Limiter::new(clients_max);
        limiter.set_limits(vec![limit(Principal::Default, Mode::Enforce)]);
        limiter.admit(&[user("first")], keys(Kind::Write, if is_in_debt { 1000 } else { 1 }), Duration::ZERO);
        for second in 1..4 {
            let clients = (0..20).map(|request| [user(&format!("{second}.{}", request / 4))]);
            let verdicts = clients
                .map(|client| limiter.admit(&client, keys(Kind::Write, 1), Duration::from_secs(second)));
            let admitted = verdicts.filter(|verdict| verdict.exceeded.is_none()).count();
            let buckets = clients_max + 1 - usize::from(is_in_debt);
            ensure!(admitted == 2 * buckets, "{admitted} writes pass in second {second}");
        }
        Ok(())
    })
}
