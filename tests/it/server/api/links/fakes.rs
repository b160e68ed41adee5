//! A proxy that can cut a link, and a server that plays a cluster with a wrong clock.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime};
use std::{io, thread};

use dkv::codec::{Wire, from_bytes, to_bytes};
use dkv::geo::Batch;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::body::Body;

/// Serves connections on loopback until it is dropped.
pub(super) struct Listener {
    pub(super) url: String,
    _running: oneshot::Sender<()>,
}

fn listen<F: Future<Output: Send> + Send + 'static>(
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> Listener {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("loopback has free ports");
    let url = format!("http://{}", listener.local_addr().expect("the socket is bound"));
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    let (_running, stopped) = oneshot::channel();
    thread::spawn(move || runtime.block_on(stopped));
    Listener { url, _running }
}

/// While the flag is set, a connection that gets an answer goes silent for good.
pub(super) fn proxy(target: &str) -> (Listener, Arc<AtomicBool>) {
    let target = target.to_owned();
    let is_cut = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_cut);
    (listen(move |stream| forward(stream, target.clone(), Arc::clone(&is_cut))), flag)
}

async fn forward(mut client: TcpStream, target: String, is_cut: Arc<AtomicBool>) -> io::Result<u64> {
    let mut server = TcpStream::connect(target).await?;
    let (mut requests, mut to_client) = client.split();
    let (mut answers, mut to_server) = server.split();
    let answering = async {
        let mut buffer = vec![0; 1 << 16];
        let mut was_cut = false;
        while let count @ 1.. = answers.read(&mut buffer).await? {
            was_cut |= is_cut.load(Ordering::SeqCst);
            to_client.write_all(if was_cut { &[] } else { &buffer[..count] }).await?;
        }
        Ok(0)
    };
    tokio::select! {
        outcome = tokio::io::copy(&mut requests, &mut to_server) => outcome,
        outcome = answering => outcome,
    }
}

/// A cluster without keys, whose clock is ahead by the given seconds. With `None` it lacks the service, as etcd does.
pub(super) fn cluster(skew_seconds: Option<Arc<AtomicI64>>) -> Listener {
    listen(move |stream| {
        let skew_seconds = skew_seconds.clone();
        let service = hyper::service::service_fn(move |request| {
            answer(request, skew_seconds.as_ref().map(|skew| skew.load(Ordering::SeqCst)))
        });
        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service)
    })
}

pub(super) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().expect("1970 has passed")
}

async fn answer(request: Request<Incoming>, skew_seconds: Option<i64>) -> Result<Response<Body>, Infallible> {
    let is_hello = request.uri().path() == "/dkv.Geo/Hello";
    let body = request.into_body().collect().await.expect("the request arrives").to_bytes();
    let Some(skew) = skew_seconds else {
        return Ok(tonic::Status::unimplemented("unknown service").into_http());
    };
    let clock = (now().as_micros() as u64).saturating_add_signed(skew * 1_000_000);
    // prost treats a number or a byte string as a message with that field 1. Both replies have the clock in field 2.
    let mut message = if is_hello {
        7u64.encode_to_vec()
    } else {
        let pull: Vec<u8> = Message::decode(&body[5..]).expect("the message decodes");
        let mut batch: Batch = from_bytes(&[0; Batch::MIN_BYTES]).expect("zeros are an empty batch");
        batch.pull = from_bytes(&pull).expect("the message decodes");
        batch.clock = clock;
        to_bytes(&batch).encode_to_vec()
    };
    prost::encoding::uint64::encode(2, &clock, &mut message);
    let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    Ok(Response::new(Body::new(Full::new(Bytes::from(framed)).with_trailers(async { Some(Ok(trailers)) }))))
}
