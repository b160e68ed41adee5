//! The expiry of the certificates and revocation lists in use.

use std::fmt;

use prometheus_client::metrics::MetricType::Gauge;

use super::Exporter;
use super::links::encoded_label;
use crate::server::node::monitor::report::kind_label;
use crate::server::tls::expiry;

pub(super) fn export(out: &mut Exporter<'_>) -> fmt::Result {
    let samples = expiry::earliest().into_iter().map(|((file, kind), seconds)| {
        let kind = kind_label(kind);
        (vec![encoded_label("file", file.as_os_str().as_encoded_bytes()), ("kind", kind.to_owned())], seconds)
    });
    out.family(
        Gauge,
        "dkv_tls_expiry_timestamp_seconds",
        "The earliest expiry in each TLS file in use, by file and kind: certificate, ca or crl.",
        samples.collect(),
    )
}
