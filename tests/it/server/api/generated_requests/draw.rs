//! Draws the requests: their messages, their framing and their headers.

use http::Method;
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};

use super::request::{PREFIX_BYTES, Request, framed};
use super::routes;
use crate::kit::generated::{Generator, methods, path_of};

/// The headers of HTTP, gRPC and tracing that a member may read.
const HEADERS: &[&str] = &[
    "accept",
    "accept-encoding",
    "access-control-request-headers",
    "authorization",
    "content-encoding",
    "content-type",
    "grpc-accept-encoding",
    "grpc-encoding",
    "grpc-timeout",
    "host",
    "origin",
    "traceparent",
    "user-agent",
    "x-request-id",
];

/// Values that mean something in one of the headers.
const WORDS: &[&str] = &[
    "0",
    "1",
    "2",
    "true",
    "dkv",
    "gzip",
    "identity",
    "3.5",
    "0n",
    "1u",
    "99999999H",
    "Bearer ",
    "e30.e30.",
    "application/grpc+proto",
    "00-ffffffffffffffffffffffffffffffff-ffffffffffffffff-01",
];

const QUERIES: &[&str] = &["verbose", "serializable=true", "exclude=NOSPACE&exclude=", "%", "=&=&", "%00%ff"];

/// The methods that may wait for ever, although their response is not a stream.
const BLOCKING: &[&str] = &["Lock", "Campaign"];

/// The services with the most kinds of request. Each of their methods is drawn this many times as often.
const RICH: &[&str] = &["KV", "Watch"];
const RICH_WEIGHT: usize = 6;

/// Where a request goes.
#[derive(Clone)]
pub(super) enum Route {
    Grpc(MethodDescriptor),
    Gateway(String, MethodDescriptor),
    Page(String),
}

impl Route {
    /// Every route. Some appear several times.
    pub(super) fn all() -> Vec<Route> {
        let mut all = Vec::new();
        for method in methods() {
            let weight = if RICH.contains(&method.parent_service().name()) { RICH_WEIGHT } else { 1 };
            all.extend(vec![Route::Grpc(method); weight]);
        }
        all.extend(routes::gateway().into_iter().map(|(path, method)| Route::Gateway(path, method)));
        all.extend(routes::pages().into_iter().map(Route::Page));
        all
    }

    pub(super) fn path(&self) -> String {
        match self {
            Route::Grpc(method) => path_of(method),
            Route::Gateway(path, _) => format!("/v3/{path}"),
            Route::Page(path) => path.clone(),
        }
    }

    /// Whether the route calls one of the methods with these names.
    pub(super) fn calls(&self, names: &[&str]) -> bool {
        self.method().is_some_and(|method| names.contains(&method.name()))
    }

    fn method(&self) -> Option<&MethodDescriptor> {
        match self {
            Route::Grpc(method) | Route::Gateway(_, method) => Some(method),
            Route::Page(_) => None,
        }
    }

    /// Whether only its deadline may end a call.
    fn may_wait(&self) -> bool {
        self.calls(BLOCKING) || self.method().is_some_and(MethodDescriptor::is_server_streaming)
    }
}

pub(super) struct Drawer {
    pub(super) generator: Generator,
    /// The tokens of the users, with root's first. It is empty without authentication.
    pub(super) tokens: Vec<String>,
    /// Whether requests are only plausible, and come from root.
    pub(super) is_tame: bool,
    metadata: Vec<String>,
}

impl Drawer {
    pub(super) fn new(seed: u64) -> Drawer {
        let generator = Generator::new(seed);
        Drawer { generator, tokens: Vec::new(), is_tame: true, metadata: routes::metadata() }
    }

    /// Whether an oddity happens that has this chance in a thousand.
    pub(super) fn dares(&mut self, permille: u64) -> bool {
        !self.is_tame && self.generator.random.chance(permille)
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        self.generator.random.pick(all).clone()
    }

    fn below(&mut self, bound: usize) -> usize {
        self.generator.random.below(bound as u64) as usize
    }

    pub(super) fn request(&mut self, route: &Route) -> Request {
        let mut request = match route {
            Route::Grpc(method) => Request::grpc(&route.path(), self.grpc_body(method)),
            Route::Gateway(_, method) => Request::http(Method::POST, route.path(), self.json_body(method)),
            Route::Page(_) => Request::http(Method::GET, route.path(), Vec::new()),
        };
        request.is_http2 |= self.dares(300);
        if let Some(token) = self.token() {
            request.set("authorization", token);
        }
        if self.dares(if matches!(route, Route::Page(_)) { 600 } else { 30 }) {
            self.change_target(&mut request);
        }
        while self.dares(200) {
            self.add_header(&mut request, matches!(route, Route::Gateway(..)));
        }
        if route.may_wait() {
            // The gateway would prefer the other header.
            request.headers.remove("grpc-metadata-grpc-timeout");
            request.set("grpc-timeout", "2S");
        }
        request
    }

    fn token(&mut self) -> Option<String> {
        // The position after the last user stands for a client that has not logged in.
        let user = if self.dares(300) { self.below(self.tokens.len() + 1) } else { 0 };
        self.tokens.get(user).cloned()
    }

    fn messages(&mut self, method: &MethodDescriptor) -> Vec<DynamicMessage> {
        let has_any_count = self.dares(if method.is_client_streaming() { 800 } else { 20 });
        let count = if has_any_count { self.below(6) } else { 1 };
        let mut messages = Vec::new();
        for _ in 0..count {
            messages.push(match self.dares(800) {
                true => self.generator.message(&method.input()),
                false => self.generator.message_with(&method.input(), 0),
            });
        }
        messages
    }

    fn grpc_body(&mut self, method: &MethodDescriptor) -> Vec<u8> {
        let mut body = Vec::new();
        let mut last = 0;
        for message in self.messages(method) {
            let bytes =
                if self.dares(100) { self.generator.malformed(&message) } else { message.encode_to_vec() };
            last = body.len();
            body.extend(framed(&bytes));
        }
        // Only the last length changes, and it only grows. Otherwise any bytes could be taken for text.
        if !body.is_empty() && self.dares(40) {
            match self.below(3) {
                0 => body[last] = self.pick(&[1, 2, 0x80, 0xff]),
                1 => body[last + 1..last + PREFIX_BYTES]
                    .copy_from_slice(&self.pick(&[[0xff; 4], [0, 0xff, 0, 0]])),
                _ => body.truncate(self.below(body.len())),
            }
        }
        body
    }

    fn json_body(&mut self, method: &MethodDescriptor) -> Vec<u8> {
        let mut body = Vec::new();
        for message in self.messages(method) {
            let mut value = serde_json::to_value(message).expect("a request has a form in JSON");
            if self.dares(150) {
                self.replace_part(&mut value);
            }
            body.extend(value.to_string().into_bytes());
        }
        if !self.dares(100) {
            return body;
        }
        match self.below(5) {
            0 => body.truncate(self.below(body.len() + 1)),
            1 => body.extend(self.generator.bytes(100)),
            2 => body = format!("{{\"!\":{}{}}}", "[".repeat(10_000), "]".repeat(10_000)).into_bytes(),
            3 => {
                body = ("{\"success\":[{\"request_txn\":".repeat(60) + "{}" + &"}]}".repeat(60)).into_bytes()
            }
            _ => body = self.pick(&["{\"ID\":1e999}", "{\"key\":\"\\ud800\"}", "{]", "{\"\":-}"]).into(),
        }
        body
    }

    /// Replaces a value, or a value inside it, with one of any type.
    fn replace_part(&mut self, value: &mut Value) {
        let mut parts = match value {
            Value::Array(items) => Vec::from_iter(items),
            Value::Object(fields) => Vec::from_iter(fields.values_mut()),
            _ => Vec::new(),
        };
        if !parts.is_empty() && self.dares(900) {
            let at = self.below(parts.len());
            return self.replace_part(parts.swap_remove(at));
        }
        let number = self.generator.number();
        let text = self.generator.text(100);
        let odd = json!([null, true, number, number as i64, 0.5, -1e300, text, [], [null], {}]);
        *value = self.pick(odd.as_array().expect("it is a list"));
    }

    fn change_target(&mut self, request: &mut Request) {
        match self.below(6) {
            0 | 1 => {
                let verb = self.pick(&["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE", "ODD"]);
                request.verb = verb.parse().expect("the verb is valid");
            }
            2 | 3 => request.path += &format!("?{}", self.pick(QUERIES)),
            4 => request.path += &self.pick(&["/", "/..", "%00", "%"]).repeat(self.pick(&[1, 10_000])),
            _ => request.path = request.path.replace("/v3/", "/v3beta/"),
        }
    }

    fn add_header(&mut self, request: &mut Request, is_gateway: bool) {
        let mut name = if self.dares(500) {
            self.generator.random.pick(&self.metadata).clone()
        } else {
            self.pick(HEADERS).to_owned()
        };
        if is_gateway && self.dares(500) {
            name.insert_str(0, "grpc-metadata-");
        }
        let value = match self.below(6) {
            0 => self.generator.number().to_string().into_bytes(),
            1 => self.generator.text(70_000).into_bytes(),
            2 => self.generator.bytes(5000),
            _ => self.pick(WORDS).into(),
        };
        request.set(&name, value);
    }
}
