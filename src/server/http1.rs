//! An HTTP/1 connection to one server. The caller chooses the TLS settings and the timeouts, and nothing is repeated.

use std::error::Error;
use std::io;

use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

use super::outside;

/// Sends requests with bodies of the type `B`, one at a time. Dropping it closes the socket.
pub(crate) struct Connection<B = String> {
    sender: SendRequest<B>,
    host: HeaderValue,
    /// Moves the bytes. Its result is not read: a request in progress gets its error, and a later one "channel closed".
    _driver: JoinSet<()>,
}

impl<B> Connection<B>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    /// Begins HTTP on an open stream. `host` is the `Host` of the requests that name none.
    pub(crate) async fn over<S>(stream: S, host: &str) -> io::Result<Connection<B>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let host = HeaderValue::from_str(host).map_err(io::Error::other)?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        Ok(Connection { sender, host, _driver: JoinSet::from_iter([outside::inherit(driver)]) })
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub(crate) async fn send(&mut self, mut request: Request<B>) -> io::Result<Response<Incoming>> {
        request.headers_mut().entry(header::HOST).or_insert(self.host.clone());
        self.sender.ready().await.map_err(io::Error::other)?;
        self.sender.send_request(request).await.map_err(io::Error::other)
    }

    /// Sends a request, and reads the whole response. A body of more than `bytes_max` is an error.
    pub(crate) async fn fetch(
        &mut self,
        request: Request<B>,
        bytes_max: usize,
    ) -> io::Result<Response<Bytes>> {
        let (head, body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, read(body, bytes_max).await?))
    }
}

impl Connection {
    /// Returns the body of a `GET`. A status other than 200 is an error.
    pub(crate) async fn get(&mut self, path: &str, bytes_max: usize) -> io::Result<Bytes> {
        let request = Request::get(path).body(String::new()).map_err(io::Error::other)?;
        let response = self.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(io::Error::other(format!("GET {path} returned {}", response.status())));
        }
        read(response.into_body(), bytes_max).await
    }
}

async fn read(body: Incoming, bytes_max: usize) -> io::Result<Bytes> {
    let collected = Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?;
    Ok(collected.to_bytes())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    async fn connected() -> (Connection, DuplexStream) {
        let (client, server) = duplex(1024);
        (Connection::over(client, "member:2379").await.expect("the host is valid"), server)
    }

    /// Answers one request, and returns its head.
    async fn answer(server: &mut DuplexStream, status: &str, body: &str) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(server.read_u8().await.expect("the request arrives").into());
        }
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        server.write_all(response.as_bytes()).await.expect("the client listens");
        head
    }

    #[tokio::test]
    async fn requests_share_a_connection_until_it_is_dropped() {
        let (mut connection, mut server) = connected().await;
        for body in ["one", "two"] {
            let (got, head) = tokio::join!(connection.get("/status", 3), answer(&mut server, "200 OK", body));
            assert_eq!(got.expect("the body fits"), body);
            assert_eq!(head, "GET /status HTTP/1.1\r\nhost: member:2379\r\n\r\n");
        }
        drop(connection);
        assert_eq!(server.read(&mut [0]).await.expect("the stream ends"), 0);
    }

    #[tokio::test]
    async fn a_refusal_and_a_long_body_are_errors() {
        let (mut connection, mut server) = connected().await;
        let (got, _) =
            tokio::join!(connection.get("/status", 3), answer(&mut server, "403 Forbidden", "not for you"));
        assert_eq!(got.expect_err("it is refused").to_string(), "GET /status returned 403 Forbidden");

        let (mut connection, mut server) = connected().await;
        let (got, _) = tokio::join!(connection.get("/status", 3), answer(&mut server, "200 OK", "four"));
        assert_eq!(got.expect_err("it is too long").to_string(), "length limit exceeded");
    }
}
