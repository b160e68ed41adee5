//! `dkv.Settings`: reads and changes the cluster's replicated settings.
//!
//! Names and values are text on the wire, and only [`TABLE`] knows them. So an older client can change a newer setting.
//! In a sharded cluster the meta group holds the settings.

use std::time::Duration;

use prost::Message;
use tonic::Status;

use super::repeated::Bounded;
use super::{Api, errors};
use crate::machine::{Command, Setting, Settings};

/// Takes an empty request, and returns a [`SettingList`]. The read is linearizable.
pub(crate) const LIST: &str = "/dkv.Settings/List";

/// Takes a [`NamedValue`], and returns a [`SetResponse`].
pub(crate) const SET: &str = "/dkv.Settings/Set";

/// The bounds of `dead-after`.
const DEAD_AFTER_MIN: Duration = Duration::from_secs(1);
const DEAD_AFTER_MAX: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NamedValue {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
}

impl Bounded for NamedValue {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SettingList {
    #[prost(message, repeated, tag = "1")]
    pub(crate) settings: Vec<NamedValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SetResponse {
    /// The new value, as `List` spells it.
    #[prost(string, tag = "1")]
    pub(crate) value: String,
    /// What the operator should know about the new value.
    #[prost(string, optional, tag = "2")]
    pub(crate) note: Option<String>,
}

/// The text form of one setting.
struct Row {
    name: &'static str,
    /// The valid values, for an error message.
    expected: &'static str,
    parse: fn(&str) -> Option<Setting>,
    show: fn(&Settings) -> String,
}

const TABLE: [Row; 3] = [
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
            let duration = humantime::parse_duration(text).ok()?;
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
];

fn parse_flag(text: &str) -> Option<bool> {
    match text {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

fn show_flag(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

/// The message for a name that is not among `known`.
pub(crate) fn unknown_name<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    format!("there is no setting {name:?}: the settings are {}", known.collect::<Vec<_>>().join(", "))
}

fn parse(NamedValue { name, value }: &NamedValue) -> Result<(&'static Row, Setting), Status> {
    // The message travels in a header, whose size clients limit.
    let short = |text: &str| text.chars().take(64).collect::<String>();
    let unknown = || Status::invalid_argument(unknown_name(&short(name), TABLE.iter().map(|row| row.name)));
    let row = TABLE.iter().find(|row| row.name == name).ok_or_else(unknown)?;
    let invalid = || format!("invalid value {:?} for {name}: expected {}", short(value), row.expected);
    Ok((row, (row.parse)(value).ok_or_else(|| Status::invalid_argument(invalid()))?))
}

impl Api {
    pub(super) async fn list_settings(&self) -> Result<SettingList, Status> {
        let settings = Settings::of(&self.client.read().await.map_err(errors::failed)?)?;
        let named = |row: &Row| NamedValue { name: row.name.to_owned(), value: (row.show)(&settings) };
        Ok(SettingList { settings: TABLE.iter().map(named).collect() })
    }

    pub(super) async fn set_setting(&self, request: NamedValue) -> Result<SetResponse, Status> {
        let (row, setting) = parse(&request)?;
        self.require_history("a change of the settings").await?;
        let note = (setting == Setting::AutoReplace(true) && !self.has_spare()).then(|| {
            "the cluster has no spare, so a dead voter cannot be replaced yet: start one with `dkv serve --join \
             ADDRESS --spare`"
                .to_owned()
        });
        self.submit(&Command::Configure(setting)).await?;
        Ok(SetResponse { value: (row.show)(&Settings::of(&self.client.view())?), note })
    }

    fn has_spare(&self) -> bool {
        self.client.members().iter().any(|member| self.client.is_spare(member.id))
    }
}
