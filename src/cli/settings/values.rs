//! Translates the numbers and durations that etcd accepts into those that dkv's flags accept.
//!
//! Another spelling changes silently. A value outside dkv's range becomes the nearest one inside, with a notice. A text
//! that etcd refuses too stays as it is, so that the flag reports it. Variables first lose what their file left on them.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use super::{Found, Source, etcd, items};
use crate::core::kv::check::TXN_OPS_CEILING;
use crate::server::api::RequestLimits;
use crate::server::embed::config::api::KEEPALIVE_RANGE;
use crate::server::embed::config::engine::size;
use crate::server::embed::config::history::PROGRESS_INTERVAL_MIN;
use crate::server::embed::config::tls::VALIDITY_YEARS_MAX;
use crate::server::node::durations::parse_duration;
use crate::server::tls::text::bare;

pub(super) const RETENTION: &str = "auto-compaction-retention";

/// Removes the quotes, comments and spaces that a file of variables leaves in their values. Returns a notice for each.
pub(super) fn strip_variables(settings: &mut Vec<Found>) -> Vec<String> {
    let cluster =
        settings.iter().filter(|found| found.setting == "initial-cluster").max_by_key(|found| found.source);
    let cluster = cluster.map(Found::text).unwrap_or_default();
    let names = Vec::from_iter(items(bare(&cluster)).filter_map(|member| member.split('=').next()));
    let mut notices = Vec::new();
    for found in settings.iter_mut().filter(|found| found.source != Source::Flag) {
        let Some(text) = found.value.as_ref().and_then(|value| value.to_str()) else { continue };
        let stripped = bare(text);
        if stripped == text {
            continue;
        }
        // Earlier releases took these literally. A member must keep its directory, its name and its cluster.
        let may_be_in_use = match found.setting.as_str() {
            "initial-cluster-token" => true,
            "name" => !names.contains(&stripped),
            _ => Path::new(text).exists(),
        };
        let effect = if may_be_in_use { "they count as part of it" } else { "ignoring them" };
        notices.push(format!("{} has quotes, spaces or a comment around its value: {effect}", found.place));
        if !may_be_in_use {
            found.value = Some(stripped.into());
        }
    }
    // An empty variable counts as unset.
    settings.retain(|found| found.source == Source::Flag || !found.is(""));
    notices
}

/// Rewrites the value of a flag that works. Returns a notice if its meaning has changed.
pub(super) fn translate(found: &mut Found, is_duration: bool) -> Option<String> {
    let text = found.text();
    let (value, change) = match etcd::stable(&found.setting) {
        "max-request-bytes" => {
            let bytes = size(&text).map_or_else(|_| text.clone(), |bytes| bytes.to_string());
            limit(&bytes, RequestLimits::REQUEST_BYTES_CEILING as i128)?
        }
        "max-txn-ops" => limit(&text, TXN_OPS_CEILING as i128)?,
        "auth-token-ttl" => limit(&text, u32::MAX.into())?,
        "self-signed-cert-validity" => limit(&text, VALIDITY_YEARS_MAX.into())?,
        "heartbeat-interval"
        | "election-timeout"
        | "snapshot-count"
        | "quota-backend-bytes"
        | "max-concurrent-streams"
        | "distributed-tracing-sampling-rate" => (integer(&text)?.to_string(), None),
        RETENTION => match integer(&text) {
            Some(count) => (count.max(0).to_string(), (count < 0).then(|| "0".to_owned())),
            None => within(nanoseconds(&text)?, Duration::ZERO..=Duration::MAX)?,
        },
        setting if is_duration => {
            let range = match setting {
                "grpc-keepalive-interval" | "grpc-keepalive-timeout" => KEEPALIVE_RANGE,
                "watch-progress-notify-interval" => PROGRESS_INTERVAL_MIN..=Duration::MAX,
                _ => Duration::ZERO..=Duration::MAX,
            };
            // etcd's file has durations in nanoseconds.
            let bare = integer(&text).filter(|count| found.source == Source::Yaml || *count == 0);
            within(bare.or_else(|| nanoseconds(&text))?, range)?
        }
        _ => return None,
    };
    found.value = Some(value.into());
    change.map(|used| format!("{} is {text}, which is out of dkv's range: using {used}", found.place))
}

/// The text for the flag, and what a notice calls it if it differs from what was asked.
type Translated = (String, Option<String>);

/// A number from 1 to `max`. An empty text unsets the flag.
fn limit(text: &str, max: i128) -> Option<Translated> {
    Some(match integer(text)? {
        0 => (String::new(), Some("the default".to_owned())),
        number => (number.min(max).to_string(), (number > max).then(|| max.to_string())),
    })
}

/// Each of these flags gives 0 a meaning of its own, and etcd gives a negative duration the same.
fn within(nanoseconds: i128, range: RangeInclusive<Duration>) -> Option<Translated> {
    let asked = Duration::from_nanos(nanoseconds.max(0).try_into().ok()?);
    let used = if asked.is_zero() { asked } else { asked.clamp(*range.start(), *range.end()) };
    let text = humantime::format_duration(used).to_string();
    Some((text.clone(), (used != asked || nanoseconds < 0).then_some(text)))
}

fn split_sign(text: &str) -> (i128, &str) {
    text.strip_prefix('-').map_or((1, text.strip_prefix('+').unwrap_or(text)), |rest| (-1, rest))
}

/// Reads an integer of Go or YAML. A leading zero does not make it octal, because released versions read it as decimal.
pub(super) fn integer(text: &str) -> Option<i128> {
    let (sign, digits) = split_sign(text);
    let digits = digits.replace('_', "").to_ascii_lowercase();
    let magnitude = match digits.split_at_checked(2) {
        Some(("0x", digits)) => u64::from_str_radix(digits, 16).ok(),
        Some(("0o", digits)) => u64::from_str_radix(digits, 8).ok(),
        Some(("0b", digits)) => u64::from_str_radix(digits, 2).ok(),
        // Helm writes a large number as 8.589934592e+09. In `1.000`, the dot may separate thousands.
        _ if digits.contains('e') || digits.ends_with(".0") => {
            digits.parse::<f64>().ok()?.to_string().parse().ok()
        }
        _ => digits.parse().ok(),
    };
    Some(sign * i128::from(magnitude?))
}

/// Reads a duration of dkv or of Go, which also allows a sign, `.5s`, `5.s` and parts of a nanosecond.
fn nanoseconds(text: &str) -> Option<i128> {
    let (sign, mut rest) = split_sign(text);
    if let Ok(duration) = parse_duration(rest) {
        return Some(sign * i128::try_from(duration.as_nanos()).ok()?);
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut sum = Duration::ZERO;
    loop {
        let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit = parse_duration(&format!("1{}", unit.replace('μ', "u"))).ok()?;
        let part = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit.as_secs_f64()).ok()?;
        sum = sum.checked_add(part)?;
        rest = tail;
        if rest.is_empty() {
            return Some(sign * i128::try_from(sum.as_nanos()).ok()?);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::{env, fs, process};

    use crate::cli::settings::{Program, complete};
    use crate::server::embed::Config;

    #[derive(clap::Args, Debug)]
    struct Serve {
        #[command(flatten)]
        member: Config,
        #[arg(long)]
        config_file: Option<String>,
    }

    #[test]
    fn every_source_takes_a_timeout_as_a_duration() {
        let path = env::temp_dir().join(format!("dkv-timeouts-{}", process::id()));
        for (flag, variable, file) in [
            ("--election-timeout=2s", "UNUSED", ""),
            ("--election-timeout=2000", "UNUSED", ""),
            ("--", "DKV_ELECTION_TIMEOUT", ""),
            ("--", "ETCD_ELECTION_TIMEOUT", ""),
            ("--", "UNUSED", "election-timeout = '2s'"),
            ("--", "UNUSED", "election-timeout = 2000"),
            ("--", "UNUSED", "election-timeout: 2s"),
            ("--", "UNUSED", "election-timeout: 2000"),
        ] {
            fs::write(&path, file).expect("the directory is writable");
            let flags: [OsString; 3] = [flag.into(), "--config-file".into(), path.clone().into()];
            let variables = vec![(variable.into(), "2s".into())];
            let (serve, ..) = complete::<Serve>(Program::Dkv, &flags, variables).expect("the value is valid");
            let member = format!("{:?}", serve.member);
            assert!(member.contains("election_timeout: 2000,"), "{flag} {variable} {file}");
        }
        fs::remove_file(&path).expect("the file exists");
    }
}
