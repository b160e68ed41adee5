//! A takeover that a release left in any phase is still reported, and goes on to its end. Its commands keep their
//! output.
//!
//! The fixtures name an address of etcd at which nothing listens. A test that needs etcd starts it on the frozen
//! directory, and gives the cluster the new address.

use serde_json::Value;

use super::endpoints::{add_metrics, add_response};
use super::etcd::{assert_has_replaced_etcd, assert_has_the_content, start_etcd};
use super::fixtures::{Release, V0_1_3, releases_with_level};
use super::program::{Member, Program, eventually, http, initial_cluster};
use super::stored::restore;
use super::survey::assert_covers;
use super::{assert_includes, get_json, items, json, text};
use crate::kit::etcd::comparable_etcd;
use crate::kit::run;
use crate::server::free_port;

const STATUS: &str = "takeover status --quick --json";

/// The unpacked cluster of one phase.
struct Fixture<'a> {
    dkv: &'a Program,
    release: Release,
    expected: Value,
    cluster_flag: String,
}

impl Fixture<'_> {
    /// Describes the cluster of a phase. The folder `takeover` must be unpacked.
    fn new<'a>(dkv: &'a Program, release: Release, phase: &str) -> Fixture<'a> {
        let expected = release.expected()["takeover"][phase].take();
        let peers = Vec::from_iter(items(&expected["members"]).iter().map(|name| (text(name), free_port())));
        let cluster_flag = initial_cluster(&peers);
        Fixture { dkv, release, expected, cluster_flag }
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        items(&self.expected["members"]).iter().map(text)
    }

    fn serve(&self, name: &str) -> Member {
        self.dkv.serve(name, &format!("{} {}", self.cluster_flag, self.release.engine_flag(name)), &[])
    }

    /// Starts all members, and waits for a leader. Most phases fail `/readyz` while etcd is away.
    fn serve_all(&self) -> Vec<Member> {
        let members = Vec::from_iter(self.names().map(|name| self.serve(name)));
        for member in &members {
            eventually("a leader", || get_json(member, "/status")["leader"].as_u64());
        }
        members
    }

    /// Waits until a member has replayed its log up to the frozen phase, and returns its report.
    fn await_frozen_status(&self, member: &Member) -> Value {
        let frozen = &self.expected["status"];
        await_status(self.dkv, member, |status| {
            status["phase"] == frozen["phase"] && status["revision"] == frozen["revision"]
        })
    }
}

/// Waits until the status of the takeover passes a check. The command fails while etcd is away, and still prints it.
fn await_status(dkv: &Program, member: &Member, check: impl Fn(&Value) -> bool) -> Value {
    eventually("a status of the takeover", || {
        let output = dkv.run(&format!("{STATUS} --endpoints {}", member.endpoint()));
        serde_json::from_slice(&output.stdout).ok().filter(&check)
    })
}

fn assert_is_reported(phase: &str) {
    for release in releases_with_level(4) {
        let dkv = Program::current(&format!("takeover-reported-{phase}"));
        release.unpack("takeover", &dkv);
        let fixture = Fixture::new(&dkv, release, phase);
        // Each member runs alone, because a new leader would cancel the switch.
        for name in fixture.names() {
            dkv.succeed(&format!("wal verify {name}"));
            let status = fixture.await_frozen_status(&fixture.serve(name));
            assert_includes(&status, &fixture.expected["status"], name);
        }
    }
}

#[test]
fn the_phases_of_sole_members_are_reported_without_etcd() {
    for phase in ["copying", "following", "aborted", "finished"] {
        assert_is_reported(phase);
    }
}

#[test]
#[ignore = "gate"]
fn each_member_reports_the_switch_without_a_quorum() {
    assert_is_reported("switching");
}

fn assert_goes_on(phase: &str) {
    if comparable_etcd().is_none() {
        return;
    }
    for release in releases_with_level(4) {
        let dkv = Program::current(&format!("takeover-goes-on-{phase}"));
        release.unpack("takeover", &dkv);
        let fixture = Fixture::new(&dkv, release, phase);
        let etcd = start_etcd(&dkv, text(&fixture.expected["etcd"]));
        let is_fenced = || http(etcd.port, "GET /health", "", "").status != "200";
        assert_eq!(is_fenced(), phase == "switching");
        let members = fixture.serve_all();
        let first = &members[0];
        if phase == "switching" {
            await_status(&dkv, first, |status| {
                status["phase"] == "following" && status["cancelled"].is_string()
            });
        } else {
            fixture.await_frozen_status(first);
        }

        if phase == "copying" {
            // A small quota has stopped the copy. It binds until the log has the quota of this start.
            let check = format!("takeover check --from {} --endpoints {}", etcd.endpoint(), first.endpoint());
            eventually("the larger quota", || run(&mut dkv.command(&check)));
        }
        dkv.ask(first, &format!("takeover start --from {}", etcd.endpoint()));
        eventually("an etcd without a fence", || (!is_fenced()).then_some(()));
        for member in &members {
            member.await_ready();
            assert_has_the_content(&dkv, member, &fixture.expected["final"]);
        }
        dkv.ask(first, "put forwarded again");
        assert_eq!(dkv.ask(&etcd, "get forwarded"), b"forwarded\nagain\n");
        assert_eq!(dkv.ask(first, "get forwarded"), b"forwarded\nagain\n");

        let finished = json(&dkv.ask(first, "takeover finish --timeout 60s --json"));
        assert!(finished["phase"] == "finished" && finished["contents_agree"] == true, "{finished}");
        assert!(is_fenced(), "etcd still takes writes");
        drop(etcd);
        assert_has_replaced_etcd(&dkv, first);
    }
}

#[test]
#[ignore = "gate"]
fn a_half_done_copy_goes_on_to_the_switch() {
    assert_goes_on("copying");
}

#[test]
#[ignore = "gate"]
fn a_cluster_that_follows_catches_up_and_switches() {
    assert_goes_on("following");
}

#[test]
#[ignore = "gate"]
fn an_interrupted_switch_lifts_its_fence_and_can_be_repeated() {
    assert_goes_on("switching");
}

#[test]
#[ignore = "gate"]
fn an_aborted_takeover_resumes_and_switches() {
    assert_goes_on("aborted");
}

#[test]
fn a_finished_takeover_needs_no_etcd() {
    for release in releases_with_level(4) {
        let dkv = Program::current("takeover-finished");
        release.unpack("takeover", &dkv);
        let fixture = Fixture::new(&dkv, release, "finished");
        let member = fixture.serve("finished");
        member.await_ready();
        assert_eq!(json(&dkv.ask(&member, STATUS))["etcd_revision"], fixture.expected["switched_at"]);
        assert_has_the_content(&dkv, &member, &fixture.expected["final"]);
        assert_has_replaced_etcd(&dkv, &member);
    }
}

#[test]
fn the_backup_of_a_cluster_that_follows_restores_without_etcd() {
    for release in releases_with_level(4) {
        let dkv = Program::current("takeover-backup");
        let expected = release.expected()["takeover"]["following"].take();
        release.unpack("takeover", &dkv);
        let member = restore(&dkv, &expected["backup"], "restored", "", "memory");
        member.await_ready();
        assert_has_the_content(&dkv, &member, &expected["content"]);
        assert_has_replaced_etcd(&dkv, &member);
    }
}

#[test]
fn the_phases_without_clients_keep_their_refusals() {
    assert_covers("takeover-refusals", |dkv, facts| {
        V0_1_3.unpack("takeover", dkv);
        for phase in ["copying", "aborted"] {
            let fixture = Fixture::new(dkv, V0_1_3, phase);
            let member = fixture.serve(phase);
            facts.add_json(&format!("takeover status ({phase})"), &fixture.await_frozen_status(&member));
            for request in ["GET /livez", "GET /readyz", "GET /health"] {
                add_response(facts, &format!("{request} ({phase})"), http(member.port, request, "", ""));
            }
            for request in ["POST /v3/kv/range", "POST /v3/kv/put"] {
                let response = http(member.port, request, "", r#"{"key": "a2V5"}"#);
                add_response(facts, &format!("{request} ({phase})"), response);
            }
        }
    });
}

#[test]
#[ignore = "gate"]
fn the_commands_of_a_takeover_keep_their_output_and_metrics() {
    if comparable_etcd().is_none() {
        return;
    }
    assert_covers("takeover", |dkv, facts| {
        V0_1_3.unpack("takeover", dkv);
        let etcd = start_etcd(dkv, "etcd-fenced");
        let member = dkv.serve("a", &initial_cluster(&[("a", free_port())]), &[]);
        member.await_ready();
        let check = format!("takeover check --from {} --json", etcd.endpoint());
        let start = format!("takeover start --from {} --json", etcd.endpoint());
        facts.add_requests(
            dkv,
            &member,
            &[
                ("takeover status (none)", "takeover status --json"),
                ("takeover finish (none)", "takeover finish --json"),
                ("takeover abort (none)", "takeover abort --json"),
                ("takeover check (alarm)", &check),
                ("takeover start (alarm)", &start),
            ],
        );
        dkv.ask(&etcd, "alarm disarm");
        facts.add_requests(
            dkv,
            &member,
            &[
                ("takeover check", &check),
                ("takeover start", &start),
                ("takeover status (following)", "takeover status --json"),
                ("takeover abort", "takeover abort --json"),
                ("takeover status (aborted)", "takeover status --json"),
                ("takeover start (aborted)", &start),
                ("put (following)", "put key value --json"),
                ("get (following)", "get key --json"),
                ("takeover finish", "takeover finish --timeout 60s --json"),
                ("takeover status (finished)", "takeover status --json"),
                ("takeover finish (finished)", "takeover finish --json"),
                ("takeover abort (finished)", "takeover abort --json"),
            ],
        );
        add_metrics(facts, http(member.port, "GET /metrics", "", ""), |sample| {
            sample.contains("dkv.Takeover") && (!sample.contains("grpc_code") || sample.contains("\"OK\""))
        });
    });
}
