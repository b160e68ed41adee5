//! Waits for the parts of the status page in a [`Browser`]. A pattern is a regular expression of JavaScript.

use serde_json::json;

use super::browser::Browser;

/// Waits until the text of the element with this id matches.
pub(crate) fn await_part(browser: &Browser, id: &str, pattern: &str) {
    browser.await_true(&format!("document.getElementById('{id}').textContent.match({})", json!(pattern)));
}

/// Waits until a tile has a tone: `good`, `warn`, `bad`, or none.
pub(crate) fn await_tone(browser: &Browser, id: &str, tone: &str) {
    browser.await_true(&format!("document.getElementById('{id}').dataset.tone === '{tone}'"));
}

/// Waits for a finding with this name, a start and a remedy, whose text matches.
pub(crate) fn await_finding(browser: &Browser, name: &str, pattern: &str) {
    browser.await_true(&format!(
        r"[...document.querySelectorAll('#findings [data-name={name}]')].some((item) =>
              /^since .*\d\d:\d\d:\d\d \(\d+ \w+\)$/.test(item.querySelector('time').textContent)
              && /\w/.test(item.querySelector('.remedy').textContent)
              && item.textContent.match({}))",
        json!(pattern)
    ));
}
