//! As with etcd, each HTTP chunk of a JSON stream holds one response.

use serde_json::{Value, json};

use crate::kit::connection::Connection;
use crate::kit::{http, parse, single_member};

fn chunks(port: u16, path: &str, body: &str) -> impl Iterator<Item = Value> + use<> {
    let response = http(port, &format!("POST /v3/{path} HTTP/1.1"), "", body);
    response.chunks().map(|chunk| parse(&chunk)["result"].take())
}

#[tokio::test]
async fn each_response_is_one_chunk() {
    let (cluster, member) = single_member("gateway-chunks", &[]);
    let connection = Connection::to(&member).await;
    let port = cluster.ports[0].client;
    for bytes in [0, 200, 30_000, 100_000, 1 << 20, 1] {
        connection.put("a", vec![7; bytes]).await;
    }
    let create = json!({ "create_request": { "key": "YQ==", "start_revision": 1 } }).to_string();
    let responses = chunks(port, "watch", &create.repeat(3));
    let events = responses.flat_map(|response| response["events"].as_array().cloned().unwrap_or_default());
    assert_eq!(events.take(3 * 6).count(), 3 * 6);
    assert_eq!(chunks(port, "lease/keepalive", &r#"{"ID": 1}"#.repeat(50)).count(), 50);
    assert!(chunks(port, "maintenance/snapshot", "{}").count() >= 2);
}
