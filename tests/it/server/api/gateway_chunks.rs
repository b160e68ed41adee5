//! As with etcd, each HTTP chunk of a JSON stream holds one response.

use std::io::{BufRead, BufReader, Read, Write};

use serde_json::{Value, json};

use crate::kit::connection::Connection;
use crate::kit::{connect, single_member};

fn chunks(port: u16, path: &str, body: &str) -> impl Iterator<Item = Value> + use<> {
    let mut stream = connect(port);
    let length = body.len();
    write!(stream, "POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
        .expect("the member reads");
    let mut reader = BufReader::new(stream);
    reader.by_ref().lines().map_while(Result::ok).find(String::is_empty).expect("the headers end");
    std::iter::from_fn(move || {
        let length = reader.by_ref().lines().next()?.expect("the member answers");
        let length = usize::from_str_radix(&length, 16).ok().filter(|length| *length > 0)?;
        let mut chunk = vec![0; length + "\r\n".len()];
        reader.read_exact(&mut chunk).expect("the chunk is whole");
        Some(serde_json::from_slice::<Value>(&chunk).expect("a chunk is one document")["result"].take())
    })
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
