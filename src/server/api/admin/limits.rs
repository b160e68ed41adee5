//! `dkv.Limits`: lists and changes the quotas of prefixes and the rate limits of clients.
//!
//! In a sharded cluster the meta group holds the rate limits, and the router refuses to set a quota.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;

use crate::core::auth::Accounts;
use crate::core::kv::EngineError;
use crate::core::machine::{Command, Level, LimitChange, Mode, Principal, Quota, QuotaState, RateLimit};
use crate::server::api::member::Member;
use crate::server::node::client::Client;
use crate::server::proto::dkv::{self, LimitChanged, QuotaList, RateList, RateReport, RemoveQuotaRequest};

/// The longest prefix of a quota, and the longest name of a principal.
const NAME_BYTES_MAX: usize = 256;

/// The highest rate. The limiter counts in nanoseconds.
const RATE_MAX: u64 = 1 << 30;

/// How often a member looks for writes over a quota, and how much longer it waits after it has logged some.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const LOG_PAUSE: Duration = Duration::from_secs(9);

pub(crate) struct LimitsService {
    member: Arc<Member>,
    started: Once,
}

impl LimitsService {
    pub(crate) fn new(member: Arc<Member>) -> LimitsService {
        LimitsService { member, started: Once::new() }
    }

    pub(crate) async fn list_quotas(&self) -> Result<QuotaList, Status> {
        let states = QuotaState::all(&self.member.read().await?)?;
        Ok(QuotaList { quotas: states.into_iter().map(Into::into).collect() })
    }

    pub(crate) async fn set_quota(&self, request: dkv::Quota) -> Result<LimitChanged, Status> {
        let dkv::Quota { prefix, max_keys, max_bytes, log_only } = request;
        check_length("the prefix of a quota", &prefix)?;
        if max_keys.is_none() && max_bytes.is_none() {
            return Err(Status::invalid_argument("a quota needs a limit on keys, on bytes, or on both"));
        }
        let quota = Quota::new(prefix.into(), max_keys, max_bytes, mode(log_only));

        let mut notes = Vec::new();
        let mut all = QuotaState::all(&*self.member.client.latest())?.into_iter().map(|state| state.quota);
        if let Some(old) = all.find(|old| old.prefix == quota.prefix && *old != quota) {
            notes.push(format!("this replaces the quota of {}", dkv::Quota::from(old).terms()));
        }
        if self.member.client.phase().is_mirror() {
            notes.push(
                "etcd takes the writes until the takeover is finished, so the quota only counts".to_owned(),
            );
        }
        self.submit(LimitChange::SetQuota(quota), notes).await
    }

    pub(crate) async fn remove_quota(&self, request: RemoveQuotaRequest) -> Result<LimitChanged, Status> {
        check_length("the prefix of a quota", &request.prefix)?;
        self.submit(LimitChange::RemoveQuota(request.prefix.into()), Vec::new()).await
    }

    pub(crate) async fn list_rates(&self) -> Result<RateList, Status> {
        self.member.read().await?;
        let limits = self.member.rate_limits()?.into_iter();
        let reports = limits.map(|(limit, exceeded)| RateReport { limit: Some(limit.into()), exceeded });
        Ok(RateList { limits: reports.collect() })
    }

    pub(crate) async fn set_rate(&self, request: dkv::RateLimit) -> Result<LimitChanged, Status> {
        let dkv::RateLimit { principal, reads, writes, bytes, log_only } = request;
        let principal = parse_principal(principal.unwrap_or_default())?;
        if reads.max(writes).max(bytes) > Some(RATE_MAX) {
            return Err(Status::invalid_argument(format!(
                "a rate can be at most {RATE_MAX} (1GiB) per second: leave it out to allow more"
            )));
        }
        let limit = RateLimit { principal, reads, writes, bytes, mode: mode(log_only) };

        let mut notes = Vec::from_iter(self.why_unmatched(&limit.principal)?);
        let mut all = RateLimit::all(&*self.member.client.latest())?.into_iter();
        if let Some(old) = all.find(|old| old.principal == limit.principal && *old != limit) {
            notes.push(format!("this replaces the limit for {}", dkv::RateLimit::from(old)));
        }
        self.submit(LimitChange::SetRate(limit), notes).await
    }

    pub(crate) async fn remove_rate(&self, request: dkv::Principal) -> Result<LimitChanged, Status> {
        self.submit(LimitChange::RemoveRate(parse_principal(request)?), Vec::new()).await
    }

    async fn submit(&self, change: LimitChange, notes: Vec<String>) -> Result<LimitChanged, Status> {
        self.member.require_level(Level::EPOCHS, "a quota or a rate limit").await?;
        self.member.submit(&Command::Limit(change)).await?;
        Ok(LimitChanged { notes })
    }

    /// Why no client can match a principal now. The limit is still set, because the operator may be preparing for one.
    fn why_unmatched(&self, principal: &Principal) -> Result<Option<String>, Status> {
        let accounts = Accounts::of(&*self.member.client.latest())?;
        let has_users = accounts.summary.is_enabled;
        let has_certificates = self.member.names_certificates();
        let reason = match principal {
            Principal::User(name) if has_users && !accounts.users.contains_key(name) => {
                "the user does not exist"
            }
            Principal::User(_) if !has_users && !has_certificates => "authentication is off",
            Principal::Certificate(_) if !has_certificates => "this member runs without --client-cert-auth",
            _ => return Ok(None),
        };
        Ok(Some(format!("{reason}, so the limit matches no client yet")))
    }

    /// Logs the writes over quotas from now on, until the member stops.
    pub(crate) fn start_logging(&self) {
        let client = self.member.client.clone();
        let run = async move {
            tokio::select! {
                () = client.stopped() => {}
                Err(error) = log_excesses(&client) => tracing::error!(%error, "cannot read the quotas"),
            }
        };
        self.started.call_once(|| drop(tokio::spawn(run)));
    }
}

/// Follows the replicated counts. In the log-only mode nothing else tells a member that a write was over its quota.
async fn log_excesses(client: &Client) -> Result<(), EngineError> {
    let counts = |states: Vec<QuotaState>| -> BTreeMap<Quota, u64> {
        states.into_iter().map(|state| (state.quota, state.usage.exceeded)).collect()
    };
    // The writes that a starting member replays were logged when they happened.
    client.await_servable_view().await;
    let mut logged = counts(QuotaState::all(&*client.latest())?);
    loop {
        sleep(LOG_INTERVAL).await;
        let states = QuotaState::all(&*client.latest())?;
        let mut has_logged = false;
        for QuotaState { quota, usage, .. } in &states {
            let writes = usage.exceeded.saturating_sub(logged.get(quota).copied().unwrap_or(0));
            if writes > 0 {
                let prefix = String::from_utf8_lossy(&quota.prefix).into_owned();
                let quota = dkv::Quota::from(quota.clone()).terms();
                tracing::warn!(
                    prefix,
                    writes,
                    keys = usage.keys,
                    bytes = usage.bytes,
                    quota,
                    "quota exceeded"
                );
                has_logged = true;
            }
        }
        logged = counts(states);
        if has_logged {
            sleep(LOG_PAUSE).await;
        }
    }
}

fn mode(is_log_only: bool) -> Mode {
    if is_log_only { Mode::LogOnly } else { Mode::Enforce }
}

fn check_length(subject: &str, name: &[u8]) -> Result<(), Status> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Status::invalid_argument(format!("{subject} can have at most {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn parse_principal(principal: dkv::Principal) -> Result<Principal, Status> {
    let dkv::Principal { kind, name } = principal;
    check_length("the name in a rate limit", name.as_bytes())?;
    let expected = match (kind.as_str(), name.is_empty()) {
        ("user", false) => return Ok(Principal::User(name)),
        ("certificate", false) => return Ok(Principal::Certificate(name)),
        ("default", true) => return Ok(Principal::Default),
        // `dkv top` shows an IPv6 address in brackets.
        ("address", _) => match name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            Ok(address) => return Ok(Principal::Address(address.to_canonical())),
            Err(_) => "expected one IP address without a port or a mask, such as 10.0.0.7",
        },
        _ => "expected `user NAME`, `certificate NAME`, `address IP` or `default`",
    };
    Err(Status::invalid_argument(expected))
}
