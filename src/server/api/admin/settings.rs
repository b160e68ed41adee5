//! `dkv.Settings`: reads and changes the cluster's replicated settings.
//!
//! Names and values are text on the wire, and only [`TABLE`] knows them. So an older client can change a newer setting.
//! In a sharded cluster the meta group holds the settings.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use crate::core::machine::{Command, READ_LEASE_MAX, Region, Setting, Settings};
use crate::server::api::backend::Backend;
use crate::server::api::member::Member;
use crate::server::node::durations::{months_warning, parse_duration};
use crate::server::proto::dkv::{NamedValue, SetResponse, SettingList};
use crate::server::proto::sentences::unknown_setting;

/// The bounds of `dead-after`.
const DEAD_AFTER_MIN: Duration = Duration::from_secs(1);
const DEAD_AFTER_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The shortest `read-lease`. Each renewal is a log entry.
const READ_LEASE_MIN: Duration = Duration::from_millis(50);

/// The text form of one setting.
struct Row {
    name: &'static str,
    /// The valid values, for an error message.
    expected: &'static str,
    parse: fn(&str) -> Option<Setting>,
    show: fn(&Settings) -> String,
}

const TABLE: [Row; 5] = [
    Row {
        name: "auto-replace",
        expected: "on or off",
        parse: |text| parse_flag(text).map(Setting::AutoReplace),
        show: |settings| show_flag(settings.auto_replace),
    },
    Row {
        name: "dead-after",
        expected: "a duration from 1s to 365d, such as 30s or 5m",
        parse: |text| {
            let duration = parse_duration(text).ok()?;
            let is_valid = (DEAD_AFTER_MIN..=DEAD_AFTER_MAX).contains(&duration);
            is_valid.then_some(Setting::DeadAfterMillis(duration.as_millis() as u64))
        },
        show: |settings| humantime::format_duration(settings.dead_after).to_string(),
    },
    Row {
        name: "open-join",
        expected: "on or off",
        parse: |text| parse_flag(text).map(Setting::OpenJoin),
        show: |settings| show_flag(settings.open_join),
    },
    Row {
        name: "leader-region",
        expected: "none, or a region's name of 1 to 32 characters from a-z, 0-9 and '-'",
        parse: |text| {
            Some(Setting::LeaderRegion(if text == "none" { None } else { Some(text.parse().ok()?) }))
        },
        show: |settings| settings.leader_region.as_ref().map_or("none", Region::as_str).to_owned(),
    },
    Row {
        name: "read-lease",
        expected: "off, or a duration from 50ms to 5s, such as 500ms",
        parse: |text| {
            if text == "off" {
                return Some(Setting::ReadLeaseMillis(0));
            }
            let duration = parse_duration(text).ok()?;
            let is_valid = (READ_LEASE_MIN..=READ_LEASE_MAX).contains(&duration);
            is_valid.then_some(Setting::ReadLeaseMillis(duration.as_millis() as u32))
        },
        show: |settings| match settings.read_lease {
            Duration::ZERO => show_flag(false),
            duration => humantime::format_duration(duration).to_string(),
        },
    },
];

fn parse_flag(text: &str) -> Option<bool> {
    match text {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

/// Whether `dkv config set` takes this name.
pub(crate) fn is_replicated_setting(name: &str) -> bool {
    TABLE.iter().any(|row| row.name == name)
}

fn show_flag(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

fn parse(NamedValue { name, value }: &NamedValue) -> Result<(&'static Row, Setting), Status> {
    // The message travels in a header, whose size clients limit.
    let short = |text: &str| text.chars().take(64).collect::<String>();
    let unknown =
        || Status::invalid_argument(unknown_setting(&short(name), TABLE.iter().map(|row| row.name)));
    let row = TABLE.iter().find(|row| row.name == name).ok_or_else(unknown)?;
    let invalid = || format!("invalid value {:?} for {name}: expected {}", short(value), row.expected);
    Ok((row, (row.parse)(value).ok_or_else(|| Status::invalid_argument(invalid()))?))
}

pub(crate) struct SettingsService {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
}

impl SettingsService {
    pub(crate) async fn list(&self) -> Result<SettingList, Status> {
        let settings = Settings::of(&self.member.read().await?)?;
        let named = |row: &Row| NamedValue { name: row.name.to_owned(), value: (row.show)(&settings) };
        Ok(SettingList { settings: TABLE.iter().map(named).collect() })
    }

    pub(crate) async fn set(&self, request: NamedValue) -> Result<SetResponse, Status> {
        let (row, setting) = parse(&request)?;
        self.member.require_history("a change of the settings").await?;
        if self.backend.shards().is_some()
            && matches!(setting, Setting::LeaderRegion(Some(_)) | Setting::ReadLeaseMillis(1..))
        {
            let reason =
                "would have no effect on the data groups of a sharded cluster: use a cluster without shards";
            return Err(Status::failed_precondition(format!("{} {reason}", row.name)));
        }
        let note = self.note_on(&setting).or_else(|| months_warning(row.name, &request.value));
        self.member.submit(&Command::Configure(setting)).await?;
        Ok(SetResponse { value: (row.show)(&Settings::of(&self.member.client.view())?), note })
    }

    fn note_on(&self, setting: &Setting) -> Option<String> {
        match setting {
            Setting::AutoReplace(true) if !self.has_spare() => Some(
                "the cluster has no spare, so a dead voter cannot be replaced yet: start one with `dkv serve --join \
                 ADDRESS --spare`"
                    .to_owned(),
            ),
            Setting::LeaderRegion(Some(region)) if !self.has_voter_in(region) => Some(format!(
                "no voter is in region {region}, so the leader stays where it is: start one with `--region {region}`"
            )),
            &Setting::ReadLeaseMillis(millis) => {
                let delay = self.member.client.timeouts().failover_delay(Duration::from_millis(millis.into()));
                (!delay.is_zero()).then(|| {
                    format!(
"failover is slower by up to {delay:?}: the lease outlasts the election timeout. After a crash of \
                         the leader's process, writes wait for the whole lease"
)
                })
            }
            _ => None,
        }
    }

    fn has_voter_in(&self, region: &Region) -> bool {
        let mut voters = self.member.client.members().into_iter().filter(|member| !member.is_learner);
        voters.any(|voter| self.member.client.region(voter.id).as_deref() == Some(region.as_str()))
    }

    fn has_spare(&self) -> bool {
        self.member.client.members().iter().any(|member| self.member.client.is_spare(member.id))
    }
}
