//! Keeps a cluster in a state in which requests get far, and offers the generator the values of that state.
//!
//! Root's name is never offered, so no request can lock root out.

use base64::prelude::*;
use dkv::codec::Writer;
use prost_reflect::Value as Field;
use serde_json::{Value, json};

use super::request::Client;
use crate::kit::gateway::PASSWORD;
use crate::kit::generated::Generator;

/// The user `app` may use the keys under `a/`. The keys under [`LINKED`] are replicated.
const KEYS: &[&str] = &["a/1", "a/2", "a/3/4", "b/1", "g/1"];
const LINKED: &str = "g/";
const LEASES: [i64; 3] = [101, 102, 103];

/// The only addresses that a request names. The test holds both.
pub(super) struct Addresses {
    /// It closes every connection.
    pub(super) closing: String,
    /// The client port of another cluster.
    pub(super) other: String,
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// JSON has large numbers as text, and omits zero.
fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("the text is a number"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

async fn login(client: &Client, name: &str) -> Result<String, String> {
    let credentials = json!({ "name": name, "password": PASSWORD });
    let reply = client.call("etcdserverpb.Auth/Authenticate", credentials).await?;
    Ok(reply["token"].as_str().expect("the reply has a token").to_owned())
}

/// Enables authentication unless it is on. Gives the client root's token, and returns the tokens of root and `app`.
pub(super) async fn log_in(root: &mut Client) -> Result<Vec<String>, String> {
    let stranger = Client::new(&root.address);
    // The login shows whether this has failed because authentication is on.
    drop(stranger.call("etcdserverpb.Auth/AuthEnable", json!({})).await);
    let token = login(&stranger, "root").await?;
    root.token = Some(token.clone());
    remove_limits(root).await?;
    Ok(vec![token, login(&stranger, "app").await?])
}

/// Removes the rate limits and the quotas, which would rightly refuse later requests.
pub(super) async fn remove_limits(root: &Client) -> Result<(), String> {
    let rates = root.call("dkv.Limits/ListRates", json!({})).await?;
    for report in items(&rates["limits"]) {
        root.call("dkv.Limits/RemoveRate", report["limit"]["principal"].clone()).await?;
    }
    let quotas = root.call("dkv.Limits/ListQuotas", json!({})).await?;
    for report in items(&quotas["quotas"]) {
        root.call("dkv.Limits/RemoveQuota", json!({ "prefix": report["quota"]["prefix"] })).await?;
    }
    Ok(())
}

/// Creates what requests can refer to, and offers it.
pub(super) async fn furnish(
    root: &Client,
    addresses: &Addresses,
    generator: &mut Generator,
) -> Result<(), String> {
    offer_constants(generator, addresses);
    // These calls fail if the thing exists, or if a sharded cluster has no such things.
    for id in LEASES {
        drop(root.call("etcdserverpb.Lease/LeaseGrant", json!({ "ID": id, "TTL": 600 })).await);
    }
    for (name, role) in [("guest", "guests"), ("visitor", "visitors")] {
        let user = json!({ "name": name, "options": { "no_password": true } });
        drop(root.call("etcdserverpb.Auth/UserAdd", user).await);
        drop(root.call("etcdserverpb.Auth/RoleAdd", json!({ "name": role })).await);
        drop(root.call("etcdserverpb.Auth/UserGrantRole", json!({ "user": name, "role": role })).await);
    }
    drop(root.call("dkv.Limits/SetQuota", json!({ "prefix": base64("a/"), "max_keys": 1000 })).await);
    let rate = json!({ "principal": { "kind": "user", "name": "app" }, "bytes": 1_000_000 });
    drop(root.call("dkv.Limits/SetRate", rate).await);
    drop(link(root, addresses, generator).await);

    let mut revision = 0;
    for key in KEYS {
        let reply = root.call("etcdserverpb.KV/Put", json!({ "key": base64(key), "value": "dg==" })).await?;
        revision = number(&reply["header"]["revision"]) as i64;
    }
    let revisions = [0, 0, 0, revision - 2, revision, revision + 1].map(Field::I64);
    for name in ["revision", "start_revision", "mod_revision", "create_revision"] {
        generator.offer(name, revisions.clone());
    }
    drop(win_election(root, generator).await);
    renew_learner(root, addresses, generator).await
}

/// Links the cluster to the other one, and offers that one's requests for changes.
async fn link(root: &Client, addresses: &Addresses, generator: &mut Generator) -> Result<(), String> {
    let other = Client::new(&addresses.other);
    root.call("dkv.Geo/Link", json!({ "name": "other", "urls": [addresses.other], "prefixes": [LINKED] }))
        .await?;
    let source = number(&root.call("dkv.Geo/Hello", json!({})).await?["id"]);
    let target = number(&other.call("dkv.Geo/Hello", json!({})).await?["id"]);
    let mut pulls = Vec::new();
    for _ in 0..8 {
        let mut pull = Vec::new();
        pull.put_u64(source);
        pull.put_u64(target);
        pull.put_u64(generator.number());
        pull.put_bytes(LINKED.as_bytes());
        // The cursor has three numbers, and no key.
        (0..3).for_each(|_| pull.put_u64(generator.number()));
        pull.put_u8(0);
        pulls.push(Field::Bytes(pull.into()));
    }
    generator.offer("PullRequest.pull", pulls);
    Ok(())
}

/// Wins a new election, and offers its name and its key.
async fn win_election(root: &Client, generator: &mut Generator) -> Result<(), String> {
    let name = format!("a/election-{}", generator.random.next_u64());
    let campaign = json!({ "name": base64(&name), "lease": LEASES[0] });
    let reply = root.call("v3electionpb.Election/Campaign", campaign).await?;
    generator.offer("LeaderKey.key", bytes(&[&format!("{name}/{:x}", LEASES[0])]));
    generator.offer("LeaderKey.rev", [Field::I64(number(&reply["leader"]["rev"]) as i64)]);
    generator.offer("LeaderKey.lease", [Field::I64(LEASES[0])]);
    generator.offer("name", bytes(&[&name, &name, "a/lock"]));
    Ok(())
}

/// Removes the members that have never started, usually adds one, and offers the ids of all.
async fn renew_learner(
    root: &Client,
    addresses: &Addresses,
    generator: &mut Generator,
) -> Result<(), String> {
    let list = root.call("etcdserverpb.Cluster/MemberList", json!({})).await?;
    let mut ids = Vec::new();
    for member in items(&list["members"]) {
        if member["name"].is_null() {
            root.call("etcdserverpb.Cluster/MemberRemove", json!({ "ID": member["ID"] })).await?;
        } else {
            ids.push(number(&member["ID"]));
        }
    }
    if generator.random.chance(700) {
        let learner = json!({ "peerURLs": [format!("http://{}", addresses.closing)], "isLearner": true });
        // A request may have given that URL to a voter.
        if let Ok(added) = root.call("etcdserverpb.Cluster/MemberAdd", learner).await {
            ids.extend([number(&added["member"]["ID"]); 2]);
        }
    }
    for name in ["MemberRequest.ID", "MemberUpdateRequest.ID", "targetID", "memberID"] {
        generator.offer(name, ids.iter().copied().map(Field::U64));
    }
    Ok(())
}

fn bytes(all: &[&str]) -> Vec<Field> {
    all.iter().map(|text| Field::Bytes(text.as_bytes().to_vec().into())).collect()
}

fn offer_constants(generator: &mut Generator, addresses: &Addresses) {
    let Addresses { closing, other } = addresses;
    let urls = [format!("http://{closing}"), format!("https://{closing}"), format!("http://{other}")];
    let urls = urls.each_ref().map(String::as_str);
    // Each row has the fields, which spaces separate, and their values.
    let texts: &[(&str, &[&str])] = &[
        ("MemberAddRequest.peerURLs MemberUpdateRequest.peerURLs", &urls[..2]),
        ("LinkRequest.urls TakeoverSource.endpoints", &[urls[0], urls[1], urls[2], urls[2], urls[2]]),
        ("AuthUserAddRequest.name AuthRoleAddRequest.name", &["new-1", "new-2", "new-3", "new-4"]),
        ("AuthUserDeleteRequest.name", &["visitor", "visitor", "new-1"]),
        ("AuthRoleDeleteRequest.role", &["visitors", "visitors", "new-1"]),
        ("AuthUserGetRequest.name AuthUserChangePasswordRequest.name", &["guest"]),
        ("AuthUserGrantRoleRequest.user AuthUserRevokeRoleRequest.name", &["guest"]),
        ("AuthenticateRequest.name", &["app", "app", "guest"]),
        ("AuthenticateRequest.password AuthUserAddRequest.password", &[PASSWORD]),
        ("AuthUserChangePasswordRequest.password", &[PASSWORD]),
        ("AuthRoleGetRequest.role", &["guests", "app"]),
        ("AuthUserGrantRoleRequest.role AuthUserRevokeRoleRequest.role", &["guests"]),
        ("AuthRoleGrantPermissionRequest.name AuthRoleRevokePermissionRequest.role", &["guests", "app"]),
        ("LinkRequest.name UnlinkRequest.name", &["other"]),
        ("LinkRequest.prefixes UnlinkRequest.prefix ForgetRequest.prefix", &[LINKED, "h/"]),
        ("StampsRequest.prefix", &[LINKED]),
        ("Principal.kind", &["user", "user", "user", "certificate", "address", "default"]),
        ("Principal.name", &["app", "app", "guest", "127.0.0.1", ""]),
        ("NamedValue.name", &["auto-replace", "dead-after", "open-join", "leader-region", "read-lease"]),
        ("NamedValue.value", &["on", "off", "off", "none", "1s", "1s", "365d", "18446744073709551615s"]),
        ("MoveSlots.slots", &["0", "0-99,200", "0-16383", "9-0", "0-4294967295", "65535-65536"]),
        ("MoveReplica.from MoveReplica.to ChangeRequest.rebalance_without", &["a", "b", "a,b,c", ""]),
        ("DowngradeRequest.version", &["3.5"]),
    ];
    for (fields, values) in texts {
        for field in fields.split(' ') {
            generator.offer(field, values.iter().map(|value| Field::String((*value).to_owned())));
        }
    }
    generator.offer("key", bytes(KEYS));
    generator.offer("range_end", bytes(&["", "", "", "\0", "a0", "h"]));
    generator.offer("value", bytes(&["v", "w"]));
    generator.offer("prefix", bytes(&["a/", "b/", ""]));
    generator.offer("sort_order", [0, 0, 0, 1, 2].map(Field::EnumNumber));
    generator.offer("sort_target", [0, 0, 0, 0, 1, 2, 3, 4].map(Field::EnumNumber));
    generator.offer("ID", LEASES.map(Field::I64));
    generator.offer("LeaseGrantRequest.ID", [0, 104].map(Field::I64));
    generator.offer("lease", LEASES.map(Field::I64));
    generator.offer("PutRequest.lease", [0, 0, 0, LEASES[1]].map(Field::I64));
    generator.offer("TTL", [1, 600].map(Field::I64));
    generator.offer("separator", [Field::U32(b'/'.into())]);
    generator.offer("depth", [1, 2].map(Field::U32));
    generator.offer("millis", [Field::U32(100)]);
    generator.offer("timeout_millis", [Field::U64(100)]);
    for name in ["reads", "writes", "bytes", "max_keys", "max_bytes"] {
        generator.offer(name, [5, 1_000_000, 1_000_000_000].map(Field::U64));
    }
}
