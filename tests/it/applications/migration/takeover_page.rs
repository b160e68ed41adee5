//! The status page during a takeover.

use super::{Server, scratch};
use crate::kit::browser::Browser;
use crate::kit::page::{await_finding, await_part, await_tone};

#[test]
#[ignore = "gate"]
fn the_page_shows_a_takeover_and_is_not_healthy_while_etcd_is_away() {
    let Some(scratch) = scratch("takeover-page") else { return };
    let Some(browser) = Browser::start() else { return };
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    let target = Server::new_dkv(scratch.path(), "dkv");
    etcd.run("put a 1");
    browser.open(&format!("http://{}/", target.address));
    await_part(&browser, "verdict", "^Healthy$");
    assert_eq!(browser.run("return document.getElementById('takeover').checkVisibility()"), false);

    target.run_dkv(&format!("takeover start --from {}", etcd.address));
    browser.await_text("Following\n");
    await_finding(&browser, "takeover", "^Notice");
    await_part(&browser, "verdict", "^Healthy$");

    etcd.process.kill();
    await_finding(&browser, "stuck-takeover", "^Unavailable.*etcd");
    await_part(&browser, "verdict", "^Unavailable$");
    await_tone(&browser, "takeover", "bad");

    etcd.restart();
    await_part(&browser, "verdict", "^Healthy$");

    target.run_dkv("takeover abort");
    await_finding(&browser, "aborted-takeover", "^Unavailable");
    await_part(&browser, "takeover", "Aborted");
    await_part(&browser, "verdict", "^Unavailable$");
}
