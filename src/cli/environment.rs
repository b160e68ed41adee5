//! The `DKV_*` and `ETCD_*` variables of `dkv serve`: which setting each one names, and which ones must not be ignored.

use std::collections::BTreeMap;
use std::ffi::OsString;

use crate::tools::supervisor::Event;

/// Settings that etcd does not have. They have no `ETCD_*` variable.
const OWN_SETTINGS: &[&str] = &[
    "AUTO_COMPACTION",
    "CACHE_BYTES",
    "DIRECT_IO",
    "ENGINE",
    "GEO_CERT_FILE",
    "GEO_KEY_FILE",
    "GEO_TRUSTED_CA_FILE",
    "MAX_LEVEL",
    "RECORD",
    "RECORD_BYTES",
    "REGION",
];

/// Values that etcd reads as false.
const FALSE: &[&str] = &["false", "f", "0"];

/// Settings of etcd that dkv lacks, and without which a member would be less secure than asked or would start the wrong
/// cluster. Each row has the names, the values that ask for nothing beyond what dkv does, and the advice.
const UNSUPPORTED: &[(&[&str], &[&str], &str)] = &[
    (
        &["AUTO_TLS", "PEER_AUTO_TLS"],
        FALSE,
        "dkv generates no certificates at startup; create them with `dkv cert`",
    ),
    (&["CIPHER_SUITES"], &[], "dkv has a fixed list of cipher suites, all with forward secrecy and AEAD"),
    (&["TLS_MIN_VERSION"], &["TLS1.2"], "dkv always accepts TLS 1.2 and TLS 1.3"),
    (&["TLS_MAX_VERSION"], &["TLS1.3"], "dkv always accepts TLS 1.2 and TLS 1.3"),
    (&["CLIENT_CRL_FILE", "PEER_CRL_FILE"], &[], "dkv reads no revocation lists; replace the CA instead"),
    (
        &["CLIENT_CERT_ALLOWED_HOSTNAME", "PEER_CERT_ALLOWED_CN", "PEER_CERT_ALLOWED_HOSTNAME"],
        &[],
        "dkv accepts every name that the trusted CA has signed; use a dedicated CA",
    ),
    (
        &["CLIENT_CERT_FILE", "CLIENT_KEY_FILE", "PEER_CLIENT_CERT_FILE", "PEER_CLIENT_KEY_FILE"],
        &[],
        "dkv uses one certificate for incoming and outgoing connections",
    ),
    (&["CA_FILE", "PEER_CA_FILE"], &[], "the settings are now trusted-ca-file and peer-trusted-ca-file"),
    (&["AUTH_TOKEN"], &["simple"], NO_USERS),
    (&["AUTH_TOKEN_TTL"], &["300"], NO_USERS),
    (&["BCRYPT_COST"], &["10"], NO_USERS),
    (
        &["CORS", "HOST_WHITELIST"],
        &["*"],
        "dkv has no lists of origins or hosts; require client certificates",
    ),
    (
        &["DISCOVERY", "DISCOVERY_SRV", "DISCOVERY_TOKEN", "DISCOVERY_ENDPOINTS"],
        &[],
        "dkv has no discovery; list the members in initial-cluster",
    ),
    (&["FORCE_NEW_CLUSTER"], FALSE, "run `dkv recover --force-new-cluster` instead"),
    (&["PROXY"], &["off"], "dkv has no proxy mode"),
];

const NO_USERS: &str = "dkv has no users or tokens; require client certificates with trusted-ca-file";

/// A variable asks for something that dkv cannot do and must not ignore.
#[derive(Debug, thiserror::Error)]
#[error("{variable} is not supported: {advice}. Unset the variable to start without it")]
pub(super) struct UnsupportedVariable {
    variable: String,
    advice: &'static str,
}

/// What the environment says.
#[derive(Default)]
pub(super) struct Environment {
    /// The variable's name and value for each setting that has one.
    pub(super) values: BTreeMap<String, (String, OsString)>,
    /// One warning for each unknown variable. It omits the value, which may be a secret.
    pub(super) warnings: Vec<String>,
}

impl Environment {
    /// Finds the variables of `settings`. `DKV_*` wins over `ETCD_*`, and an empty variable counts as unset.
    pub(super) fn read(
        variables: Vec<(OsString, OsString)>,
        settings: &[&str],
    ) -> Result<Environment, UnsupportedVariable> {
        let mut environment = Environment::default();
        for (variable, value) in variables {
            let variable = variable.to_string_lossy().into_owned();
            let Some((family @ ("DKV" | "ETCD"), name)) = variable.split_once('_') else { continue };
            if value.is_empty() || variable == Event::VARIABLE {
                continue;
            }
            let is_own = family == "DKV";
            let setting = settings.iter().find(|setting| setting.replace('-', "_").to_uppercase() == name);
            if let Some(setting) = setting.filter(|_| is_own || !OWN_SETTINGS.contains(&name)) {
                if is_own || !environment.values.contains_key(*setting) {
                    environment.values.insert((*setting).to_owned(), (variable, value));
                }
            } else if let Some((_, harmless, advice)) = UNSUPPORTED.iter().find(|row| row.0.contains(&name)) {
                if !harmless.iter().any(|harmless| value.eq_ignore_ascii_case(harmless)) {
                    return Err(UnsupportedVariable { variable, advice });
                }
            } else {
                environment.warnings.push(format!("ignoring {variable}: dkv has no such setting"));
            }
        }
        Ok(environment)
    }
}
