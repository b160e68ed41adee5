//! Tests sockets, HTTP and gRPC's framing as proxies and other libraries use them, and the limits that close a connection.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use dkv::api::messages::PutRequest;
use dkv::api::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::kit::grpc::{assert_refused, begin, drain, http_request};
use crate::kit::http2::{await_frame, connect_http2, frame, read_frame};
use crate::kit::requests::put;
use crate::kit::{
    Member, Purpose, Scratch, connect, delay, eventually, free_address, http, port_of, send_http,
};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A message with gRPC's prefix.
fn framed(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("the message is short").to_be_bytes();
    [&[u8::from(is_compressed)][..], &length, message].concat()
}

/// The frame that opens a call. Its names are spelled out, as gRPC's C library does that.
fn open_call(stream: u32, method: &str, authority: &str) -> Vec<u8> {
    let path = format!("/etcdserverpb.{method}");
    let fields = [
        (":path", path.as_str()),
        (":authority", authority),
        (":method", "POST"),
        (":scheme", "http"),
        ("content-type", "application/grpc"),
    ];
    let text = |text: &str| [&[text.len() as u8][..], text.as_bytes()].concat();
    let block = fields.map(|(name, value)| [vec![0], text(name), text(value)].concat()).concat();
    frame(HEADERS, END_HEADERS, stream, &block)
}

fn closed(member: &Member, reason: &str) -> u64 {
    member.metric(&format!("dkv_client_connections_closed_total{{reason=\"{reason}\"}}"))
}

/// Waits until the member has closed the connection, and has counted and logged that.
fn assert_closed(member: &mut Member, mut connection: TcpStream, reason: &str) {
    if let Err(error) = connection.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{reason}");
    }
    let port = connection.local_addr().expect("the socket is bound").port();
    member.await_log_parts(&[&format!("closed connection from 127.0.0.1:{port} "), reason]);
    assert_eq!(closed(member, reason), 1, "{reason}");
}

/// The client reads no reply until it has filled most of its window, so the handler stalls with the renewals unread.
#[test]
#[ignore = "gate"]
fn a_window_full_of_small_frames_waits_for_its_handler() {
    const RENEWALS: usize = 60_000;
    let member = Member::in_memory("");
    let mut connection = connect_http2(&member.address).expect("the member accepts the connection");
    // The member's window applies once the client has acknowledged it.
    let opening = [frame(SETTINGS, ACK, 0, &[]), open_call(1, "Lease/LeaseKeepAlive", "dkv")];
    connection.write_all(&opening.concat()).expect("the member reads");
    await_frame(&mut connection, HEADERS).expect("the stream opens");
    let ids = || (0..RENEWALS as i64).map(|number| (1 << 60) + number);
    let renewal = |id| frame(DATA, 0, 1, &framed(false, &LeaseKeepAliveRequest { id }.encode_to_vec()));
    let burst = Vec::from_iter(ids().flat_map(renewal).chain(frame(PING, 0, 0, &[0; 8])));
    connection.write_all(&burst).expect("the member reads");

    let mut replies = Vec::new();
    let mut is_stalled = true;
    loop {
        let frame_read = read_frame(&mut connection).expect("the connection stays open");
        match frame_read.kind {
            DATA => replies.extend(frame_read.payload),
            WINDOW_UPDATE => {
                assert!(!is_stalled || frame_read.stream == 0, "unread bytes keep the window closed")
            }
            PING if is_stalled => {
                is_stalled = false;
                let update = |stream| frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes());
                let frames = [update(0), update(1), frame(DATA, END_STREAM, 1, &[])];
                connection.write_all(&frames.concat()).expect("the member reads");
            }
            HEADERS => break,
            RST_STREAM | GOAWAY => panic!("the call has ended: {:?}", frame_read.payload),
            _ => {}
        }
    }
    let mut rest = &replies[..];
    for id in ids() {
        let ([_, length @ ..], after) = rest.split_first_chunk::<5>().expect("every renewal is answered");
        let (message, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        let reply = LeaseKeepAliveResponse::decode(message).expect("the reply is valid");
        assert_eq!(reply.id, id);
        rest = after;
    }
}

#[test]
fn any_authority_is_served_under_a_spelled_name() {
    let member = Member::in_memory("");
    let mut connection = connect_http2(&member.address).expect("the member accepts the connection");
    for (stream, authority) in
        [(1, "10.0.0.1:2379,10.0.0.2:2379"), (3, "run%2Fdkv.sock"), (5, "/run/dkv.sock")]
    {
        let message = frame(DATA, END_STREAM, stream, &framed(false, &put(authority, 1).encode_to_vec()));
        connection
            .write_all(&[open_call(stream, "KV/Put", authority), message].concat())
            .expect("the member reads");
        let mut frames =
            std::iter::repeat_with(|| read_frame(&mut connection).expect("the connection stays open"));
        let outcome = frames.find(|frame| [DATA, RST_STREAM].contains(&frame.kind));
        assert_eq!(outcome.map(|frame| frame.kind), Some(DATA), "{authority}");
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("a vector grows");
    encoder.finish().expect("a vector grows")
}

async fn send_compressed(member: &Member, method: &str, compressed: &[u8]) -> Result<usize, Status> {
    let body = Body::new(Full::new(Bytes::from(framed(true, compressed))));
    let mut request = http_request(method, &()).map(|_| body);
    request.headers_mut().insert("grpc-encoding", http::HeaderValue::from_static("gzip"));
    drain(begin(member.connect().await, request).await).await
}

#[tokio::test]
async fn a_compressed_request_counts_with_its_whole_size() {
    const RECEIVED: &str = "etcd_network_client_grpc_received_bytes_total";
    const REQUEST_BYTES_MAX: usize = 3 << 19;
    let member = Member::in_memory("");
    let put_of = |bytes: usize| {
        let put = PutRequest { key: b"k".to_vec(), value: vec![b'v'; bytes - 7], ..PutRequest::default() };
        assert_eq!(put.encoded_len(), bytes);
        gzip(&put.encode_to_vec())
    };
    let before = member.metric(RECEIVED);
    send_compressed(&member, "KV/Put", &put_of(REQUEST_BYTES_MAX)).await.expect("it is within the limit");
    assert!(member.metric(RECEIVED) - before >= REQUEST_BYTES_MAX as u64);
    let renewal = gzip(&LeaseKeepAliveRequest { id: 7 }.encode_to_vec());
    let replied = send_compressed(&member, "Lease/LeaseKeepAlive", &renewal).await;
    assert!(replied.expect("streams take gzip too") > 0);

    let mut deflate = ZlibEncoder::new(Vec::new(), Compression::fast());
    deflate.write_all(b"\n\x01k").expect("a vector grows");
    let refusals = [
        (put_of(REQUEST_BYTES_MAX + 1), Code::InvalidArgument, "too large"),
        // These members of one gzip file have 128 MiB together.
        (gzip(&vec![0; 1 << 20]).repeat(128), Code::InvalidArgument, "too large"),
        (renewal[..renewal.len() - 1].to_vec(), Code::Internal, "gzip"),
        (deflate.finish().expect("a vector grows"), Code::Unimplemented, "with gzip"),
    ];
    for (compressed, code, text) in refusals {
        for method in ["KV/Put", "Lease/LeaseKeepAlive"] {
            assert_refused(send_compressed(&member, method, &compressed).await, code, text);
        }
    }
}

#[tokio::test]
async fn head_has_no_body_in_http_2() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    let length = member.get("/version").text().len().to_string();
    for path in ["/version", "/metrics", "/", "/missing"] {
        let request = http::Request::head(path).body(Body::empty()).expect("the request is valid");
        let (head, body) = begin(channel.clone(), request).await.into_parts();
        assert!(head.headers.contains_key("date"));
        assert!(path != "/version" || head.headers["content-length"] == length);
        assert_eq!(body.collect().await.expect("the response is valid").to_bytes(), "", "{path}");
    }
}

#[test]
fn the_checks_of_balancers_pass() {
    let member = Member::in_memory("");
    for path in ["/", "/health", "*", "/v3/kv/put"] {
        let response = http(member.port(), &format!("OPTIONS {path}"), "", "");
        assert_eq!((response.status, response.text()), (200, String::new()), "{path}");
    }
    assert_eq!(http(member.port(), "OPTIONS /", "Origin: https://other.example\r\n", "").status, 403);
    let headers = String::from_iter((0..300).map(|number| format!("x-{number}: 1\r\n")));
    assert_eq!(http(member.port(), "GET /health", &headers, "").status, 200);

    // A client that closes its side gets the response, and then the end of the connection.
    for path in ["/health", "/readyz", "/metrics"] {
        let mut connection = connect(member.port());
        write!(connection, "GET {path} HTTP/1.1\r\nHost: dkv\r\n\r\n").expect("the member reads");
        connection.shutdown(Shutdown::Write).expect("the connection is open");
        let mut response = String::new();
        connection.read_to_string(&mut response).expect("the connection ends");
        let (head, body) = response.split_once("\r\n\r\n").expect("there is a response");
        assert!(
            head.contains(" 200 ") && head.contains(&format!("content-length: {}", body.len())),
            "{head}"
        );
    }
}

/// The table of sockets has the kind of each one's timer, and the hundredths of a second that are left of it.
#[test]
#[cfg(target_os = "linux")]
fn tcp_probes_an_idle_connection_within_30_seconds() {
    let member = Member::in_memory("");
    let connection =
        send_http(member.port(), "POST /v3/watch HTTP/1.1", "", r#"{"create_request":{"key":"aw=="}}"#);
    let connection = connection.expect("the member accepts the connection");
    let ends = [member.port(), connection.local_addr().expect("the socket is bound").port()];
    let [local, remote] = ends.map(|port| format!(":{port:04X}"));
    let left = eventually("the keepalive timer", || {
        let table = fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
        let mut rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let row = rows.find(|row| row[1].ends_with(&local) && row[2].ends_with(&remote))?;
        u64::from_str_radix(row[5].strip_prefix("02:")?, 16).ok()
    });
    assert!(left <= 3000, "{left}");
}

#[test]
fn a_connection_that_ends_at_a_limit_is_counted_and_logged() {
    let directory = Scratch::in_memory("closures");
    let mut member = Member::alone(directory.path(), &[]);
    let send = |mut connection: TcpStream, bytes: &[u8]| {
        connection.write_all(bytes).expect("the socket takes the bytes");
        connection
    };
    // A check that only connects, and a client that leaves, reach no limit.
    drop(connect(member.port()));
    drop(connect_http2(&member.address));
    drop(send(connect(member.port()), b"GET /hea"));

    let large = format!("GET / HTTP/1.1\r\npadding: {}", "x".repeat(16 << 10));
    let connection = send(connect(member.port()), large.as_bytes());
    assert_closed(&mut member, connection, "large_headers");

    let connection = send(connect(member.port()), b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n");
    assert_closed(&mut member, connection, "malformed");

    let connection = connect_http2(&member.address).expect("the member accepts the connection");
    let empty_frames = [open_call(1, "Watch/Watch", "dkv"), frame(DATA, 0, 1, &[]).repeat(102)].concat();
    assert_closed(&mut member, send(connection, &empty_frames), "http2_limit");

    assert_eq!(member.metric_sum(&["dkv_client_connections_closed_total{"]), Some(3));
}

#[test]
fn only_a_client_that_ignores_pings_is_closed() {
    let directory = Scratch::in_memory("pings");
    let mut member =
        Member::alone(directory.path(), &["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"]);
    let mut silent = connect_http2(&member.address).expect("the member accepts the connection");
    await_frame(&mut silent, PING).expect("the member sends a ping");
    assert_closed(&mut member, silent, "unresponsive");

    let patient = Scratch::in_memory("pongs");
    let member =
        Member::alone(patient.path(), &["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=60s"]);
    let mut answering = connect_http2(&member.address).expect("the member accepts the connection");
    for _ in 0..2 {
        let (_, payload) = await_frame(&mut answering, PING).expect("the member sends another ping");
        answering.write_all(&frame(PING, ACK, 0, &payload)).expect("the member reads");
    }
}

#[test]
#[ignore = "gate"]
fn an_idle_connection_outlasts_one_without_a_request() {
    let directory = Scratch::in_memory("idle");
    let metrics = free_address();
    let mut member = Member::alone(directory.path(), &[&format!("--listen-metrics-urls=http://{metrics}")]);
    let probe = |connection: &mut TcpStream| {
        connection.write_all(b"HEAD /livez HTTP/1.1\r\nHost: dkv\r\n\r\n").expect("the member reads");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            connection.read_exact(&mut byte).expect("the connection is open");
            head.extend(byte);
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
    };
    let mut idle = connect(member.port());
    probe(&mut idle);
    let mut scraper = connect(port_of(&metrics));
    probe(&mut scraper);
    let beginnings = ["", "G", "GET / HTTP/1.1\r\n", "PRI * HTTP/2"].map(|start| {
        let mut connection = connect(member.port());
        connection.write_all(start.as_bytes()).expect("the member reads");
        connection
    });
    for mut connection in beginnings.into_iter().chain([scraper]) {
        connection.read_to_end(&mut Vec::new()).expect("the member closes the connection");
    }
    member.await_log_parts(&["closed connection", "no_request"]);
    eventually("the counts", || {
        ([closed(&member, "no_request"), closed(&member, "idle")] == [4, 1]).then_some(())
    });
    delay(Purpose::Subject, Duration::from_secs(1));
    probe(&mut idle);
}
