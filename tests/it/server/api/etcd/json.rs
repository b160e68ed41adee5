//! A client of the JSON gateway, over HTTP/1.1.
//!
//! It uses hyper, because the kit's client cannot go on sending a request's body while it reads the response.

use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::body::Body;

use super::servers::Server;
use crate::kit::{TIMEOUT, eventually_async};

pub(super) type Headers<'a> = &'a [(&'static str, &'a str)];

pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Incoming,
    unread: Vec<u8>,
}

impl Answer {
    /// The next line of the body, or its rest.
    pub(super) async fn line(&mut self) -> String {
        while !self.unread.contains(&b'\n') {
            let Some(frame) = timeout(TIMEOUT, self.body.frame()).await.expect("the server answers") else {
                break;
            };
            self.unread
                .extend_from_slice(&frame.expect("the body is intact").into_data().unwrap_or_default());
        }
        let length =
            self.unread.iter().position(|&byte| byte == b'\n').map_or(self.unread.len(), |end| end + 1);
        String::from_utf8(self.unread.drain(..length).collect()).expect("the body is text")
    }

    pub(super) async fn json(&mut self) -> Value {
        let line = self.line().await;
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:.300}"))
    }
}

pub(super) async fn send(
    server: &Server,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: Body,
) -> Answer {
    let stream = TcpStream::connect(("127.0.0.1", server.port)).await.expect("the server listens");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("the connection is open");
    tokio::spawn(connection);
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "127.0.0.1")
        .body(body)
        .expect("the request is valid");
    for &(name, value) in headers {
        request.headers_mut().insert(name, value.parse().expect("the header value is valid"));
    }
    let response = timeout(TIMEOUT, sender.send_request(request)).await.expect("the server answers");
    let (head, body) = response.expect("the response is HTTP").into_parts();
    Answer { status: head.status.as_u16(), headers: head.headers, body, unread: Vec::new() }
}

pub(super) async fn post(server: &Server, path: &str, headers: Headers<'_>, body: &str) -> Answer {
    send(server, "POST", &format!("/v3/{path}"), headers, Body::new(body.to_owned())).await
}

/// Starts dkv, and waits for the feature level that has leases.
pub(super) async fn start_dkv(flags: &[&str]) -> Server {
    let server = Server::dkv(flags);
    eventually_async("leases", async || post(&server, "lease/leases", &[], "").await.status == 200).await;
    server
}
