//! The body of a request, together with what its connection contributes to the call.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use http_body_util::combinators::BoxBody;
use hyper::body::{Body, Bytes, Frame, Incoming};
use tonic::Status;

use super::budget::Share;
use super::inbound::Inbound;
use crate::core::auth::Caller;
use crate::server::tls::ClientName;

/// The client at the other end of a connection.
#[derive(Default)]
pub(crate) struct Remote {
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) uses_tls: bool,
    /// The name in its certificate, if certificates name users.
    pub(crate) certificate: Option<Arc<str>>,
    /// The user of that name.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whether it has tried to log in as a user with the role `root`, and has not succeeded since.
    pub(crate) has_tried_root: AtomicBool,
}

impl Remote {
    pub(crate) fn new(address: Option<SocketAddr>, uses_tls: bool, name: Option<ClientName>) -> Remote {
        let certificate = name.map(|ClientName(name)| name);
        let caller = certificate.as_ref().map(|name| Arc::new(Caller::Certificate(name.to_string())));
        Remote { address, uses_tls, certificate, caller, has_tried_root: AtomicBool::new(false) }
    }
}

/// The bytes of a request: from a connection, or from the JSON gateway.
enum Frames {
    Http1(Incoming),
    Http2(Inbound),
    Transcoded(BoxBody<Bytes, Status>),
}

/// The body of a request. It carries the connection's share, because an extension would cost three allocations.
pub(crate) struct RequestBody {
    pub(crate) share: Arc<Share>,
    frames: Frames,
}

impl RequestBody {
    pub(crate) fn of_http1(share: Arc<Share>, frames: Incoming) -> RequestBody {
        RequestBody { share, frames: Frames::Http1(frames) }
    }

    pub(crate) fn of_http2(share: Arc<Share>, frames: Inbound) -> RequestBody {
        RequestBody { share, frames: Frames::Http2(frames) }
    }

    pub(crate) fn transcoded(share: Arc<Share>, frames: BoxBody<Bytes, Status>) -> RequestBody {
        RequestBody { share, frames: Frames::Transcoded(frames) }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut self.frames {
            Frames::Http1(frames) => Pin::new(frames).poll_frame(context).map_err(Into::into),
            Frames::Http2(frames) => Pin::new(frames).poll_frame(context).map_err(Into::into),
            Frames::Transcoded(frames) => Pin::new(frames).poll_frame(context).map_err(Into::into),
        }
    }
}
