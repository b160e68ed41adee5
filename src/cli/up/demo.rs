//! The page of `dkv up --demo`: the status page with buttons that inject faults.
//!
//! The page sends the faults that it wants. The supervisor kills and restarts processes, and a [`Proxy`] cuts and slows
//! links.
//!
//! ```text
//! PUT /faults   {"apart": ["n1"], "down": [], "slow": ["n3"]}     apart: on the other side of a partition
//! POST /write/n2                                                  sends a put to n2 and returns its result
//! POST /spare                                                     adds a spare, once in a run
//! ```
//!
//! These requests need a secret from the fragment of the page's URL, which browsers do not send to servers. The page listens
//! on loopback only. It checks `Host` and `Origin`, so another site cannot reach it, even by DNS rebinding.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::body::Body;

use super::Error;
use super::spares::{Slot, Stage};
use crate::cli::supervisor::restart::Desired;
use crate::lab::proxy::{LinkFaults, Proxy};
use crate::server::api::page::events::{self, Viewers};
use crate::server::api::page::{PAGE, file, files};
use crate::server::client::{Endpoints, Login, submit};
use crate::server::node::disk::Directory;
use crate::server::node::member::Record;
use crate::server::proto::{PutRequest, PutResponse, method};

/// The limit on the body of `PUT /faults`.
const FAULTS_BYTES_MAX: usize = 4096;

/// The longest delay of a slow member's packets, in each direction.
const SLOW_LINK_DELAY: Duration = Duration::from_millis(250);

/// The key that the page writes.
const KEY: &str = "demo";

/// The tags that the demo adds to the status page.
const DEMO_TAGS: &str = r#"<link rel="stylesheet" href="/demo.css">
<script type="module" src="/demo.js"></script>
"#;

/// The injected faults, as sets of member names.
#[derive(Default, Serialize, Deserialize)]
struct Faults {
    /// On the other side of a partition.
    apart: BTreeSet<String>,
    /// Killed.
    down: BTreeSet<String>,
    /// With slow links.
    slow: BTreeSet<String>,
}

/// The server of the page.
pub(super) struct Demo {
    names: Vec<String>,
    slots: Vec<Slot>,
    proxy: Arc<Proxy>,
    faults: watch::Sender<Faults>,
    writes: AtomicU64,
    viewers: Viewers,
    /// The port of the page.
    port: u16,
    secret: String,
    login: Login,
}

fn text(status: StatusCode, body: impl Into<String>) -> Response<Body> {
    let mut response = file("text/plain; charset=utf-8", body);
    *response.status_mut() = status;
    response
}

/// Listens on `address` and returns the bound port.
async fn listen(address: String) -> Result<(TcpListener, u16), Error> {
    let bound =
        TcpListener::bind(&address).await.and_then(|listener| Ok((listener.local_addr()?.port(), listener)));
    bound.map(|(port, listener)| (listener, port)).map_err(|source| Error::Listen { address, source })
}

/// The id of the member that uses this directory, if it has started.
fn id(directory: &Path) -> Option<u64> {
    let record = Record::read(&Directory::look_at(directory).ok()?).ok()?;
    record.map(|record| record.identity.member.0)
}

impl Demo {
    /// Starts the proxy and the page, and returns the page's URL and the proxy. The first `nodes` slots are the initial
    /// members. Port 0 means any free port.
    pub(super) async fn start(
        slots: &[Slot],
        nodes: usize,
        data: &Path,
        port: u16,
        login: Login,
    ) -> Result<(String, Arc<Proxy>), Error> {
        let random = || getrandom::u64().map_err(Error::Random);
        let proxy = Proxy::new(slots.len(), random()?, true);
        for (slot, Slot { ports: member, .. }) in slots.iter().enumerate() {
            // The initial members get the ids from 1 on.
            if let Some(id) = id(&data.join(&member.name)).or((slot < nodes).then_some(slot as u64 + 1)) {
                proxy.assign(id, slot);
            }
            let (listener, _) = listen(member.peer_address()).await?;
            tokio::spawn(Arc::clone(&proxy).serve(listener, slot, member.proxied_address()));
        }
        let (listener, port) = listen(format!("127.0.0.1:{port}")).await?;
        let secret = format!("{:016x}{:016x}", random()?, random()?);
        let address = format!("http://127.0.0.1:{port}/#{secret}");
        let demo = Arc::new(Demo {
            names: slots.iter().map(|slot| slot.ports.name.clone()).collect(),
            slots: slots.to_vec(),
            proxy: Arc::clone(&proxy),
            faults: watch::Sender::default(),
            writes: AtomicU64::new(0),
            viewers: Viewers::default(),
            port,
            secret,
            login,
        });
        tokio::spawn(demo.serve(listener));
        Ok((address, proxy))
    }

    async fn serve(self: Arc<Demo>, listener: TcpListener) {
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new());
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            let demo = Arc::clone(&self);
            let answer = service_fn(move |request| {
                let demo = Arc::clone(&demo);
                async move { Ok::<_, Infallible>(demo.answer(request).await) }
            });
            tokio::spawn(server.serve_connection(TokioIo::new(stream), answer));
        }
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if !self.is_local(request.headers()) {
            return text(
                StatusCode::FORBIDDEN,
                "this page accepts only local requests from its own origin\n",
            );
        }
        match (request.method(), path.as_str()) {
            (&Method::GET, "/") => {
                file("text/html; charset=utf-8", PAGE.replace("</head>", &format!("{DEMO_TAGS}</head>")))
            }
            (&Method::GET, "/demo.css") => file("text/css; charset=utf-8", include_str!("demo.css")),
            (&Method::GET, "/demo.js") => file("text/javascript; charset=utf-8", include_str!("demo.js")),
            (&Method::GET, "/events") => self.viewers.tell(self.places()),
            (&Method::GET, "/faults") => self.faults(),
            (&Method::GET, path) => files(path).unwrap_or_else(|| text(StatusCode::NOT_FOUND, "not found\n")),
            _ if !self.is_allowed(request.headers()) => {
                text(StatusCode::FORBIDDEN, "open the page with the address that `dkv up` printed\n")
            }
            (&Method::PUT, "/faults") => self.set_faults(request.into_body()).await,
            (&Method::POST, "/spare") => self.add_spare(),
            (&Method::POST, path) => match path.strip_prefix("/write/").and_then(|name| self.member(name)) {
                Some(member) => self.write(member).await,
                None => text(StatusCode::NOT_FOUND, "there is no such member\n"),
            },
            _ => text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n"),
        }
    }

    /// Whether a request is addressed to this server and comes from no other origin.
    fn is_local(&self, headers: &HeaderMap) -> bool {
        let hosts = ["127.0.0.1", "localhost"].map(|name| format!("{name}:{}", self.port));
        let is_here = |host: &str| hosts.iter().any(|known| known == host);
        let field = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
        field(header::HOST).is_some_and(is_here)
            && field(header::ORIGIN).is_none_or(|origin| origin.strip_prefix("http://").is_some_and(is_here))
    }

    /// Whether a request carries the secret.
    fn is_allowed(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        given.and_then(|given| given.strip_prefix("Bearer ")) == Some(&self.secret)
    }

    fn places(&self) -> Vec<events::Place> {
        let members = self.slots.iter().filter(|slot| slot.is_used());
        let place = |Slot { ports, .. }: &Slot| {
            let url = format!("http://{}", ports.client_address());
            let source =
                events::Source::There { urls: Box::new(move || vec![url.clone()]), credentials: None };
            events::Place { name: ports.name.clone(), source }
        };
        members.map(place).collect()
    }

    fn member(&self, name: &str) -> Option<usize> {
        self.slots.iter().position(|slot| slot.ports.name == name && slot.stage() != Stage::Reserved)
    }

    /// Asks for the reserved spare, and returns its name.
    fn add_spare(&self) -> Response<Body> {
        let Some(spare) = self.slots.iter().find(|slot| slot.stage() == Stage::Reserved) else {
            return text(
                StatusCode::CONFLICT,
                "the page adds one spare in a run: restart `dkv up` for another\n",
            );
        };
        spare.stage.send_replace(Stage::Wanted);
        text(StatusCode::OK, &spare.ports.name)
    }

    fn faults(&self) -> Response<Body> {
        file(
            "application/json",
            serde_json::to_string(&*self.faults.borrow()).expect("faults are plain data"),
        )
    }

    /// Parses the body of `PUT /faults`. Returns `None` if it is malformed or names an unknown member.
    fn parse_faults(&self, body: &[u8]) -> Option<Faults> {
        let faults: Faults = serde_json::from_slice(body).ok()?;
        let mut names = faults.apart.iter().chain(&faults.down).chain(&faults.slow);
        names.all(|name| self.member(name).is_some()).then_some(faults)
    }

    /// Applies the requested faults and removes all others.
    async fn set_faults(&self, body: Incoming) -> Response<Body> {
        let body = Limited::new(body, FAULTS_BYTES_MAX).collect().await;
        let Some(faults) = body.ok().and_then(|body| self.parse_faults(&body.to_bytes())) else {
            return text(
                StatusCode::BAD_REQUEST,
                "the body must be a JSON object whose keys apart, down and slow list member names\n",
            );
        };
        self.proxy.set(|from, to| {
            let from = &self.names[from];
            let to = &self.names[to];
            let is_slow = faults.slow.contains(from) || faults.slow.contains(to);
            Some(LinkFaults {
                is_cut: faults.apart.contains(from) != faults.apart.contains(to),
                delay_max: if is_slow { SLOW_LINK_DELAY } else { Duration::ZERO },
                ..LinkFaults::default()
            })
        });
        for Slot { ports, desired, .. } in self.slots.iter().filter(|slot| slot.stage() == Stage::Joined) {
            let wanted = if faults.down.contains(&ports.name) { Desired::Killed } else { Desired::Running };
            desired
                .send_if_modified(|now| *now != Desired::Stopped && std::mem::replace(now, wanted) != wanted);
        }
        self.faults.send_replace(faults);
        self.faults()
    }

    /// Sends a put to a member, as a client would.
    async fn write(&self, member: usize) -> Response<Body> {
        let value = self.writes.fetch_add(1, Ordering::Relaxed).to_string().into_bytes();
        let request = PutRequest { key: KEY.into(), value, ..PutRequest::default() };
        let endpoint = Endpoints::plain(vec![self.slots[member].ports.client_address()]);
        let endpoint = Endpoints { login: self.login.clone(), ..endpoint };
        match submit::<_, PutResponse>(&endpoint, method::kv::PUT, request).await {
            Ok(answer) => {
                let revision = answer.header.unwrap_or_default().revision;
                text(StatusCode::OK, format!("revision {revision}"))
            }
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}
