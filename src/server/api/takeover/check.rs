//! Finds what would stop a takeover. It changes neither store.

use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::TakeoverService;
use super::copy::RESERVE_BYTES;
use super::oversized;
use super::session::blocking;
use crate::core::kv::View;
use crate::core::machine::{Halt, Refusal, Usage};
use crate::core::takeover::{Alarm, Phase, Source, check_start};
use crate::server::api::source::{Etcd, explain};
use crate::server::client::{LinkAccess, complete_url};
use crate::server::node::disk::require_space;
use crate::server::proto::dkv::{TakeoverCheck, TakeoverSource};
use crate::server::proto::{RangeRequest, RangeResponse, StatusResponse, method};

/// More than any etcd cluster has members.
const URLS_MAX: usize = 16;

/// The first minor version that reports the changes of its users, and the only one that the tests run.
const TESTED_MINOR: u32 = 5;

impl TakeoverService {
    pub(crate) async fn check(&self, request: TakeoverSource) -> Result<TakeoverCheck, Status> {
        self.examine(request).await.map(|(report, _)| report)
    }

    /// Returns the report, and the source to follow if it has no obstacle.
    pub(super) async fn examine(&self, request: TakeoverSource) -> Result<(TakeoverCheck, Source), Status> {
        let urls = self.urls(&request.endpoints)?;
        let mut report = TakeoverCheck::default();
        // Without an answer from etcd, the cluster that is being followed is not in doubt.
        let mut cluster = self.member.client.takeover().source.cluster;
        if let Some((etcd, status)) = self.greet_all(&urls, &mut report).await {
            cluster = etcd.cluster;
            report.cluster = format!("{cluster:x}");
            report.version.clone_from(&status.version);
            report.size_bytes = status.db_size.cast_unsigned();
            if report.obstacles.is_empty()
                && let Err(error) = self.examine_etcd(&etcd, &mut report).await
            {
                report.obstacles.push(format!("{}: {}", etcd.url, explain(&error)));
            }
            self.examine_space(&status, &mut report).await;
            self.examine_security(&urls, &mut report);
        }
        self.examine_target(cluster, &mut report).await?;
        Ok((report, Source { cluster, urls }))
    }

    fn urls(&self, addresses: &[String]) -> Result<Vec<String>, Status> {
        if !(1..=URLS_MAX).contains(&addresses.len()) {
            return Err(Status::invalid_argument(format!("expected 1 to {URLS_MAX} addresses of etcd")));
        }
        let has_tls = self.member.source.access.tls.is_some();
        // The message leaves the address out, because it may hold a password.
        let invalid =
            || Status::invalid_argument("an address of etcd is invalid: expected [http[s]://]HOST:PORT");
        addresses.iter().map(|address| complete_url(address.trim(), has_tls).ok_or_else(invalid)).collect()
    }

    /// Asks every address for its status, and returns a member that has a leader if there is one.
    async fn greet_all(&self, urls: &[String], report: &mut TakeoverCheck) -> Option<(Etcd, StatusResponse)> {
        let access = &self.member.source.access;
        let mut greetings = JoinSet::from_iter(urls.iter().map(|url| greet(url.clone(), access.clone())));
        let mut members = Vec::new();
        let mut errors = Vec::new();
        while let Some(Ok(greeting)) = greetings.join_next().await {
            match greeting {
                Ok(member) => members.push(member),
                Err(error) => errors.push(error),
            }
        }
        errors.sort();
        let findings = if members.is_empty() { &mut report.obstacles } else { &mut report.notes };
        findings.extend(errors);

        if members.windows(2).any(|pair| pair[0].0.cluster != pair[1].0.cluster) {
            report.obstacles.push("the addresses belong to several clusters".to_owned());
        }
        for (Etcd { url, .. }, StatusResponse { version, .. }) in &members {
            let minor =
                version.strip_prefix("3.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
            if minor < Some(TESTED_MINOR) {
                report.obstacles.push(format!("{url} runs etcd {version}: upgrade it to 3.{TESTED_MINOR}"));
            } else if minor > Some(TESTED_MINOR) {
                report.notes.push(format!("{url} runs etcd {version}, and the tests run 3.{TESTED_MINOR}"));
            }
        }
        members.into_iter().min_by_key(|(_, status)| status.leader == 0 || status.is_learner)
    }

    async fn examine_etcd(&self, etcd: &Etcd, report: &mut TakeoverCheck) -> Result<(), Status> {
        let client = &self.member.client;
        report.auth_enabled = etcd.accounts().await?.is_enabled;
        // Only root may list the users.
        etcd.list::<_, ()>(method::auth::USER_LIST, ()).await?;
        report.has_rights = true;

        let own_revision = client.latest().position().revision;
        let all = RangeRequest { key: vec![0], range_end: vec![0], count_only: true, ..Default::default() };
        let counted: RangeResponse = etcd.ask(method::kv::RANGE, all).await?;
        report.revision = etcd.revision_of(counted.header.as_ref())?.0;
        report.keys = counted.count.cast_unsigned();
        report.leases = etcd.leases().await?.len() as u64;
        let state = client.takeover();
        if state.phase.is_mirror() && state.source.cluster == etcd.cluster && report.revision < own_revision.0
        {
            let obstacle =
                "etcd is at an earlier revision than dkv: start a dkv cluster with empty directories";
            report.obstacles.push(obstacle.to_owned());
        }

        for alarm in etcd.alarms().await? {
            report.alarms.push(describe(alarm));
            if !state.is_own_fence(alarm) {
                report.obstacles.push(alarm_obstacle(alarm));
            }
        }
        // This comes last, because its request may keep a slow connection busy.
        report.notes.extend(oversized::note(etcd).await);
        Ok(())
    }

    async fn examine_space(&self, status: &StatusResponse, report: &mut TakeoverCheck) {
        let used_bytes = status.db_size_in_use.cast_unsigned();
        let needed_bytes = used_bytes.saturating_add(report.keys.saturating_mul(Usage::of_key(0, 0)));
        let quota_bytes = self.member.client.cluster_quota_bytes();
        if needed_bytes > quota_bytes {
            report.obstacles.push(format!(
                "etcd's data may take {} MiB in dkv, whose quota is {} MiB: raise --quota-backend-bytes, use \
                 --engine disk, or compact etcd",
                needed_bytes.div_ceil(1 << 20),
                quota_bytes >> 20
            ));
        }
        let lacking_bytes = needed_bytes.saturating_sub(self.member.client.latest().size_bytes());
        let disk_bytes = report.size_bytes.saturating_add(lacking_bytes).saturating_add(RESERVE_BYTES);
        let directory = self.leader.directory.clone();
        if let Err(error) = blocking(move || require_space(&directory, disk_bytes)).await {
            report
                .obstacles
                .push(format!("the disk cannot hold etcd's snapshot and its data: {}", error.message()));
        }
    }

    fn examine_security(&self, urls: &[String], report: &mut TakeoverCheck) {
        let client = &self.member.client;
        let has_own_users = client.phase() == Phase::None && client.accounts().version > 0;
        let has_tls = urls.iter().any(|url| url.starts_with("https://"));
        let notes = [
            (has_own_users, "etcd's users and roles will replace those of the dkv cluster"),
            (
                report.has_rights && !report.auth_enabled && client.accounts().is_enabled,
                "authentication is off in etcd, so it will be turned off in dkv",
            ),
            (has_tls && !self.member.has_tls(), "etcd uses TLS, but dkv will serve the same keys without it"),
            (
                report.auth_enabled,
                "while it is fenced, etcd lets any client change its users and disarm the fence: keep untrusted \
                 clients away from it during `finish`, and stop it afterwards",
            ),
        ];
        report
            .notes
            .extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    }

    async fn examine_target(&self, cluster: u64, report: &mut TakeoverCheck) -> Result<(), Status> {
        if self.is_sharded {
            report.obstacles.push("the dkv cluster has shards, which count their own revisions".to_owned());
            return Ok(());
        }
        // A new cluster raises its level in its first moments. The check below reports one that stays low.
        drop(self.member.require_history("a takeover").await);
        let view = self.member.read().await?;
        let check = move || match check_start(&view, cluster) {
            Err(Halt::Refused(Refusal::LevelTooLow)) => Err(Status::failed_precondition(
                "a takeover needs feature level 4: run this release on every member, without --max-level",
            )),
            checked => Ok(checked?),
        };
        report.obstacles.extend(blocking(check).await.err().map(|error| error.message().to_owned()));
        Ok(())
    }
}

/// Connects to an address, and finds out which cluster it belongs to.
async fn greet(url: String, access: LinkAccess) -> Result<(Etcd, StatusResponse), String> {
    let failed = |error: Status| format!("{url}: {}", explain(&error));
    let mut etcd = Etcd::connect(&url, 0, &access).await.map_err(failed)?;
    let status: StatusResponse = etcd.ask(method::maintenance::STATUS, ()).await.map_err(failed)?;
    etcd.cluster = status.header.as_ref().map_or(0, |header| header.cluster_id);
    // dkv reports a version of etcd too, but only dkv has this method.
    match etcd.ask::<_, ()>(method::settings::LIST, ()).await {
        Err(error) if error.code() == Code::Unimplemented => Ok((etcd, status)),
        Err(error) => Err(failed(error)),
        Ok(()) => Err(format!("{url} is a member of dkv, and not of etcd")),
    }
}

/// An alarm as `etcdctl alarm list` prints it.
fn describe(Alarm { member, is_corrupt }: Alarm) -> String {
    format!("memberID:{member} alarm:{}", if is_corrupt { "CORRUPT" } else { "NOSPACE" })
}

pub(super) fn alarm_obstacle(alarm: Alarm) -> String {
    let remedy = if alarm.is_corrupt {
        "another dkv cluster has taken over, or a member is corrupt"
    } else {
        "free space in etcd, and disarm it"
    };
    format!("etcd has the alarm \"{}\": {remedy}", describe(alarm))
}
