//! Calls of the JSON gateway, and the users that tests of authentication log in as.

use base64::prelude::*;
use serde_json::{Value, json};

use super::{Member, http};

/// The password of all users.
pub(crate) const PASSWORD: &str = "correct-horse";

/// Posts to `/v3/PATH`, and returns the replies as they arrive. An empty `token` sends no header.
pub(crate) fn stream(
    member: &Member,
    token: &str,
    path: &str,
    body: &Value,
) -> impl Iterator<Item = Value> + use<> {
    let header = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let lines = http(member.port(), &format!("POST /v3/{path}"), &header, &body.to_string()).lines();
    lines.map(|line| serde_json::from_str(&line).unwrap_or_else(|_| panic!("not JSON: {line}")))
}

/// The reply to a call, or the message of its error.
pub(crate) fn call(member: &Member, token: &str, path: &str, body: &Value) -> Result<Value, String> {
    let reply = stream(member, token, path, body).next().expect("there is a reply");
    reply["message"].as_str().map(str::to_owned).map_or(Ok(reply), Err)
}

/// Like [`call`], for a call that must succeed. The first request waits for a ready member.
#[track_caller]
pub(crate) fn request(member: &Member, token: &str, path: &str, body: &Value) -> Value {
    member.await_start();
    match call(member, token, path, body) {
        Ok(reply) => reply,
        Err(error) => panic!("{path}: {error}"),
    }
}

/// Makes a change as root.
#[track_caller]
pub(crate) fn change(member: &Member, token: &str, path: &str, body: Value) {
    request(member, token, &format!("auth/{path}"), &body);
}

/// Logs a user in, and returns the token.
#[track_caller]
pub(crate) fn login(member: &Member, name: &str) -> String {
    let reply = request(member, "", "auth/authenticate", &json!({ "name": name, "password": PASSWORD }));
    reply["token"].as_str().expect("the reply has a token").to_owned()
}

/// The body of a request for one key.
pub(crate) fn key(key: &str) -> Value {
    json!({ "key": BASE64_STANDARD.encode(key) })
}

/// Adds root, and the user `app` with the keys that begin with `a`. Returns their tokens.
pub(crate) fn enable(member: &Member) -> [String; 2] {
    for name in ["root", "app"] {
        change(member, "", "user/add", json!({ "name": name, "password": PASSWORD }));
        change(member, "", "role/add", json!({ "name": name }));
        change(member, "", "user/grant", json!({ "user": name, "role": name }));
    }
    let perm = json!({ "permType": "READWRITE", "key": "YQ==", "range_end": "Yg==" });
    change(member, "", "role/grant", json!({ "name": "app", "perm": perm }));
    change(member, "", "enable", json!({}));
    ["root", "app"].map(|name| login(member, name))
}

/// Expects this error.
#[track_caller]
pub(crate) fn denies(member: &Member, token: &str, path: &str, body: &Value, error: &str) {
    let outcome = call(member, token, path, body);
    assert!(outcome.as_ref().is_err_and(|found| found.contains(error)), "{path} {body}: {outcome:?}");
}
