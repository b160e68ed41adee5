//! `dkv up --demo`: the status page with buttons that break the cluster.
//!
//! The processes are killed with SIGKILL and started again; between them are [links] that are cut and slowed down. The page
//! says what it wants to be broken, and that is made so:
//!
//! ```text
//! PUT /faults   {"apart": ["n1"], "down": [], "slow": ["n3"]}     apart: on the other side of a partition
//! POST /write/n2                                                  has n2 write; answers with what it said
//! ```
//!
//! Whoever may do this knows a secret that stands in the page's address, behind `#`, where browsers send it to nobody. Only
//! this machine is listened to, and no page of another server: not even one whose name has been made to lead here.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::Ipv4Addr;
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
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::body::Body;

use super::{Life, Place};
use crate::api::messages::{PutRequest, PutResponse};
use crate::api::page::events::{self, Viewers};
use crate::api::page::{PAGE, file, files};
use crate::client::{Endpoints, ask};
use crate::node::disk::Directory;
use crate::node::member::Record;
use crate::tools::proxy::{Links, Weather};

/// More than any list of faults.
const FAULTS_BYTES_MAX: usize = 4096;

/// What the links of a slow member add at most, each way.
const SLOWNESS: Duration = Duration::from_millis(250);

/// What the page writes to.
const KEY: &str = "demo";

/// What the status page has here in addition.
const ADDITION: &str = r#"<link rel="stylesheet" href="/demo.css">
<script type="module" src="/demo.js"></script>
"#;

/// What is broken on purpose: members, by their place among all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Faults {
    /// On the other side of a partition.
    apart: BTreeSet<usize>,
    /// Killed.
    down: BTreeSet<usize>,
    /// With slow links.
    slow: BTreeSet<usize>,
}

/// The cluster on its stage.
pub(super) struct Demo {
    names: Vec<String>,
    /// Where clients find the members.
    endpoints: Vec<String>,
    links: Arc<Links>,
    lives: Vec<watch::Sender<Life>>,
    faults: watch::Sender<Faults>,
    writes: AtomicU64,
    viewers: Viewers,
    /// Where the page is served.
    port: u16,
    secret: String,
}

fn text(status: StatusCode, said: impl Into<String>) -> Response<Body> {
    let mut response = file("text/plain; charset=utf-8", said);
    *response.status_mut() = status;
    response
}

async fn listen(port: u16) -> Result<TcpListener, String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    listener.map_err(|error| format!("cannot listen on 127.0.0.1:{port}: {error}"))
}

/// The id of the member whose directory this is. Founders have those from 1 on, also before they have started.
fn id(directory: &Path) -> Option<u64> {
    let record = Record::read(&Directory::look_at(directory).ok()?).ok()?;
    record.map(|record| record.identity.member.0)
}

impl Demo {
    /// Serves the page for these members, whose directories are in `data`, at this port, or at any if it is 0, and returns its address.
    ///
    /// # Errors
    /// A port is in use, or there is no randomness.
    pub(super) async fn begin(
        places: &[Place],
        data: &Path,
        port: u16,
        lives: Vec<watch::Sender<Life>>,
    ) -> Result<String, String> {
        let word = || getrandom::u64().map_err(|error| error.to_string());
        let links = Links::new(places.len(), word()?, true);
        for (at, place) in places.iter().enumerate() {
            links.know(id(&data.join(&place.name)).unwrap_or(at as u64 + 1), at);
            let (before, behind) = (place.peers, format!("127.0.0.1:{}", place.behind_links()));
            tokio::spawn(Arc::clone(&links).serve(listen(before).await?, at, behind));
        }
        let listener = listen(port).await?;
        let port = listener.local_addr().map_err(|error| error.to_string())?.port();
        let secret = format!("{:016x}{:016x}", word()?, word()?);
        let address = format!("http://127.0.0.1:{port}/#{secret}");
        let demo = Arc::new(Demo {
            names: places.iter().map(|place| place.name.clone()).collect(),
            endpoints: places.iter().map(|place| format!("127.0.0.1:{}", place.clients)).collect(),
            links,
            lives,
            faults: watch::Sender::default(),
            writes: AtomicU64::new(0),
            viewers: Viewers::default(),
            port,
            secret,
        });
        tokio::spawn(demo.serve(listener));
        Ok(address)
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
            return text(StatusCode::FORBIDDEN, "this is for this machine alone\n");
        }
        match (request.method(), path.as_str()) {
            (&Method::GET, "/") => {
                file("text/html; charset=utf-8", PAGE.replace("</head>", &format!("{ADDITION}</head>")))
            }
            (&Method::GET, "/demo.css") => file("text/css; charset=utf-8", include_str!("demo.css")),
            (&Method::GET, "/demo.js") => file("text/javascript; charset=utf-8", include_str!("demo.js")),
            (&Method::GET, "/events") => self.viewers.tell(self.places()),
            (&Method::GET, "/faults") => file("application/json", self.faults().to_string()),
            (&Method::GET, path) => {
                files(path).unwrap_or_else(|| text(StatusCode::NOT_FOUND, "there is nothing here\n"))
            }
            _ if !self.is_allowed(request.headers()) => {
                text(StatusCode::FORBIDDEN, "open the page with the address that `dkv up` printed\n")
            }
            (&Method::PUT, "/faults") => self.break_as(request.into_body()).await,
            (&Method::POST, path) => match path.strip_prefix("/write/").and_then(|name| self.member(name)) {
                Some(member) => self.write(member).await,
                None => text(StatusCode::NOT_FOUND, "there is no such member\n"),
            },
            _ => text(StatusCode::METHOD_NOT_ALLOWED, "this cannot be done\n"),
        }
    }

    /// Whether a request is meant for this machine, and comes from no page of another server.
    fn is_local(&self, headers: &HeaderMap) -> bool {
        let hosts = ["127.0.0.1", "localhost"].map(|name| format!("{name}:{}", self.port));
        let is_here = |host: &str| hosts.iter().any(|known| known == host);
        let field = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
        field(header::HOST).is_some_and(is_here)
            && field(header::ORIGIN).is_none_or(|origin| origin.strip_prefix("http://").is_some_and(is_here))
    }

    /// Whether whoever asks knows the secret.
    fn is_allowed(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        given.and_then(|given| given.strip_prefix("Bearer ")) == Some(&self.secret)
    }

    fn places(&self) -> Vec<events::Place> {
        let members = self.names.iter().zip(&self.endpoints);
        let place = |(name, endpoint): (&String, &String)| {
            let url = format!("http://{endpoint}");
            let source =
                events::Source::There { urls: Box::new(move || vec![url.clone()]), credentials: None };
            events::Place { name: name.clone(), source }
        };
        members.map(place).collect()
    }

    fn member(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|known| known == name)
    }

    fn faults(&self) -> Value {
        let faults = self.faults.borrow();
        let names = |members: &BTreeSet<usize>| -> Vec<&String> {
            members.iter().map(|member| &self.names[*member]).collect()
        };
        json!({ "apart": names(&faults.apart), "down": names(&faults.down), "slow": names(&faults.slow) })
    }

    /// The faults that a page wants; nothing if it makes no sense.
    fn wanted(&self, bytes: &[u8]) -> Option<Faults> {
        let wanted: Value = serde_json::from_slice(bytes).ok()?;
        let members = |kind: &str| -> Option<BTreeSet<usize>> {
            wanted.get(kind)?.as_array()?.iter().map(|name| self.member(name.as_str()?)).collect()
        };
        Some(Faults { apart: members("apart")?, down: members("down")?, slow: members("slow")? })
    }

    /// Breaks what should be broken, and mends the rest.
    async fn break_as(&self, body: Incoming) -> Response<Body> {
        let body = Limited::new(body, FAULTS_BYTES_MAX).collect().await;
        let Some(faults) = body.ok().and_then(|body| self.wanted(&body.to_bytes())) else {
            return text(StatusCode::BAD_REQUEST, "these are no lists of members\n");
        };
        self.links.set(|from, to| {
            let is_slow = faults.slow.contains(&from) || faults.slow.contains(&to);
            Some(Weather {
                is_cut: faults.apart.contains(&from) != faults.apart.contains(&to),
                delay_max: if is_slow { SLOWNESS } else { Duration::ZERO },
                ..Weather::default()
            })
        });
        for (member, life) in self.lives.iter().enumerate() {
            let wanted = if faults.down.contains(&member) { Life::Killed } else { Life::Running };
            life.send_if_modified(|now| *now != Life::Over && std::mem::replace(now, wanted) != wanted);
        }
        self.faults.send_replace(faults);
        file("application/json", self.faults().to_string())
    }

    /// Has a member write a number, as any client could.
    async fn write(&self, member: usize) -> Response<Body> {
        let value = self.writes.fetch_add(1, Ordering::Relaxed).to_string().into_bytes();
        let request = PutRequest { key: KEY.into(), value, ..PutRequest::default() };
        let endpoint = Endpoints::plain(vec![self.endpoints[member].clone()]);
        match ask::<_, PutResponse>(&endpoint, "/etcdserverpb.KV/Put", request).await {
            Ok(answer) => {
                let revision = answer.header.unwrap_or_default().revision;
                text(StatusCode::OK, format!("revision {revision}"))
            }
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}
