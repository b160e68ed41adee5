//! Tracks when the certificates and revocation lists of this process expire, for the verdict and the metrics.
//!
//! The dates are those of the contents in use. A renewed file that cannot be loaded therefore hides nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::time::ASN1Time;

use super::files::{certificates, stamp};
use crate::core::health::Certificate;
use crate::server::threads;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

static TRACKED: Mutex<Vec<Weak<[Validity]>>> = Mutex::new(Vec::new());

/// What a file is used as.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Certificate,
    Authority,
    RevocationList,
}

/// The validity period of one certificate or revocation list.
#[derive(Clone)]
pub(super) struct Validity {
    pub(super) file: PathBuf,
    pub(super) kind: Kind,
    pub(super) subject: String,
    pub(super) start: ASN1Time,
    pub(super) end: ASN1Time,
}

impl Validity {
    pub(super) fn of(file: &Path, kind: Kind, certificates: &[CertificateDer<'_>]) -> Vec<Validity> {
        let parsed = certificates.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        Vec::from_iter(parsed.map(|(_, certificate)| Validity {
            file: file.to_owned(),
            kind,
            subject: certificate.subject().to_string(),
            start: certificate.validity().not_before,
            end: certificate.validity().not_after,
        }))
    }

    fn is_valid(&self, now: ASN1Time) -> bool {
        (self.start..=self.end).contains(&now)
    }
}

/// The certificates and revocation lists in use, each once.
pub(crate) fn observe() -> Vec<Certificate> {
    let now = ASN1Time::now();
    let periods = in_use();
    let valid_authorities = periods.iter().filter(|it| it.kind == Kind::Authority && it.is_valid(now));
    let usable_files = BTreeSet::from_iter(valid_authorities.map(|it| &it.file));
    let mut certificates = BTreeMap::new();
    for Validity { file, kind, subject, start, end } in &periods {
        let is_revocation_list = *kind == Kind::RevocationList;
        let prefix = if is_revocation_list { "the revocation list of " } else { "" };
        let certificate = Certificate {
            is_revocation_list,
            has_alternative: *kind == Kind::Authority && usable_files.contains(file),
            ..describe(format!("{}: {prefix}{subject}", file.display()), *start, *end)
        };
        certificates.insert((file, subject, end.timestamp()), certificate);
    }
    certificates.into_values().collect()
}

/// A certificate with this name and this validity period, as of now.
pub(crate) fn describe(name: String, start: ASN1Time, end: ASN1Time) -> Certificate {
    let now = ASN1Time::now();
    Certificate {
        name,
        future_start: (start > now).then(|| start.to_string()),
        end: end.to_string(),
        seconds_left: end.timestamp() - now.timestamp(),
        ..Certificate::default()
    }
}

/// Counts these periods as in use until the result is dropped.
pub(super) fn track(periods: Vec<Validity>) -> Arc<[Validity]> {
    let periods = periods.into();
    let mut tracked = TRACKED.lock().expect("the lock is not poisoned");
    tracked.retain(|periods| periods.strong_count() > 0);
    tracked.push(Arc::downgrade(&periods));
    periods
}

fn in_use() -> Vec<Validity> {
    let tracked = TRACKED.lock().expect("the lock is not poisoned");
    Vec::from_iter(tracked.iter().filter_map(Weak::upgrade)).concat()
}

/// The earliest expiry in each file, in seconds since the Unix epoch.
pub(crate) fn earliest() -> BTreeMap<(PathBuf, Kind), i64> {
    let mut earliest = BTreeMap::new();
    for Validity { file, kind, end, .. } in in_use() {
        let seconds = earliest.entry((file, kind)).or_insert(i64::MAX);
        *seconds = end.timestamp().min(*seconds);
    }
    earliest
}

/// The time until the first of these certificates expires. It is negative afterwards.
pub(crate) fn seconds_left(certificates: &[CertificateDer<'_>]) -> Option<i64> {
    let periods = Validity::of(Path::new(""), Kind::Certificate, certificates);
    let end = periods.iter().map(|period| period.end.timestamp()).min()?;
    Some(end - ASN1Time::now().timestamp())
}

/// Starts a thread that tracks `link_files`. Links read them for each connection, so no credentials hold them. Dropping
/// the result ends the thread.
pub(crate) fn watch(link_files: Vec<(PathBuf, Kind)>) -> io::Result<mpsc::Sender<()>> {
    let (stop, stopped) = mpsc::channel();
    if !link_files.is_empty() {
        threads::spawn("expiry", move || track_link_files(&link_files, &stopped))?;
    }
    Ok(stop)
}

fn track_link_files(link_files: &[(PathBuf, Kind)], stopped: &mpsc::Receiver<()>) {
    let mut link_stamps = Vec::new();
    // The periods of the links count as in use for as long as this holds them.
    let mut _link_periods = Arc::default();
    loop {
        let stamps = Vec::from_iter(link_files.iter().map(|(file, _)| stamp(file)));
        if stamps != link_stamps {
            link_stamps = stamps;
            _link_periods = track(read_link_periods(link_files));
        }
        if stopped.recv_timeout(CHECK_INTERVAL) != Err(mpsc::RecvTimeoutError::Timeout) {
            return;
        }
    }
}

fn read_link_periods(link_files: &[(PathBuf, Kind)]) -> Vec<Validity> {
    let mut periods = Vec::new();
    for (file, kind) in link_files {
        match certificates(file) {
            Ok(found) => periods.extend(Validity::of(file, *kind, &found)),
            Err(error) => tracing::warn!("{error}; links cannot connect"),
        }
    }
    periods
}
