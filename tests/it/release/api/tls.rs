//! Uses `dkv::tls` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::Debug;
use std::path::PathBuf;

use dkv::tls::{
    Connection, Credentials, EXPIRED, Files, Stream, explain, is_for_servers, is_same_authority, is_spoken,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;

// tls::Connection
fn connection_blanket(this: impl AsyncRead + AsyncWrite + Unpin + Send) -> impl Connection { this }

// tls::Credentials
fn credentials_traits(this: Credentials) -> impl Send + Sync { this }
fn credentials_read(files: Files, protocols: &'static [&'static [u8]]) -> Result<Credentials, String> {
    Credentials::read(files, protocols)
}
fn credentials_accept(this: &Credentials, stream: TcpStream)
    -> impl Future<Output = std::io::Result<(Stream, Option<CertificateDer<'static>>)>> + Send
{
    Credentials::accept(this, stream)
}
fn credentials_connect(this: &Credentials, address: &str, stream: TcpStream)
    -> impl Future<Output = std::io::Result<Stream>> + Send
{
    Credentials::connect(this, address, stream)
}

// tls::EXPIRED
const _: [&str; 2] = EXPIRED;

// tls::Files
fn files_literal(certificate: PathBuf, key: PathBuf, authorities: Option<PathBuf>) -> Files {
    Files { certificate, key, authorities }
}
fn files_traits(this: Files) -> impl Clone + Debug + Eq + Send + Sync { this }

// tls::Stream
fn stream_alias(this: Stream) -> Box<dyn Connection> { this }

// tls::explain
fn call_explain(error: &(dyn std::error::Error + 'static)) -> Option<String> { explain(error) }

// tls::is_for_servers
fn call_is_for_servers(certificate: &CertificateDer<'_>) -> bool { is_for_servers(certificate) }

// tls::is_same_authority
fn call_is_same_authority(one: &str, other: &str) -> bool { is_same_authority(one, other) }

// tls::is_spoken
fn call_is_spoken(stream: &TcpStream) -> impl Future<Output = std::io::Result<bool>> + Send {
    is_spoken(stream)
}
