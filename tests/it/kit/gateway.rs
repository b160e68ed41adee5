//! Calls of the JSON gateway, and the users that tests of authentication log in as.

use base64::prelude::*;
use serde_json::{Value, json};

use super::{Member, eventually, http};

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

/// Makes a change as root. An attempt that timed out may have taken effect.
pub(crate) fn change(member: &Member, token: &str, path: &str, body: Value) {
    eventually(path, || match call(member, token, &format!("auth/{path}"), &body) {
        Err(error)
            if !["already exists", "not granted", "user name is empty"]
                .iter()
                .any(|done| error.contains(done)) =>
        {
            None
        }
        _ => Some(()),
    });
}

/// Logs a user in, and returns the token.
pub(crate) fn login(member: &Member, name: &str) -> String {
    let body = json!({ "name": name, "password": PASSWORD });
    eventually("a login", || {
        Some(call(member, "", "auth/authenticate", &body).ok()?["token"].as_str()?.to_owned())
    })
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

/// Expects this error. A member that is not ready may give another one first.
#[track_caller]
pub(crate) fn denies(member: &Member, token: &str, path: &str, body: &Value, error: &str) {
    let outcome = eventually(error, || {
        Some(call(member, token, path, body))
            .filter(|it| it.as_ref().err().is_none_or(|found| found.contains(error)))
    });
    assert!(outcome.is_err(), "{path} {body}: {outcome:?}");
}
