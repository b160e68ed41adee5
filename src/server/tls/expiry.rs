//! Tracks when the certificates and revocation lists of this process expire, for the log and the metrics.
//!
//! The dates are those of the contents in use. A renewed file that cannot be loaded therefore hides nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::time::ASN1Time;

use super::files::{certificates, stamp};
use crate::server::threads;

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate that expires within this many days gets a warning.
pub(crate) const SOON_DAYS: i64 = 30;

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

    fn warning(&self, now: ASN1Time) -> Option<String> {
        let Validity { file, kind, subject, start, end } = self;
        let problem = match kind {
            Kind::RevocationList if *end < now => {
                format!(
                    "the revocation list of {subject} expired on {end}, and stays in use. Get a current one"
                )
            }
            // Lists are often valid for a few days only.
            Kind::RevocationList => return None,
            _ if *end < now => format!("{subject} expired on {end}. Replace it; the member needs no restart"),
            _ if *start > now => format!("{subject} is not valid before {start}. Wait, or correct the clock"),
            _ if (*end - now).is_none_or(|left| left.whole_days() < SOON_DAYS) => {
                format!("{subject} expires on {end}. Renew it before then")
            }
            _ => return None,
        };
        Some(format!("{}: {problem}", file.display()))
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

/// Starts a thread that logs each warning when it arises, and then daily. Load all credentials first.
/// Dropping the result ends the thread.
///
/// The thread also tracks `link_files`. Links read them for each connection, so no credentials hold them.
pub(crate) fn watch(link_files: Vec<(PathBuf, Kind)>) -> io::Result<mpsc::Sender<()>> {
    let (stop, stopped) = mpsc::channel();
    if link_files.is_empty() && in_use().is_empty() {
        return Ok(stop);
    }
    threads::spawn("expiry", move || log_warnings(&link_files, &stopped))?;
    Ok(stop)
}

fn log_warnings(link_files: &[(PathBuf, Kind)], stopped: &mpsc::Receiver<()>) {
    let mut link_stamps = Vec::new();
    // The periods of the links count as in use for as long as this holds them.
    let mut _link_periods = Arc::default();
    let mut logged = BTreeSet::new();
    let mut day_start = Instant::now();
    loop {
        let stamps = Vec::from_iter(link_files.iter().map(|(file, _)| stamp(file)));
        if stamps != link_stamps {
            link_stamps = stamps;
            _link_periods = track(read_link_periods(link_files));
        }
        if day_start.elapsed() >= DAY {
            logged.clear();
            day_start = Instant::now();
        }
        let warnings = BTreeSet::from_iter(in_use().iter().filter_map(|it| it.warning(ASN1Time::now())));
        for warning in warnings.difference(&logged) {
            tracing::warn!("{warning}");
        }
        logged = warnings;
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
