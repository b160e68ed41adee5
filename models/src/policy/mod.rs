//! Exhaustive tests of the [decisions beside the host](dkv::policy). `cargo test` runs all of them.
//!
//! Each gives the production code an executor without I/O, and tries every sequence of choices within its bounds. The
//! simulation runs most of that code too, on whole servers.

/// Fails a test with this message, unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

mod access;
mod archive;
mod backups;
mod choices;
mod copier;
mod directory;
mod fixtures;
mod flusher;
mod footprints;
mod freshness;
mod handshakes;
mod joins;
mod logins;
mod rates;
mod routing;
mod space;
mod store;

/// One exhaustive test.
#[derive(Debug)]
#[non_exhaustive]
pub struct Check {
    /// Its name in reports.
    pub name: &'static str,
    /// The number of cases or transitions that it has. Another count shows that the code or a bound has changed.
    pub pinned: u64,
    /// Returns that count, or the violated property with the choices that lead to it.
    pub run: fn() -> Result<u64, String>,
}

const fn check(name: &'static str, pinned: u64, run: fn() -> Result<u64, String>) -> Check {
    Check { name, pinned, run }
}

/// All tests.
pub static CHECKS: &[Check] = &[
    check("start", 165_640, directory::starts),
    check("resume", 256, directory::resumes),
    check("store", 150_156, store::starts),
    check("copier", 592_606, copier::orders_and_faults),
    check("loads", 112, copier::loads),
    check("recipients", 78_125, copier::recipients),
    check("flusher", 303_401, flusher::jobs_and_rewrites),
    check("rewrite-timers", 24, flusher::timers),
    check("archive", 398_784, archive::logs),
    check("backups", 272_515, backups::leaders_and_clocks),
    check("route", 1_404, routing::routes),
    check("replica", 200, routing::replicas),
    check("query", 120, routing::queries),
    check("footprints", 6_272, footprints::conflicts),
    check("freshness", 1_672_440, freshness::contacts),
    check("provenance", 7_680, freshness::provenance),
    check("access", 1_008, access::methods),
    check("reads", 8_104, access::reads),
    check("quota", 1_296, space::quotas),
    check("rates", 42_252, rates::buckets),
    check("rate-precedence", 5_000, rates::precedence),
    check("rate-table", 6, rates::crowds),
    check("rate-classes", 6_045, rates::classes),
    check("login-floods", 2_592, logins::floods),
    check("login-tickets", 21_330, logins::tickets),
    check("guesses", 6, logins::guesses),
    check("strangers", 345_240, handshakes::strangers),
    check("stranger-bugs", 12, handshakes::bugs),
    check("joins", 80_476, joins::applications),
    check("join-bugs", 6, joins::bugs),
    check("join-tokens", 432, joins::tokens),
    check("conversion", 1_024, space::conversions),
];
