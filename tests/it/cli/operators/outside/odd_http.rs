//! HTTP/1 servers on loopback that spoil the answers of a correct one. A connection carries one request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::Odd;
use crate::kit::generated::{Generator, rounds};

const STATUSES: &[u16] =
    &[0, 100, 101, 200, 204, 206, 301, 304, 400, 403, 404, 409, 412, 416, 429, 500, 501, 503, 999];

/// The headers that the clients read. None of them names an address.
const HEADERS: &[&str] = &[
    "content-length",
    "content-range",
    "content-range",
    "content-type",
    "content-encoding",
    "transfer-encoding",
    "etag",
    "last-modified",
    "cache-control",
    "x-amz-version-id",
    "x-amz-meta-a",
];

/// Times and names at the ends of their ranges.
const TEXTS: &[&str] = &[
    "0000-01-01T00:00:00Z",
    "9999-12-31T23:59:60Z",
    "+262142-12-31T23:59:59Z",
    "Fri, 31 Dec 9999 23:59:60 -2359",
    "9999-12-31T23-59-60Z-r18446744073709551615-ffffffffffffffff-ffffffffffffffff.backup",
    "197\u{e9}-1-01T00-00-00Z-r0-0-0.backup",
    "&#0;",
    "&#x1;",
    "&#xD800;",
    "&unknown;",
    "<![CDATA[",
    "chunked",
    "gzip",
];

struct Answer {
    status: u16,
    headers: Vec<(String, Vec<u8>)>,
    body: Vec<u8>,
    delivery: Delivery,
}

#[derive(Clone, Copy, Debug)]
enum Delivery {
    Whole,
    /// The connection closes after this share of the bytes, in thousandths.
    Cut(u64),
    WithoutHead,
    EndlessHead,
    EndlessBody,
    Silence,
}

impl Answer {
    fn parse(bytes: &[u8]) -> Option<Answer> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let mut lines = str::from_utf8(&bytes[..end]).ok()?.lines();
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let headers = lines.filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.into())).collect();
        Some(Answer { status, headers, body: bytes[end + 4..].to_vec(), delivery: Delivery::Whole })
    }

    fn remove(&mut self, name: &str) {
        self.headers.retain(|(other, _)| other != name);
    }

    fn set(&mut self, name: &str, value: Vec<u8>) {
        self.remove(name);
        self.headers.push((name.to_owned(), value));
    }

    fn spoil(&mut self, generator: &mut Generator) -> String {
        match generator.random.below(12) {
            0 => {
                self.status = *generator.random.pick(STATUSES);
                format!("status {}", self.status)
            }
            1 => {
                let name = generator.random.pick(HEADERS);
                self.remove(name);
                format!("no {name}")
            }
            2 | 3 => {
                let name = generator.random.pick(HEADERS);
                let value = extreme(generator);
                self.set(name, value.clone());
                format!("{name}: {}", value.escape_ascii())
            }
            4 => {
                let mut numbers = [0, self.body.len().saturating_sub(1) as u64, self.body.len() as u64];
                numbers[generator.random.below(3) as usize] = generator.number();
                numbers[generator.random.below(3) as usize] = generator.number();
                let [first, last, length] = numbers;
                let range = format!("bytes {first}-{last}/{length}");
                self.set("content-range", range.clone().into());
                range
            }
            5..=9 => {
                let change = spoil_body(&mut self.body, generator);
                self.set("content-length", self.body.len().to_string().into());
                change
            }
            _ => {
                let cut = Delivery::Cut(generator.random.below(1000));
                let mut kinds =
                    vec![cut, Delivery::WithoutHead, Delivery::EndlessHead, Delivery::EndlessBody];
                // A client waits 20 s for a silent server, which is too long for the gate.
                kinds.extend((rounds(1) > 1).then_some(Delivery::Silence));
                self.delivery = *generator.random.pick(&kinds);
                format!("{:?}", self.delivery)
            }
        }
    }

    /// An endless answer ends when the client closes the connection.
    fn send(mut self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        if let Delivery::EndlessBody = self.delivery {
            self.remove("content-length");
        }
        let mut head = format!("HTTP/1.1 {:03} X\r\n", self.status).into_bytes();
        for (name, value) in &self.headers {
            head.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
        }
        let whole = [&head[..], b"\r\n", &self.body].concat();
        let (start, repeated) = match self.delivery {
            Delivery::Whole => return stream.write_all(&whole),
            Delivery::Cut(permille) => {
                return stream.write_all(&whole[..whole.len() * permille as usize / 1000]);
            }
            Delivery::WithoutHead => return stream.write_all(&self.body),
            Delivery::Silence => return stream.read_to_end(&mut Vec::new()).map(drop),
            Delivery::EndlessHead => (head, b"a: b\r\n".repeat(1000)),
            Delivery::EndlessBody => (whole, vec![b' '; 64 << 10]),
        };
        stream.write_all(&start)?;
        loop {
            stream.write_all(&repeated)?;
        }
    }
}

fn extreme(generator: &mut Generator) -> Vec<u8> {
    match generator.random.below(7) {
        0 | 1 => generator.number().to_string().into(),
        2 => format!("-{}", generator.number()).into(),
        3 => generator.text(1 << 20).into(),
        4 => generator.bytes(1 << 20),
        _ => generator.random.pick(TEXTS).as_bytes().to_vec(),
    }
}

/// Changes one value of XML or JSON, or the structure around it.
fn spoil_body(body: &mut Vec<u8>, generator: &mut Generator) -> String {
    let is_start = |at: &usize| matches!(body[at - 1], b'>' | b'=') || body[..*at].ends_with(b"\":");
    let starts = Vec::from_iter((1..body.len()).filter(is_start).filter(|at| body[*at] != b'<'));
    let start = if starts.is_empty() { 0 } else { *generator.random.pick(&starts) };
    let end = start + body[start..].iter().take_while(|byte| !b"<,}".contains(byte)).count();
    let value = match generator.random.below(8) {
        0 => {
            body.truncate(start);
            return format!("the body ends at {start}");
        }
        1 => {
            body.extend_from_within(..);
            return "the body comes twice".to_owned();
        }
        2 => generator.random.pick(&["<a>", "[", "{\"a\":"]).repeat(50_000).into(),
        _ => extreme(generator),
    };
    let change = format!("at {start}: {}", value[..value.len().min(100)].escape_ascii());
    body.splice(start..end, value);
    change
}

fn read_request(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut request = head.into_bytes();
    reader.take(length.unwrap_or(0)).read_to_end(&mut request)?;
    Ok(request)
}

fn answer(stream: &mut (impl Read + Write), odd: &Odd, request: &[u8], correct: &[u8]) -> io::Result<()> {
    let mut answer = Answer::parse(correct).ok_or(io::ErrorKind::InvalidData)?;
    let line = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    odd.sometimes(&line.escape_ascii().to_string(), |generator| answer.spoil(generator));
    answer.send(stream)?;
    stream.flush()
}

/// Returns the port.
fn listen(serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("the socket is bound").port();
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(socket));
        }
    });
    port
}

/// Starts a proxy for the server at a URL, and returns its own URL.
pub(super) fn proxy(url: &str, odd: &Odd) -> String {
    let address = url.trim_start_matches("http://").to_owned();
    let odd = odd.clone();
    let port = listen(move |mut client| {
        let request = read_request(&mut client)?;
        let mut server = TcpStream::connect(&address)?;
        server.write_all(&request)?;
        let mut correct = Vec::new();
        server.read_to_end(&mut correct)?;
        answer(&mut client, &odd, &request, &correct)
    });
    format!("http://127.0.0.1:{port}")
}

/// Starts a server with the certificate `a` of this directory, and returns its port. `respond` gives the status and the
/// body of the correct answer to a request.
pub(super) fn serve_over_tls(
    certificates: &Path,
    respond: impl Fn(&str) -> (u16, &'static str) + Clone + Send + 'static,
    odd: &Odd,
) -> u16 {
    let certificate = CertificateDer::from_pem_file(certificates.join("a.crt")).expect("the file is PEM");
    let key = PrivateKeyDer::from_pem_file(certificates.join("a.key")).expect("the file is PEM");
    #[expect(deprecated, reason = "the replacement needs build tools beyond a compiler")]
    let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("the provider has those versions");
    let config = builder.with_no_client_auth().with_single_cert(vec![certificate], key);
    let config = Arc::new(config.expect("the key belongs to the certificate"));
    let odd = odd.clone();
    listen(move |socket| {
        let connection = ServerConnection::new(Arc::clone(&config)).map_err(io::Error::other)?;
        let mut client = StreamOwned::new(connection, socket);
        let request = read_request(&mut client)?;
        let (status, body) = respond(&String::from_utf8_lossy(&request));
        let correct = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        answer(&mut client, &odd, &request, correct.as_bytes())
    })
}
