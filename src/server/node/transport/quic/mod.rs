//! QUIC as a carrier of peer connections: one connection to each peer, and a stream in place of each TCP connection.
//!
//! A stream carries the same handshake and frames as TCP. Streams do not block each other, and bulk streams are sent
//! last. There is no 0-RTT data, which an attacker could replay.
//!
//! The key for stateless resets is derived from the member's private key and address. A restarted member can therefore
//! end the connections of its previous run at once (RFC 9000 §10.3), and its peers need not wait for a timeout.

mod socket;

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::rustls::pki_types::CertificateDer;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime, TransportConfig,
};
use quinn_proto::HashedConnectionIdGenerator;
use ring::hmac;
use tokio::net::lookup_host;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use self::socket::{DATAGRAM_BYTES_MAX, Screened};
use super::links::{self, SILENCE_MAX, TlsMismatch, check_usage};
use crate::server::node::metrics::Counter;
use crate::server::tls::refusals::{self, Ends};
use crate::server::tls::{self, Credentials, Stream};

const PROTOCOL: &[u8] = b"dkv-peer";

/// How long one attempt to connect may take. Attempts begin at most this often.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two attempts to reach a peer that answers only over TCP.
const REDIAL_INTERVAL: Duration = Duration::from_secs(5);

/// The round-trip time that a new connection assumes. The default would take a second to repeat a lost handshake.
const INITIAL_RTT: Duration = Duration::from_millis(30);

/// How many incoming connections may exist, how many may be in their handshake, and how many streams each may have.
const CONNECTIONS_MAX: usize = 512;
const HANDSHAKES_MAX: usize = 128;
const STREAMS_MAX: u32 = 1024;

/// How much a stream may have in flight, and a whole connection. A few full streams leave room for the others.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// What a member's QUIC endpoint has dropped, and how often it was not enough.
#[derive(Debug, Default)]
pub(crate) struct QuicCounters {
    /// Datagrams that belong to no connection of this endpoint.
    pub(crate) stray: Counter,
    /// Datagrams that are larger than any peer sends.
    pub(crate) oversized: Counter,
    /// Datagrams that are not QUIC version 1.
    pub(crate) foreign: Counter,
    /// Incoming connections that were refused, or did not complete their handshake.
    pub(crate) failed_handshakes: Counter,
    /// How often a peer was found to answer only over TCP.
    pub(crate) fallbacks: Counter,
}

/// An incoming stream, and whether its certificate fits.
type Accepted = (links::Incoming, Result<(), TlsMismatch>);

/// A member's UDP port.
pub(super) struct Quic {
    endpoint: Endpoint,
    credentials: Arc<Credentials>,
    transport: Arc<TransportConfig>,
    runtime: Handle,
    /// The peers that are connected or wanted, by address.
    peers: Mutex<HashMap<String, Arc<Route>>>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<Accepted>>,
    pub(super) counters: Arc<QuicCounters>,
}

/// The way to one address.
#[derive(Default)]
struct Route {
    connection: watch::Sender<Option<Connection>>,
    /// TCP has worked since QUIC last did.
    has_used_tcp: AtomicBool,
    /// A whole attempt over QUIC has failed after that.
    lacks_quic: AtomicBool,
}

/// An interest in a peer. The endpoint tries to connect for as long as one exists.
pub(super) struct Wanted {
    route: Arc<Route>,
    connection: watch::Receiver<Option<Connection>>,
}

impl Wanted {
    /// Completes when the peer is connected.
    pub(super) async fn connected(&mut self) -> Connection {
        let is_open =
            |found: &Option<Connection>| found.as_ref().is_some_and(|it| it.close_reason().is_none());
        let found = self.connection.wait_for(is_open).await.expect("the route holds the sender");
        found.clone().expect("it is open")
    }

    /// Opens a stream as soon as the peer is connected.
    pub(super) async fn open(&mut self, priority: i32) -> io::Result<Stream> {
        let (send, receive) = self.connected().await.open_bi().await?;
        send.set_priority(priority)?;
        Ok(Box::new(tokio::io::join(receive, send)))
    }

    /// Whether the peer is known to answer only over TCP.
    pub(super) fn lacks_quic(&self) -> bool {
        self.route.lacks_quic.load(Ordering::Relaxed)
    }

    pub(super) fn note_tcp(&self) {
        self.route.has_used_tcp.store(true, Ordering::Relaxed);
    }
}

fn transport_config() -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(SILENCE_MAX.try_into().ok())
        .keep_alive_interval(Some(SILENCE_MAX / 4))
        .max_concurrent_bidi_streams(STREAMS_MAX.into())
        .max_concurrent_uni_streams(0_u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(CONNECTION_WINDOW_BYTES.into())
        .send_window(CONNECTION_WINDOW_BYTES.into());
    config
}

/// The settings for incoming connections, with the current certificate.
fn server_config(credentials: &Credentials, transport: &Arc<TransportConfig>) -> io::Result<ServerConfig> {
    let mut tls = Arc::unwrap_or_clone(credentials.configs().server);
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.send_tls13_tickets = 0;
    let mut config =
        ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(io::Error::other)?));
    config
        .transport_config(Arc::clone(transport))
        .migration(false)
        .max_incoming(HANDSHAKES_MAX)
        .incoming_buffer_size(16 * u64::from(DATAGRAM_BYTES_MAX));
    Ok(config)
}

impl Quic {
    /// Starts to accept connections on `socket`. `advertised` tells this member from others with the same key.
    pub(super) fn start(
        socket: UdpSocket,
        credentials: Arc<Credentials>,
        advertised: &str,
    ) -> io::Result<Arc<Quic>> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &credentials.configs().secret);
        let derive = |purpose: &str| hmac::sign(&secret, format!("{purpose} {advertised}").as_bytes());
        let id_key = u64::from_le_bytes(std::array::from_fn(|at| derive("ids").as_ref()[at]));
        let mut config =
            EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, derive("resets").as_ref())));
        config
            .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)))
            .supported_versions(vec![socket::VERSION])
            .grease_quic_bit(false)
            .max_udp_payload_size(DATAGRAM_BYTES_MAX)
            .map_err(io::Error::other)?;
        let counters = Arc::<QuicCounters>::default();
        let transport = Arc::new(transport_config());
        let socket = Arc::new(Screened::new(socket, id_key, Arc::clone(&counters))?);
        let server = Some(server_config(&credentials, &transport)?);
        let endpoint = Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime))?;
        let (streams, accepted) = mpsc::channel(HANDSHAKES_MAX);
        let runtime = Handle::current();
        let peers = Mutex::default();
        let accepted = accepted.into();
        let quic = Arc::new(Quic { endpoint, credentials, transport, runtime, peers, accepted, counters });
        tokio::spawn(Arc::clone(&quic).accept_connections(streams));
        Ok(quic)
    }

    /// The next stream that a peer opens.
    pub(super) async fn accept(&self) -> Option<Accepted> {
        self.accepted.lock().await.recv().await
    }

    async fn accept_connections(self: Arc<Self>, streams: mpsc::Sender<Accepted>) {
        let [connections, handshakes] = [CONNECTIONS_MAX, HANDSHAKES_MAX].map(Semaphore::new).map(Arc::new);
        while let Some(incoming) = self.endpoint.accept().await {
            // Under pressure, a sender must first show that it receives at its address.
            if handshakes.available_permits() < HANDSHAKES_MAX / 2 && !incoming.remote_address_validated() {
                drop(incoming.retry());
                continue;
            }
            let permits = [&connections, &handshakes].map(|limit| Arc::clone(limit).try_acquire_owned());
            let [Ok(connection_permit), Ok(handshake_permit)] = permits else {
                self.counters.failed_handshakes.add(1);
                continue;
            };
            let quic = Arc::clone(&self);
            let streams = streams.clone();
            tokio::spawn(async move {
                let port = quic.endpoint.local_addr().map(|own| own.port());
                let ends = port.ok().map(|port| Ends::new(incoming.remote_address(), port));
                let Ok(Some((connection, fit))) = timeout(SILENCE_MAX, quic.handshake(incoming, ends)).await
                else {
                    return quic.counters.failed_handshakes.add(1);
                };
                drop(handshake_permit);
                while let Ok((send, receive)) = connection.accept_bi().await {
                    let stream = Box::new(tokio::io::join(receive, send));
                    if streams.send((links::Incoming { stream, ends }, fit)).await.is_err() {
                        break;
                    }
                }
                drop(connection_permit);
            });
        }
    }

    async fn handshake(
        &self,
        incoming: Incoming,
        ends: Option<Ends>,
    ) -> Option<(Connection, Result<(), TlsMismatch>)> {
        let config = Arc::new(server_config(&self.credentials, &self.transport).ok()?);
        let connected = async { incoming.accept_with(config)?.await }.await;
        if let Err(error @ quinn::ConnectionError::TransportError(_)) = &connected {
            let remedy = "Only members with a certificate from --peer-trusted-ca-file can use this UDP port";
            refusals::log(
                ends,
                &format_args!("QUIC handshake failed: {}", error.to_string().escape_debug()),
                remedy,
            );
        }
        let connection = connected.ok()?;
        let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer>>().ok());
        let fit = check_usage(&self.credentials, chain.as_ref().and_then(|chain| chain.first()), ends);
        Some((connection, fit))
    }

    fn peers(&self) -> MutexGuard<'_, HashMap<String, Arc<Route>>> {
        self.peers.lock().expect("no holder panics")
    }

    /// Begins to connect to `address`, unless it is connected already.
    pub(super) fn want(self: &Arc<Self>, address: &str) -> Wanted {
        let mut peers = self.peers();
        let route = peers.entry(address.to_owned()).or_insert_with(|| {
            let route = Arc::<Route>::default();
            self.runtime.spawn(Arc::clone(self).keep_connected(address.to_owned(), Arc::clone(&route)));
            route
        });
        Wanted { connection: route.connection.subscribe(), route: Arc::clone(route) }
    }

    /// Reconnects to an address for as long as a [`Wanted`] for it exists.
    async fn keep_connected(self: Arc<Self>, address: String, route: Arc<Route>) {
        loop {
            let begun = Instant::now();
            let had_used_tcp = route.has_used_tcp.load(Ordering::Relaxed);
            match timeout(DIAL_TIMEOUT, self.dial(&address)).await {
                Ok(Ok(connection)) => {
                    route.has_used_tcp.store(false, Ordering::Relaxed);
                    if route.lacks_quic.swap(false, Ordering::Relaxed) {
                        tracing::info!("peer {address} answers over QUIC now");
                    }
                    route.connection.send_replace(Some(connection.clone()));
                    connection.closed().await;
                }
                // Otherwise the peer may simply be down.
                _ if had_used_tcp && !route.lacks_quic.swap(true, Ordering::Relaxed) => {
                    self.counters.fallbacks.add(1);
                    tracing::warn!(
                        "peer {address} does not answer over QUIC; falling back to TCP. Check its \
                         --peer-transport, and that UDP reaches its peer port"
                    );
                }
                _ => {}
            }
            let lacks_quic = route.lacks_quic.load(Ordering::Relaxed);
            sleep_until(begun + if lacks_quic { REDIAL_INTERVAL } else { DIAL_TIMEOUT }).await;
            let mut peers = self.peers();
            if route.connection.is_closed() {
                peers.remove(&address);
                return;
            }
        }
    }

    async fn dial(&self, address: &str) -> io::Result<Connection> {
        let has_ipv6 = self.endpoint.local_addr()?.is_ipv6();
        let reachable = lookup_host(address).await?.filter(|found| found.is_ipv4() || has_ipv6);
        // As a listener does, this prefers IPv4.
        let remote: SocketAddr = reachable.min().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let host = tls::host(address).ok_or(io::ErrorKind::InvalidInput)?;
        let mut tls = Arc::unwrap_or_clone(self.credentials.configs().client);
        tls.alpn_protocols = vec![PROTOCOL.to_vec()];
        let mut config =
            ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(io::Error::other)?));
        config.transport_config(Arc::clone(&self.transport));
        Ok(self.endpoint.connect_with(config, remote, &host.to_str()).map_err(io::Error::other)?.await?)
    }
}
