//! Opens gRPC channels to one URL.
//!
//! The TLS of tonic would refuse some certificates that etcd's clients use, so channels use that of [`tls`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, ServiceExt, service_fn};

use super::EndpointError;
use crate::server::tls;

/// The name of HTTP/2 in a TLS handshake.
pub(super) const HTTP2: &[u8] = b"h2";

/// The error for a server that speaks TLS, but not gRPC.
pub(super) const NO_HTTP2: &str = "HTTP/2 was not negotiated";

/// A URL with the settings of its connections.
#[derive(Clone)]
pub(crate) struct Dialer {
    endpoint: Endpoint,
    /// `None` for plain text.
    secure: Option<Secure>,
}

#[derive(Clone)]
struct Secure {
    config: Arc<ClientConfig>,
    url: Uri,
    tcp: HttpConnector,
}

impl Dialer {
    /// An `https` URL needs `config`, and any other ignores it.
    pub(crate) fn new(url: &str, config: Option<Arc<ClientConfig>>) -> Result<Dialer, EndpointError> {
        let invalid = || EndpointError::InvalidAddress(url.to_owned());
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| invalid())?;
        let secure_url = endpoint.uri().clone();
        if secure_url.scheme() != Some(&Scheme::HTTPS) {
            return Ok(Dialer { endpoint, secure: None });
        }
        let config = config.ok_or_else(|| EndpointError::MissingAuthority(url.to_owned()))?;

        // If another crate enables the TLS of tonic, it takes over every `https` URL. So only the requests name that scheme.
        let mut parts = secure_url.clone().into_parts();
        parts.scheme = Some(Scheme::HTTP);
        let plain_url = Uri::from_parts(parts).map_err(|_| invalid())?;
        let endpoint = Endpoint::from(plain_url).origin(secure_url.clone());

        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        Ok(Dialer { endpoint, secure: Some(Secure { config, url: secure_url, tcp }) })
    }

    /// Changes the settings of HTTP/2.
    pub(crate) fn with(self, change: impl FnOnce(Endpoint) -> Endpoint) -> Dialer {
        Dialer { endpoint: change(self.endpoint), ..self }
    }

    /// Limits the time to open the socket. It does not cover the TLS handshake.
    pub(crate) fn connect_timeout(mut self, limit: Duration) -> Dialer {
        match &mut self.secure {
            Some(secure) => secure.tcp.set_connect_timeout(Some(limit)),
            None => self.endpoint = self.endpoint.connect_timeout(limit),
        }
        self
    }

    pub(crate) async fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        let Some(secure) = self.secure.clone() else { return self.endpoint.connect().await };
        self.endpoint.connect_with_connector(service_fn(move |_| secure.clone().open())).await
    }

    /// A channel that connects at its first call.
    pub(crate) fn connect_lazy(&self) -> Channel {
        let Some(secure) = self.secure.clone() else { return self.endpoint.connect_lazy() };
        self.endpoint.connect_with_connector_lazy(service_fn(move |_| secure.clone().open()))
    }
}

impl Secure {
    async fn open(self) -> Result<TokioIo<TlsStream<TcpStream>>, BoxError> {
        let host = self.url.host().unwrap_or_default();
        let name =
            tls::server_name(host).ok_or_else(|| io::Error::other("no certificate can name this host"))?;
        let socket = self.tcp.oneshot(self.url).await?.into_inner();
        let stream = TlsConnector::from(self.config).connect(name, socket).await?;
        if stream.get_ref().1.alpn_protocol() != Some(HTTP2) {
            return Err(NO_HTTP2.into());
        }
        Ok(TokioIo::new(stream))
    }
}
