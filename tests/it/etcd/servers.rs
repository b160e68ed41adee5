//! Starts one etcd member or one dkv member on loopback, and makes gRPC calls.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs, io, process, thread};

use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::programs::program;
use crate::server::free_port;

/// A server that runs until it is dropped.
pub(super) struct Server {
    program: Child,
    directory: PathBuf,
    pub(super) port: u16,
    pub(super) channel: Channel,
}

/// A new directory, in memory if there is one there: nothing here is about disks.
pub(crate) fn new_directory(name: &str) -> PathBuf {
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_path_buf() } else { env::temp_dir() };
    let directory = parent.join(format!("dkv-{name}-{}-{}", process::id(), free_port()));
    fs::create_dir_all(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    directory
}

/// Reads until a line has these words, then on in a thread, so that whoever writes never waits.
pub(crate) fn wait_for(words: &str, output: impl Read + Send + 'static) {
    wait_for_line(words, |line| line.contains(words), output);
}

/// Like [`wait_for`], with a predicate on lines. `words` names the expected line in a failure.
pub(crate) fn wait_for_line(words: &str, matches: impl Fn(&str) -> bool, output: impl Read + Send + 'static) {
    let mut output = BufReader::new(output);
    let mut all = String::new();
    while !all.lines().next_back().is_some_and(&matches) {
        let count = output.read_line(&mut all).unwrap_or_else(|error| panic!("{error}"));
        assert!(count > 0, "it ended before it said {words:?}:\n{all}");
    }
    thread::spawn(move || io::copy(&mut output, &mut io::sink()));
}

impl Server {
    pub(super) fn etcd(flags: &[&str]) -> Server {
        let clients = free_port();
        let peers = free_port();
        let directory = new_directory("etcd");
        let [clients_url, peers_url] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = program("etcd");
        etcd.args(["--name", "one", "--initial-cluster", &format!("one={peers_url}"), "--data-dir"]);
        etcd.arg(&directory).args([
            "--listen-client-urls",
            &clients_url,
            "--advertise-client-urls",
            &clients_url,
        ]);
        etcd.args(["--listen-peer-urls", &peers_url, "--initial-advertise-peer-urls", &peers_url]);
        etcd.args(["--logger", "zap", "--log-outputs", "stderr"]).args(flags);
        let mut program =
            etcd.stderr(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{etcd:?}: {error}"));
        wait_for("serving client traffic", program.stderr.take().expect("it is piped"));
        Server::new(program, directory, clients)
    }

    pub(super) fn dkv(flags: &[&str]) -> Server {
        let clients = free_port();
        let peers = free_port();
        let directory = new_directory("dkv");
        let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
        dkv.args([
            "serve",
            "--name",
            "one",
            "--initial-cluster",
            &format!("one=127.0.0.1:{peers}"),
            "--data-dir",
        ]);
        dkv.arg(&directory).args(["--listen-client-urls", &format!("127.0.0.1:{clients}")]).args(flags);
        let mut program =
            dkv.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{dkv:?}: {error}"));
        wait_for("serves clients on", program.stdout.take().expect("it is piped"));
        Server::new(program, directory, clients)
    }

    fn new(program: Child, directory: PathBuf, port: u16) -> Server {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("it is an address");
        let channel = endpoint.tcp_nodelay(true).connect_lazy();
        Server { program, directory, port, channel }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.program.kill());
        drop(self.program.wait());
        drop(fs::remove_dir_all(&self.directory));
    }
}

pub(super) async fn prepare(channel: Channel, path: &str) -> Result<(Grpc<Channel>, PathAndQuery), Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok((client, PathAndQuery::try_from(path).expect("it is a path")))
}

/// Calls a method of the KV service.
pub(crate) async fn call<I: Message + 'static, O: Message + Default + 'static>(
    channel: Channel,
    method: &str,
    request: I,
) -> Result<O, Status> {
    unary(&channel, &format!("/etcdserverpb.KV/{method}"), request).await
}

pub(crate) async fn unary<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: I,
) -> Result<O, Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    Ok(client.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// Opens a stream with its first request, because etcd sends no response headers before its first response.
pub(super) async fn open<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    first: I,
) -> Result<(UnboundedSender<I>, Streaming<O>), Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    let (requests, receiver) = unbounded_channel();
    requests.send(first).expect("the receiver exists");
    let request = tonic::Request::new(UnboundedReceiverStream::new(receiver));
    Ok((requests, client.streaming(request, path, ProstCodec::default()).await?.into_inner()))
}

/// Sends one request, and returns the stream of responses.
pub(super) async fn responses<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: I,
) -> Result<Streaming<O>, Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    Ok(client.server_streaming(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// The next response of a stream that must not end.
pub(super) async fn next<O>(responses: &mut Streaming<O>) -> Result<O, Status> {
    responses.message().await?.ok_or_else(|| Status::aborted("the stream ended"))
}
