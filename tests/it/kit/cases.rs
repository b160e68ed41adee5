//! Configures random test cases, silences expected panics and locates input files.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use proptest::test_runner::{Config, RngSeed};

/// The root of the repository. Several packages build this file.
pub(crate) fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = package.ancestors().find(|folder| folder.join("tests/scenarios").is_dir());
    root.expect("the scenarios are in a folder above or beside").to_path_buf()
}

/// The size of a test: `long` with `DKV_LONG_TESTS=1`, and `short` otherwise.
pub(crate) fn size<T>(short: T, long: T) -> T {
    if std::env::var("DKV_LONG_TESTS").is_ok_and(|value| value == "1") { long } else { short }
}

/// A configuration for `cases` cases with a fixed seed. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` override the two.
pub(crate) fn config(cases: u32) -> Config {
    let mut config = Config::default();
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = cases;
    }
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(0);
    }
    config.failure_persistence = None;
    config
}

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body`, and suppresses the messages of panics on this thread. The caller catches and reports those panics.
#[allow(dead_code, reason = "not every package expects panics")]
pub(crate) fn quietly<T>(body: impl FnOnce() -> T) -> T {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IS_QUIET.get() {
                previous_hook(info);
            }
        }));
    });
    IS_QUIET.set(true);
    let result = body();
    IS_QUIET.set(false);
    result
}

/// Returns the result of `body`, or the message of its panic.
pub(crate) fn caught<T>(body: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()
    })
}
