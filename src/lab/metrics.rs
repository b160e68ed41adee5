//! Reads the metrics of a member of dkv or etcd, without TLS.

use std::io;

use tokio::net::TcpStream;

use crate::server::http1::Connection;

/// The limit on the size of a member's metrics, which take far less.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// One connection to a member. It fails when the member restarts, so all its scrapes come from one process.
pub(super) struct Scraper(Connection);

impl Scraper {
    pub(super) async fn connect(address: &str) -> io::Result<Scraper> {
        let stream = TcpStream::connect(address).await?;
        Connection::over(stream, address).await.map(Scraper)
    }

    /// Returns the metrics in Prometheus's text format.
    pub(super) async fn scrape(&mut self) -> io::Result<String> {
        let body = self.0.get("/metrics", METRICS_BYTES_MAX).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}
