//! Streams the status of all members as server-sent events.
//!
//! One task per member polls its status and sends an event when it changes. A member that does not respond in
//! time is reported as a fault. The tasks end with their response. They use the client port or the peer port,
//! whichever works: the client port may reject this member's certificate, and the peer port of release 0.1.0
//! lacks the request.
//!
//! ```text
//! event: members    data: ["n1", "n2", "n3"]                       at the start, and when the members change
//! event: member     data: {"name": "n1", "status": {…}}            the body of `/status`
//! event: member     data: {"name": "n2", "fault": "…"}
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Response, StatusCode};
use hyper::body::Frame;
use prost::bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::body::Body;

use super::file;
use crate::server::api::member::contact::Contact;
pub use crate::server::api::member::contact::{Place, Source};
use crate::server::api::web::response::{TEXT, text};

/// Between two questions to a member.
const PERIOD: Duration = Duration::from_millis(100);

/// The time between two checks for added and removed members.
const MEMBERS_PERIOD: Duration = Duration::from_secs(1);

/// The pause after a request to the peer port, where each request needs a new connection.
const PEER_PAUSE: Duration = Duration::from_millis(500);

/// As many events wait for whoever listens; then members are asked more slowly.
const WAITING_EVENTS_MAX: usize = 16;

/// As many look at a time: for each of them every member is asked.
const VIEWERS_MAX: usize = 32;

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
        self.follow(members.into_iter().map(Contact::from).collect(), || None)
    }

    /// Streams the status of `members`, and switches to each new list that `changed` returns.
    pub(super) fn follow(
        &self,
        members: Vec<Contact>,
        changed: impl FnMut() -> Option<Vec<Contact>> + Send + 'static,
    ) -> Response<Body> {
        let Ok(seat) = Arc::clone(&self.0).try_acquire_owned() else {
            return text(
                StatusCode::SERVICE_UNAVAILABLE,
                TEXT,
                "too many status pages are open: close one and retry\n",
            );
        };
        let (events, waiting) = mpsc::channel(WAITING_EVENTS_MAX);
        let asking = JoinSet::from_iter([follow_all(members, changed, events)]);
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

async fn follow_all(
    mut members: Vec<Contact>,
    mut changed: impl FnMut() -> Option<Vec<Contact>>,
    events: mpsc::Sender<Bytes>,
) {
    loop {
        let names: Vec<_> = members.iter().map(|member| member.place.name.clone()).collect();
        if events.send(event("members", &names)).await.is_err() {
            return;
        }
        let mut tasks: JoinSet<()> =
            members.into_iter().map(|member| follow(member, events.clone())).collect();
        members = loop {
            sleep(MEMBERS_PERIOD).await;
            if let Some(members) = changed() {
                break members;
            }
        };
        // No event of a removed member may follow the new list.
        tasks.shutdown().await;
    }
}

async fn follow(contact: Contact, events: mpsc::Sender<Bytes>) {
    let name = &contact.place.name;
    let mut told = None;
    let mut way = None;
    let mut uses_peer_port = false;
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let status = if uses_peer_port {
            sleep(PEER_PAUSE).await;
            contact.status().await
        } else {
            match contact.ask_client_port(&mut way).await {
                Ok(status) => Ok(status),
                Err(fault) => {
                    way = None;
                    uses_peer_port = true;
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

#[cfg(test)]
mod tests {
    use std::io;

    use http_body_util::BodyExt;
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
        let (silent, hears) = member("silent").await;
        let (well, asked) = member("well").await;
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
