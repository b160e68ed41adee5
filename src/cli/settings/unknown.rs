//! Decides about a setting that dkv does not know, and names the nearest known one.
//!
//! Where etcd would start with it, it gets a notice, unless it was probably meant to protect the member or its data.
//! In a TOML file it is refused.

use super::{Found, SettingsError, Source, etcd};
use crate::server::api::is_replicated_setting;

/// Without one of these, a member would be less protected, or would start with other data or another cluster.
const GUARDED: [&str; 5] =
    ["auth-token", "host-whitelist", "data-dir", "initial-cluster", "initial-cluster-state"];

const TLS_WORDS: [&str; 9] =
    ["allowed-", "ca-file", "cert", "cipher", "crl", "key-file", "secur", "ssl", "tls"];

/// A later etcd may honour a gate or an experimental flag, so these words count there too.
const SECURITY_WORDS: [&str; 6] = ["allow", "auth", "crypt", "password", "token", "verif"];

/// A name with one of these asks for client certificates. Without that setting, a member serves every client.
const TRUST_WORDS: [&str; 3] = ["trusted", "client-auth", "cert-auth"];

/// Names are compared up to this many characters. No known name is as long.
const COMPARED_MAX: usize = 80;

/// A setting or a feature gate.
pub(super) struct Unknown {
    pub(super) found: Found,
    pub(super) is_gate: bool,
}

impl Unknown {
    /// Returns the notice. `known` has the names that its source accepts.
    pub(super) fn judge(
        &self,
        known: &[&str],
        is_set: impl Fn(&str) -> bool,
    ) -> Result<String, SettingsError> {
        let Found { setting, place, source, .. } = &self.found;
        // A key that is nested under an unknown one may only be misplaced.
        let (outer, key) = setting.rsplit_once('.').unwrap_or(("", setting));
        let letters = letters(etcd::stable(key));
        let distances =
            known.iter().map(|name| (strsim::osa_distance(&letters, &self::letters(name)), *name));
        let (distance, nearest) = distances.min().expect("some names are known");
        // `auto-replace` is close to `replace`, which removes a member.
        let dashed = key.replace('_', "-");
        let is_replicated = is_replicated_setting(&dashed);
        let hint = if is_replicated {
            format!("the cluster stores it, so use `dkv config set {dashed}`")
        } else {
            format!("the nearest known name is {}", self.spell(nearest))
        };

        // etcd cannot read TOML, so this refusal cannot stop a configuration that works with etcd.
        if *source == Source::Toml && !setting.starts_with(etcd::EXPERIMENTAL) {
            // A name that differs in more than a third of the letters is another setting, and no correction.
            let is_near = distance * 3 <= letters.len();
            let hint = if is_replicated || is_near { format!("; {hint}") } else { String::new() };
            return Err(self.found.invalid(format!("there is no such setting{hint}")));
        }

        let is_misspelt = distance <= if letters.len() < 10 { 1 } else { 2 };
        let is_variable = matches!(source, Source::EtcdVariable | Source::DkvVariable);
        let may_be_newer = !is_variable && (self.is_gate || setting.starts_with(etcd::EXPERIMENTAL));
        let is_risky = if may_be_newer {
            has_any(setting, &TLS_WORDS) || has_any(setting, &SECURITY_WORDS)
        } else if self.found.is("false") || *source == Source::DkvVariable {
            false
        } else if has_any(outer, &["transport", "secur"]) {
            // Both sections for TLS have the same keys, so a key that is set in the other one proves nothing.
            !outer.starts_with("discovery-")
        } else if is_misspelt {
            is_guarded(nearest) && !is_set(nearest)
        } else if has_any(setting, &TRUST_WORDS) {
            !is_set(if setting.contains("peer") { "peer-trusted-ca-file" } else { "trusted-ca-file" })
        } else {
            // The scripts around etcd have variables of their own, such as ETCD_CERT_DIR.
            !is_variable && is_about_tls(setting)
        };
        if is_risky {
            return Err(self.found.invalid(format!(
                "there is no such setting, and it may be about security or the member's data: correct or remove it; \
                 {hint}"
            )));
        }
        // The keys of one unknown mapping share a notice.
        let hint = if key == setting { format!("; {hint}") } else { String::new() };
        Ok(format!("ignoring {place}: dkv has no such setting{hint}"))
    }

    /// A name as this source would have it.
    fn spell(&self, name: &str) -> String {
        let variable = name.replace('-', "_").to_uppercase();
        match self.found.source {
            _ if self.is_gate => name.to_owned(),
            Source::Yaml | Source::Toml => name.to_owned(),
            Source::EtcdVariable if etcd::treatment(name).is_some() => format!("ETCD_{variable}"),
            Source::EtcdVariable | Source::DkvVariable => format!("DKV_{variable}"),
            Source::Flag => format!("--{name}"),
        }
    }
}

fn letters(name: &str) -> String {
    String::from_iter(name.chars().filter(char::is_ascii_alphanumeric).take(COMPARED_MAX)).to_lowercase()
}

fn has_any(name: &str, words: &[&str]) -> bool {
    let name = name.to_lowercase().replace('_', "-");
    words.iter().any(|word| name.contains(word))
}

/// dkv never connects to a discovery service, so the TLS settings for one protect nothing.
fn is_about_tls(name: &str) -> bool {
    has_any(name, &TLS_WORDS) && !name.starts_with("discovery-")
}

fn is_guarded(name: &str) -> bool {
    is_about_tls(name) || GUARDED.contains(&name)
}
