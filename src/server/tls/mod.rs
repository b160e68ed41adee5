//! TLS for clients and peers: this end's certificate, and the CAs that it trusts.
//!
//! Certificates and keys are PEM files. A thread reloads them when they change, so they can be replaced while a server runs
//! and a stuck file delays no handshake.
//!
//! `x509` has the rules for certificates.
//!
//! Left out: OCSP, and keys that are not in files.

mod error;
pub(crate) mod expiry;
mod files;
mod issue;
mod keys;
mod names;
mod policy;
pub(crate) mod refusals;
pub(crate) mod suites;
pub(crate) mod text;
mod turns;
mod verifier;
pub(crate) mod x509;

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use self::error::{CredentialsError, EXPIRED, HandshakeError, explain};
use self::files::Stamp;
pub(crate) use self::files::{certificates, read as read_file, read_pem, system_authorities};
pub(crate) use self::issue::certificate_parameters;
pub(crate) use self::keys::{Identity, complete_curve_key};
pub(crate) use self::names::{AllowedNames, ClientName, names_host};
pub(crate) use self::policy::{KeyPair, Policy};
use self::refusals::Ends;
use self::turns::in_turns;
pub(crate) use self::verifier::Outgoing;

use crate::server::threads;

/// How often the files are examined for a change.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often the files are reloaded even if their metadata shows no change.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The first byte of a connection on which TLS is spoken (RFC 8446 §5.1). Neither HTTP nor members begin with it.
pub(crate) const HANDSHAKE: u8 = 22;

/// A connection, encrypted or not.
pub type Stream = Box<dyn Connection>;

/// A bidirectional byte stream.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

/// Whether an incoming connection starts with a TLS handshake. Waits for the first byte without consuming it.
///
/// # Errors
/// The connection failed or closed before its first byte.
pub async fn is_spoken(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(first[0] == HANDSHAKE) }
}

/// The paths of a certificate, its key and the trusted CAs. All are PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate to present, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs to trust. If set, incoming connections must present a certificate. If `None`, they need none,
    /// and outgoing connections trust no server.
    pub authorities: Option<PathBuf>,
}

/// What both ends of connections need.
#[derive(Clone)]
pub(crate) struct Configs {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    /// A hash of the private key: a secret that survives a restart.
    pub(crate) secret: [u8; 32],
    /// Whether incoming connections must present a certificate.
    pub(crate) verifies_clients: bool,
    /// Whether a peer may present a certificate that is for clients only.
    pub(crate) admits_client_only: bool,
    /// Why the peers would refuse this end. Established connections hide that until a restart.
    pub(crate) warning: Option<String>,
    /// Keeps the dates of these contents in the log and the metrics.
    _periods: Arc<[expiry::Validity]>,
}

/// The last valid content of the files.
struct Loaded {
    configs: Configs,
    /// When a reload last ended, or was reported as stuck.
    checked_at: Instant,
}

/// The thread that reloads the files of some [`Credentials`].
struct Reloader {
    files: Files,
    policy: Policy,
    protocols: &'static [&'static [u8]],
    loaded: Arc<Mutex<Loaded>>,
}

impl Reloader {
    /// Reloads the files when they no longer match `stamps`, and at least once per `interval`.
    fn run(self, mut stamps: Vec<Stamp>, interval: Duration, stopped: &mpsc::Receiver<()>) {
        let mut read_at = Instant::now();
        while stopped.recv_timeout(POLL_INTERVAL.min(interval)) == Err(RecvTimeoutError::Timeout) {
            let current = self.policy.stamps(&self.files);
            let has_changed = current != stamps;
            if has_changed || read_at.elapsed() >= interval {
                stamps = current;
                read_at = Instant::now();
                self.reload(has_changed);
            }
        }
    }

    fn reload(&self, has_changed: bool) {
        // Every handshake takes the lock, and a read may hang. So the files are read first.
        let read = self.policy.read(&self.files, self.protocols);
        if let Err(error) = &read {
            tracing::warn!("{error}; the previous files stay in use");
        }
        let mut loaded = self.loaded.lock().expect("the lock is not poisoned");
        loaded.checked_at = Instant::now();
        let Ok(configs) = read else { return };
        if let Some(warning) = &configs.warning {
            tracing::warn!("{warning}");
        }
        loaded.configs = configs;
        if has_changed {
            tracing::info!(
                "reloaded {} and the other TLS files of its port",
                self.files.certificate.display()
            );
        }
    }
}

/// A certificate with its key, and the trusted CAs. The files are reloaded when they change. If a reload fails,
/// the previous contents stay in use.
pub struct Credentials {
    certificate: PathBuf,
    /// See [`Policy::names_users`].
    pub(crate) names_users: bool,
    /// Whether the port also serves clients that do not use TLS.
    pub(crate) allows_plain_text: bool,
    loaded: Arc<Mutex<Loaded>>,
    /// Dropping this ends the reloading thread.
    _stop: mpsc::Sender<()>,
}

impl Credentials {
    /// Like [`Credentials::load`], but returns the error as a message.
    ///
    /// # Errors
    /// See [`Credentials::load`].
    pub fn read(files: Files, protocols: &'static [&'static [u8]]) -> Result<Credentials, String> {
        Credentials::load(files, protocols).map_err(|error| error.to_string())
    }

    /// Loads the files. `protocols` are offered in ALPN.
    ///
    /// # Errors
    /// A file is unreadable or malformed, or the key does not match the certificate.
    pub fn load(files: Files, protocols: &'static [&'static [u8]]) -> Result<Credentials, CredentialsError> {
        Credentials::load_with(files, Policy::default(), protocols)
    }

    /// Like [`Credentials::load`], with further settings.
    pub(crate) fn load_with(
        files: Files,
        policy: Policy,
        protocols: &'static [&'static [u8]],
    ) -> Result<Credentials, CredentialsError> {
        // A port without a CA asks for no certificate, and the checks of the flags refuse these settings for it.
        if files.authorities.is_none() {
            assert_eq!(policy.names, AllowedNames::Any, "nothing would check the names");
            assert!(policy.revocation_list.is_none(), "nothing would check the revocation list");
        }
        Credentials::load_every(RELOAD_INTERVAL, files, policy, protocols)
    }

    fn load_every(
        interval: Duration,
        files: Files,
        policy: Policy,
        protocols: &'static [&'static [u8]],
    ) -> Result<Credentials, CredentialsError> {
        // A file may change while it is read. With the stamps from before the read, the reloader notices that.
        let stamps = policy.stamps(&files);
        let configs = policy.read(&files, protocols)?;
        let loaded = Arc::new(Mutex::new(Loaded { configs, checked_at: Instant::now() }));
        let certificate = files.certificate.clone();
        let names_users = policy.names_users;

        let (stop, stopped) = mpsc::channel();
        let reloader = Reloader { files, policy, protocols, loaded: Arc::clone(&loaded) };
        threads::spawn("certificates", move || reloader.run(stamps, interval, &stopped))
            .map_err(CredentialsError::Thread)?;
        Ok(Credentials { certificate, names_users, allows_plain_text: false, loaded, _stop: stop })
    }

    /// The same credentials, for another port.
    pub(crate) fn for_port(&self, allows_plain_text: bool) -> Credentials {
        let certificate = self.certificate.clone();
        let loaded = Arc::clone(&self.loaded);
        Credentials { certificate, allows_plain_text, loaded, _stop: self._stop.clone(), ..*self }
    }

    /// The last valid content of the files.
    pub(crate) fn configs(&self) -> Configs {
        let mut loaded = self.loaded.lock().expect("the lock is not poisoned");
        if loaded.checked_at.elapsed() > 2 * RELOAD_INTERVAL {
            loaded.checked_at = Instant::now();
            let path = self.certificate.display();
            tracing::warn!(
                "reloading {path}, its key or its CA file is stuck; the previous files stay in use"
            );
        }
        loaded.configs.clone()
    }

    /// Performs the server side of a TLS handshake. Returns the stream, and the client's certificate if one
    /// is required. Logs a rejected handshake.
    ///
    /// # Errors
    /// One end does not trust the other's certificate, or the connection closed.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(Stream, Option<CertificateDer<'static>>)> {
        self.accept_on(Ends::of(&stream), Box::new(stream)).await
    }

    /// Like [`Credentials::accept`], on any stream. A refusal is logged only if `ends` is given.
    pub(crate) async fn accept_on(
        &self,
        ends: Option<Ends>,
        stream: Stream,
    ) -> io::Result<(Stream, Option<CertificateDer<'static>>)> {
        let accepted = in_turns(TlsAcceptor::from(self.configs().server).accept(stream)).await;
        let stream = accepted.inspect_err(|error| {
            // A connection that merely ends, such as a TCP probe, is not a refusal.
            if let Some(error) = error.get_ref().and_then(|error| error.downcast_ref()) {
                refusals::log_handshake(ends, error);
            }
        })?;
        let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first().cloned());
        Ok((Box::new(stream), shown))
    }

    /// Performs the client side of a TLS handshake. `address` is `host:port`, and the server's certificate
    /// must name that host.
    ///
    /// # Errors
    /// The server's certificate is not trusted, or the server does not use TLS. If the server rejects the
    /// client certificate, the error may appear only at the first read.
    pub async fn connect(&self, address: &str, stream: TcpStream) -> io::Result<Stream> {
        self.connect_on(address, stream).await
    }

    /// Like [`Credentials::connect`], on any stream.
    pub(crate) async fn connect_on(
        &self,
        address: &str,
        stream: impl Connection + 'static,
    ) -> io::Result<Stream> {
        let host = host(address).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Box::new(TlsConnector::from(self.configs().client).connect(host, stream).await?))
    }
}

/// The host of an address with a port, as certificates name it.
pub(crate) fn host(address: &str) -> Option<ServerName<'static>> {
    server_name(address.rsplit_once(':').map_or(address, |(host, _)| host))
}

/// A host as certificates name it. An IPv6 address may have brackets.
pub(crate) fn server_name(host: &str) -> Option<ServerName<'static>> {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).ok()
}

/// Whether a certificate's extended key usage allows server authentication (RFC 5280 §4.2.1.12). A
/// certificate without that extension allows it.
#[must_use]
pub fn is_for_servers(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.any || usage.value.server_auth,
        Ok(None) => true,
        Err(_) => false,
    }
}

/// Whether two PEM certificates describe the same CA, with the same subject and public key.
#[must_use]
pub fn is_same_authority(one: &str, other: &str) -> bool {
    let (Some(one), Some(other)) = (trust_anchor(one), trust_anchor(other)) else { return false };
    one == other
}

fn trust_anchor(pem: &str) -> Option<TrustAnchor<'static>> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let mut store = RootCertStore::empty();
    store.add(certificate).ok()?;
    store.roots.pop()
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Writes a certificate for this host that nobody but itself vouches for.
    fn issue(files: &Files, host: &str) {
        let issued = rcgen::generate_simple_self_signed([host.to_owned()]).expect("it is a host");
        fs::write(&files.certificate, issued.cert.pem()).expect("there is room");
        fs::write(&files.key, issued.signing_key.serialize_pem()).expect("there is room");
    }

    /// Sends a letter from one end to the other.
    async fn talk(to: &Credentials, from: &Credentials) -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let accept = async {
            let (mut stream, _) = to.accept(listener.accept().await?.0).await?;
            assert_eq!(stream.read_u8().await?, b'a');
            Ok(())
        };
        let connect = async {
            let mut stream = from.connect(&address, TcpStream::connect(&address).await?).await?;
            stream.write_u8(b'a').await?;
            stream.flush().await?;
            Ok::<_, io::Error>(stream)
        };
        let (accepted, connected) = tokio::join!(accept, connect);
        connected?;
        accepted
    }

    fn reloading(files: &Files) -> Credentials {
        Credentials::load_every(Duration::from_millis(1), files.clone(), Policy::default(), &[])
            .expect("the files are valid")
    }

    /// Waits for the end of two reloads, because the first may have begun before the files changed.
    fn await_reload(credentials: &Credentials) {
        for _ in 0..2 {
            let start = Instant::now();
            while credentials.loaded.lock().expect("the lock is not poisoned").checked_at <= start {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    #[tokio::test]
    async fn a_stuck_file_delays_no_handshake() {
        let directory = env::temp_dir().join(format!("dkv-stuck-credentials-{}", process::id()));
        fs::create_dir_all(&directory).expect("there is room");
        let [certificate, key, fifo] = ["crt", "key", "fifo"].map(|kind| directory.join(kind));
        let files = Files { authorities: Some(certificate.clone()), certificate, key };
        issue(&files, "127.0.0.1");
        let credentials = reloading(&files);
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("there is room");
        fs::rename(&fifo, &files.key).expect("both are in one directory");
        // Opening returns once the reload has opened the other end. The reload then waits for data.
        let _writer = fs::File::options().write(true).open(&files.key).expect("the pipe exists");
        talk(&credentials, &credentials).await.expect("the previous files stay in use");
        fs::remove_dir_all(directory).expect("it is there");
    }

    #[tokio::test]
    async fn certificates_can_be_replaced_while_they_are_used() {
        let directory = env::temp_dir().join(format!("dkv-credentials-{}", process::id()));
        fs::create_dir_all(&directory).expect("there is room");
        let [certificate, key] = ["crt", "key"].map(|kind| directory.join(kind));
        let files = Files { authorities: Some(certificate.clone()), certificate, key };
        issue(&files, "127.0.0.1");
        // A client keeps what it has read, because its reloading thread is stopped.
        let read = || Credentials {
            _stop: mpsc::channel().0,
            ..Credentials::read(files.clone(), &[]).expect("they make sense")
        };
        let server = reloading(&files);
        let before = read();
        talk(&server, &before).await.expect("both have the same");

        issue(&files, "127.0.0.1");
        await_reload(&server);
        talk(&server, &read()).await.expect("both have the new one");
        let refused = talk(&server, &before).await.expect_err("it is not believed any more");
        assert!(explain(&refused).is_some_and(|reason| reason.contains("certificate")), "{refused}");

        let new = read();
        fs::write(&files.key, "nonsense").expect("there is room");
        await_reload(&server);
        talk(&server, &new).await.expect("the last one that made sense is used");
        let error = Credentials::read(files.clone(), &[]).err().expect("there is no key");
        assert!(error.ends_with("contains no PEM private key"), "{error}");
        let error = Credentials::load(files.clone(), &[]).err();
        assert!(matches!(error, Some(CredentialsError::NoKey(path)) if path == files.key));
        fs::remove_dir_all(directory).expect("it is there");
    }

    #[test]
    fn hosts_are_found_in_addresses() {
        assert_eq!(host("[::1]:2380"), ServerName::try_from("::1").ok());
        assert_eq!(host("a.example:2380"), ServerName::try_from("a.example").ok());
        assert_eq!(host("no host:1"), None);
    }
}
