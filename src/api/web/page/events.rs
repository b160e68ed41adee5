//! Streams the status of all members as server-sent events.
//!
//! One task per member polls its status and sends an event when it changes. A member that does not respond in
//! time is reported as a fault. The tasks end with their response. They use the client port or the peer port,
//! whichever works: the client port may reject this member's certificate, and the peer port of release 0.1.0
//! lacks the request.
//!
//! ```text
//! event: members    data: ["n1", "n2", "n3"]                       once, at the start
//! event: member     data: {"name": "n1", "status": {…}}            the body of `/status`
//! event: member     data: {"name": "n2", "fault": "…"}
//! ```

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Frame;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use prost::bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::body::Body;

use super::{Reporter, file};
use crate::api::web::probes::{TEXT, text};
use crate::node::links::Links;
use crate::node::transport::rpc;
use crate::raft::NodeId;
use crate::tls::{Credentials, HandshakeError, Stream};

/// Between two questions to a member.
const PERIOD: Duration = Duration::from_millis(100);

/// The pause after a request to the peer port, where each request needs a new connection.
const PEER_PAUSE: Duration = Duration::from_millis(500);

/// Whoever does not answer within this time is unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// More than any answer.
const ANSWER_BYTES_MAX: usize = 1 << 16;

/// As many events wait for whoever listens; then members are asked more slowly.
const WAITING_EVENTS_MAX: usize = 16;

/// As many look at a time: for each of them every member is asked.
const VIEWERS_MAX: usize = 32;

/// A member, and how it is asked.
pub struct Place {
    /// Its name.
    pub name: String,
    /// How it is asked.
    pub source: Source,
}

/// How a member is asked how it is.
#[allow(clippy::large_enum_variant, reason = "release 0.1.0 has published the variants")]
pub enum Source {
    /// It is this one.
    Here(Reporter),
    /// It is another one.
    There {
        /// Those that it has for its clients, as far as they are known when this is called: one that has just started may not
        /// have told any.
        urls: Box<dyn Fn() -> Vec<String> + Send + Sync>,
        /// For those that begin with `https`.
        credentials: Option<Arc<Credentials>>,
    },
}

/// The ways to ask a member for its status.
pub(crate) struct Contact {
    pub(super) place: Place,
    pub(super) peer_port: Option<PeerPort>,
}

impl From<Place> for Contact {
    fn from(place: Place) -> Contact {
        Contact { place, peer_port: None }
    }
}

/// The peer port of another member.
pub(super) struct PeerPort {
    pub(super) links: Links,
    pub(super) cluster: u64,
    pub(super) member: NodeId,
    /// Returns its current peer URLs.
    pub(super) urls: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

/// Those who look at a page, as many as there may be.
pub struct Viewers(Arc<Semaphore>);

impl Default for Viewers {
    fn default() -> Viewers {
        Viewers(Arc::new(Semaphore::new(VIEWERS_MAX)))
    }
}

impl Viewers {
    /// Tells one more how these members are, for as long as he listens.
    #[must_use]
    pub fn tell(&self, members: Vec<Place>) -> Response<Body> {
        self.follow(members.into_iter().map(Contact::from).collect())
    }

    pub(super) fn follow(&self, members: Vec<Contact>) -> Response<Body> {
        let Ok(seat) = Arc::clone(&self.0).try_acquire_owned() else {
            return text(
                StatusCode::SERVICE_UNAVAILABLE,
                TEXT,
                "too many status pages are open: close one and retry\n",
            );
        };
        let (events, waiting) = mpsc::channel(WAITING_EVENTS_MAX);
        let names: Vec<_> = members.iter().map(|member| member.place.name.as_str()).collect();
        events.try_send(event("members", &names)).expect("it is the first");
        let asking = members.into_iter().map(|member| follow(member, events.clone())).collect();
        file("text/event-stream", "").map(|_| Body::new(Events { waiting, _asking: asking, _seat: seat }))
    }
}

/// What is told. Whoever listens no more drops it, and with it all that is done for him.
struct Events {
    waiting: mpsc::Receiver<Bytes>,
    _asking: JoinSet<()>,
    _seat: OwnedSemaphorePermit,
}

impl hyper::body::Body for Events {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.waiting.poll_recv(context).map(|event| event.map(|event| Ok(Frame::data(event))))
    }
}

/// Encodes a server-sent event. Compact JSON has no line breaks, so the data fits on one line.
fn event(kind: &str, data: &impl Serialize) -> Bytes {
    let data = serde_json::to_string(data).expect("an event is valid JSON");
    format!("event: {kind}\ndata: {data}\n\n").into()
}

/// The data of a `member` event.
#[derive(PartialEq, Serialize)]
#[serde(untagged)]
enum MemberEvent<'a> {
    /// The status is passed on unparsed, because the member may run another version.
    Status {
        name: &'a str,
        status: Value,
    },
    Fault {
        name: &'a str,
        fault: String,
    },
}

/// Why a member's status is unavailable. The page shows the message after the member's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatusError {
    #[error("is overloaded")]
    Overloaded,
    #[error("cannot be reached: {}", describe(.0))]
    Unreachable(#[source] io::Error),
    #[error("is not responding")]
    Timeout,
}

fn describe(error: &io::Error) -> String {
    HandshakeError::find(error).map_or_else(|| error.to_string(), |handshake| handshake.to_string())
}

impl Source {
    /// Fetches the member's `/status`.
    async fn status(&self, way: &mut Option<Way>) -> Result<Value, StatusError> {
        let answer = timeout(ANSWER_TIMEOUT, async {
            match self {
                Source::Here(reporter) => reporter.report().await.ok_or(StatusError::Overloaded),
                Source::There { urls, credentials } => {
                    ask(urls, credentials.as_deref(), way).await.map_err(StatusError::Unreachable)
                }
            }
        });
        answer.await.unwrap_or(Err(StatusError::Timeout))
    }
}

impl Contact {
    /// Fetches the member's status once, from its peer port if possible.
    pub(crate) async fn status(&self) -> Result<Value, StatusError> {
        match self.ask_peer_port().await {
            Some(status) => Ok(status),
            None => self.place.source.status(&mut None).await,
        }
    }

    async fn ask_peer_port(&self) -> Option<Value> {
        let PeerPort { links, cluster, member, urls } = self.peer_port.as_ref()?;
        timeout(ANSWER_TIMEOUT, rpc::member_status(links, urls(), *cluster, *member)).await.ok()?
    }
}

async fn follow(contact: Contact, events: mpsc::Sender<Bytes>) {
    let Place { name, source } = &contact.place;
    let (mut told, mut way, mut uses_peer_port) = (None, None, false);
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let status = if uses_peer_port {
            sleep(PEER_PAUSE).await;
            contact.status().await
        } else {
            match source.status(&mut way).await {
                Ok(status) => Ok(status),
                Err(fault) => {
                    (way, uses_peer_port) = (None, true);
                    contact.ask_peer_port().await.ok_or(fault)
                }
            }
        };
        uses_peer_port &= status.is_ok();
        let now = match status {
            Ok(status) => MemberEvent::Status { name, status },
            Err(fault) => MemberEvent::Fault { name, fault: fault.to_string() },
        };
        if told.as_ref() != Some(&now) {
            if events.send(event("member", &now)).await.is_err() {
                return;
            }
            told = Some(now);
        }
    }
}

/// A connection to a member, and the host that it was made to.
type Way = (SendRequest<Empty<Bytes>>, String);

/// Connects to this host, and encrypts the connection if there are credentials for it.
async fn open(host: &str, credentials: Option<&Credentials>) -> io::Result<Stream> {
    let stream = TcpStream::connect(host).await?;
    match credentials {
        Some(credentials) => credentials.connect(host, stream).await,
        None => Ok(Box::new(stream)),
    }
}

/// Connects to the first of these URLs at which somebody answers.
async fn connect(urls: &[String], credentials: Option<&Credentials>) -> io::Result<Way> {
    let mut failed = io::Error::other("its address is not known yet");
    for url in urls {
        let opened = match url.split_once("://") {
            Some(("http", host)) => open(host, None).await.map(|stream| (stream, host)),
            Some(("https", host)) if credentials.is_some() => {
                open(host, credentials).await.map(|stream| (stream, host))
            }
            _ => Err(io::Error::other(format!(
                "cannot connect to {url}: unknown scheme, or this member has no TLS certificate"
            ))),
        };
        match opened {
            Ok((stream, host)) => {
                let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
                // It ends with the sender, or with an error that the sender sees too.
                tokio::spawn(connection);
                return Ok((sender, host.to_owned()));
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Asks another member over the connection that there is, or over a new one.
async fn ask(
    urls: &(dyn Fn() -> Vec<String> + Send + Sync),
    credentials: Option<&Credentials>,
    way: &mut Option<Way>,
) -> io::Result<Value> {
    let (sender, host) = match way {
        Some(way) => way,
        None => way.insert(connect(&urls(), credentials).await?),
    };
    let request = Request::get("/status").header(header::HOST, host.as_str());
    let request = request.body(Empty::new()).map_err(io::Error::other)?;
    sender.ready().await.map_err(io::Error::other)?;
    let answer = sender.send_request(request).await.map_err(io::Error::other)?;
    if answer.status() != StatusCode::OK {
        return Err(io::Error::other(format!("GET /status returned {}", answer.status())));
    }
    let body =
        Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    serde_json::from_slice(&body.to_bytes()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A member at a port of its own.
    async fn member(name: &str) -> (Place, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound");
        let urls = Box::new(move || vec![format!("http://{address}")]);
        let source = Source::There { urls, credentials: None };
        (Place { name: name.to_owned(), source }, listener)
    }

    #[tokio::test]
    async fn one_that_says_nothing_delays_nobody_and_is_left_alone_when_nobody_listens() {
        let ((silent, hears), (well, asked)) = (member("silent").await, member("well").await);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = asked.accept().await {
                while stream.read(&mut [0; 1000]).await.is_ok_and(|count| count > 0) {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":2}").await?;
                }
            }
            io::Result::Ok(())
        });
        let mut body = Viewers::default().tell(vec![silent, well]).into_body();
        let (mut stream, _) = hears.accept().await.expect("it is asked");
        let mut told = String::new();
        while !told.contains(r#"data: {"name":"well","status":{"id":2}}"#) {
            let frame = body.frame().await.expect("it goes on").expect("it does not fail");
            told.push_str(&String::from_utf8_lossy(&frame.into_data().expect("it is data")));
        }
        assert!(told.starts_with("event: members\ndata: [\"silent\",\"well\"]\n\nevent: member\n"), "{told}");
        drop(body);
        let mut question = String::new();
        stream.read_to_string(&mut question).await.expect("the connection ends");
        assert!(question.starts_with("GET /status HTTP/1.1\r\nhost: 127.0.0.1:"), "{question}");
    }

    #[tokio::test]
    async fn so_many_look_at_a_time() {
        let viewers = Viewers::default();
        let mut all: Vec<_> = (0..VIEWERS_MAX).map(|_| viewers.tell(Vec::new())).collect();
        assert!(all.iter().all(|answer| answer.status() == StatusCode::OK));
        assert_eq!(viewers.tell(Vec::new()).status(), StatusCode::SERVICE_UNAVAILABLE);
        all.pop();
        assert_eq!(viewers.tell(Vec::new()).status(), StatusCode::OK);
    }
}
