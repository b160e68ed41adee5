//! Repeats the calls that a release answered through the JSON gateway, and compares the answers.
//!
//! Each user logs in once, because a password hash is slow in an unoptimised build.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::program::{Member, http};
use super::{assert_includes, items, json, text};
use crate::kit::{Fault, despite};

/// The `Authorization` header of each user of the fixtures. The empty name has none.
struct Logins(BTreeMap<&'static str, String>);

/// Repeats a call while `fault` explains that the cluster is unavailable. Returns the answer, or any other error.
pub(super) fn call_despite(
    fault: Fault,
    member: &Member,
    header: &str,
    path: &str,
    request: &Value,
) -> Value {
    despite(fault, || {
        let response = http(member.port, &format!("POST /v3/{path}"), header, &request.to_string());
        let is_available = !["503", "504"].contains(&response.status.as_str());
        let body = response.body.collect::<String>();
        if is_available { Ok(json(body.as_bytes())) } else { Err(body) }
    })
}

/// A call to a member that has just restarted from a frozen directory.
pub(super) fn call(member: &Member, header: &str, path: &str, request: &Value) -> Value {
    call_despite(Fault::Restart, member, header, path, request)
}

/// Sends a call once, and returns the answer or the error.
pub(super) fn call_once(member: &Member, header: &str, path: &str, request: &Value) -> Value {
    let response = http(member.port, &format!("POST /v3/{path}"), header, &request.to_string());
    json(response.body.collect::<String>().as_bytes())
}

/// The `Authorization` header of a user of the fixtures. The member must be ready.
pub(super) fn log_in(member: &Member, user: &str) -> String {
    header(user, &call_once(member, "", "auth/authenticate", &credentials(user)))
}

fn credentials(user: &str) -> Value {
    json!({"name": user, "password": format!("{user}-password")})
}

fn header(user: &str, login: &Value) -> String {
    let token = login["token"].as_str().unwrap_or_else(|| panic!("{user}: {login}"));
    format!("Authorization: {token}\r\n")
}

impl Logins {
    fn new(member: &Member) -> Logins {
        let mut headers = BTreeMap::from([("", String::new())]);
        for user in ["root", "app"] {
            let login = call(member, "", "auth/authenticate", &credentials(user));
            headers.insert(user, header(user, &login));
        }
        Logins(headers)
    }

    /// Asserts that the member answers the `calls` and the `watch` of `expected` as the release did.
    fn assert_answers(&self, member: &Member, expected: &Value) {
        for recorded in items(&expected["calls"]) {
            let (user, path, request) =
                (text(&recorded["user"]), text(&recorded["path"]), &recorded["request"]);
            let mut response = call(member, &self.0[user], path, request);
            // Leases are listed by their deadlines, which a restart resets.
            if let Some(Value::Array(leases)) = response.get_mut("leases") {
                leases.sort_by_key(Value::to_string);
            }
            if let Some(fields) = response.as_object_mut() {
                fields.retain(|key, _| !["header", "TTL", "error", "message"].contains(&key.as_str()));
            }
            assert_eq!(response, recorded["response"], "{path} {request} as {user:?}");
        }
        if let Some(watch) = expected.get("watch") {
            let stream = http(member.port, "POST /v3/watch", &self.0["root"], &watch["request"].to_string());
            let batches =
                stream.body.filter_map(|line| json(line.as_bytes())["result"]["events"].as_array().cloned());
            let events = batches.flatten().take(items(&watch["events"]).len()).collect();
            assert_includes(&events, &watch["events"], "events");
        }
    }

    /// Turns authentication off, so that later commands need no login.
    fn disable(self, member: &Member) {
        // The answer may be an error if an attempt timed out and still took effect.
        let response = call(member, &self.0["root"], "auth/disable", &json!({}));
        let status = call(member, "", "auth/status", &json!({}));
        assert!(status["code"].is_null() && status["enabled"].is_null(), "{response} {status}");
    }
}

/// Asserts that all members of a cluster give the recorded answers, and then turns authentication off.
pub(super) fn assert_answers_and_disable_auth(members: &[Member], expected: &Value) {
    let logins = Logins::new(&members[0]);
    members.iter().for_each(|member| logins.assert_answers(member, expected));
    logins.disable(&members[0]);
}

/// The hash of a member's keys, which only root may see.
pub(super) fn hash_as_root(member: &Member) -> Value {
    call(member, &Logins::new(member).0["root"], "maintenance/hash", &json!({}))["hash"].take()
}
