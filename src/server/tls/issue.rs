//! What all certificates that dkv issues have in common.

use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DistinguishedName, DnType, date_time_ymd};

const DAY: Duration = Duration::from_secs(86_400);

/// The subject and the validity of a certificate. It is valid from yesterday, to tolerate clock skew.
pub(crate) fn certificate_parameters(
    name: &str,
    hosts: &[String],
    days: u32,
) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    parameters.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
    parameters.not_after = date_time_ymd(1970, 1, 1) + now + DAY * days;
    Ok(parameters)
}
