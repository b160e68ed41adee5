//! Starts one etcd member and one dkv member on loopback, and sends requests to them.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs, io, process, thread};

use dkv::api::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, Request, Response,
    ResponseHeader, TxnResponse,
};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::requests;
use crate::server::free_port;

/// What a client is told, with revisions as distances from where the case began, or the code and the words of an error.
pub(super) type Answer = Result<Response, (Code, String)>;

/// A server that runs until it is dropped.
pub(super) struct Server {
    program: Child,
    directory: PathBuf,
    channel: Channel,
    /// The store's revision before the case began at what is to be 1, as in a new store.
    begun: i64,
    /// The store's revision.
    present: i64,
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
    pub(super) fn etcd() -> Server {
        let (clients, peers) = (free_port(), free_port());
        let directory = new_directory("etcd");
        let [clients_url, peers_url] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = Command::new("etcd");
        etcd.args(["--name", "one", "--initial-cluster", &format!("one={peers_url}"), "--data-dir"]);
        etcd.arg(&directory).args([
            "--listen-client-urls",
            &clients_url,
            "--advertise-client-urls",
            &clients_url,
        ]);
        etcd.args(["--listen-peer-urls", &peers_url, "--initial-advertise-peer-urls", &peers_url]);
        etcd.args(["--logger", "zap", "--log-outputs", "stderr"]);
        let mut program =
            etcd.stderr(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{etcd:?}: {error}"));
        wait_for("serving client traffic", program.stderr.take().expect("it is piped"));
        Server::new(program, directory, clients)
    }

    pub(super) fn dkv() -> Server {
        let (clients, peers) = (free_port(), free_port());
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
        dkv.arg(&directory).args(["--listen-client-urls", &format!("127.0.0.1:{clients}")]);
        let mut program =
            dkv.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{dkv:?}: {error}"));
        wait_for("serves clients on", program.stdout.take().expect("it is piped"));
        Server::new(program, directory, clients)
    }

    fn new(program: Child, directory: PathBuf, port: u16) -> Server {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("it is an address");
        let channel = endpoint.tcp_nodelay(true).connect_lazy();
        Server { program, directory, channel, begun: 0, present: 0 }
    }

    /// Removes every key.
    pub(super) async fn begin_anew(&mut self) {
        self.begun = 0;
        let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: false };
        self.ask(&Request::DeleteRange(all)).await.unwrap_or_else(|error| panic!("{error:?}"));
        self.begun = self.present - 1;
    }

    /// Asks for what [`requests`] has drawn.
    pub(super) async fn ask(&mut self, request: &Request) -> Answer {
        let channel = self.channel.clone();
        let answer = match requests::at(self.present, request) {
            Request::Range(range) => {
                call::<_, RangeResponse>(channel, "Range", range).await.map(Response::Range)
            }
            Request::Put(put) => call::<_, PutResponse>(channel, "Put", put).await.map(Response::Put),
            Request::DeleteRange(delete) => call::<_, DeleteRangeResponse>(channel, "DeleteRange", delete)
                .await
                .map(Response::DeleteRange),
            Request::Txn(txn) => call::<_, TxnResponse>(channel, "Txn", txn).await.map(Response::Txn),
        };
        let mut answer = answer.map_err(|status| (status.code(), status.message().to_owned()))?;
        let header = header(&mut answer).as_mut().expect("every answer has a header");
        assert!(header.cluster_id > 0 && header.member_id > 0 && header.raft_term > 0, "{header:?}");
        self.present = header.revision;
        // These are each cluster's own.
        *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
        count_from(self.begun, &mut answer);
        Ok(answer)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.program.kill());
        drop(self.program.wait());
        drop(fs::remove_dir_all(&self.directory));
    }
}

pub(crate) async fn call<I: Message + 'static, O: Message + Default + 'static>(
    channel: Channel,
    method: &str,
    request: I,
) -> Result<O, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path = format!("/etcdserverpb.KV/{method}");
    let path = PathAndQuery::try_from(path).expect("it is a path");
    let codec: ProstCodec<I, O> = ProstCodec::default();
    Ok(client.unary(tonic::Request::new(request), path, codec).await?.into_inner())
}

fn header(response: &mut Response) -> &mut Option<ResponseHeader> {
    match response {
        Response::Range(response) => &mut response.header,
        Response::Put(response) => &mut response.header,
        Response::DeleteRange(response) => &mut response.header,
        Response::Txn(response) => &mut response.header,
    }
}

/// Has every revision in an answer count from `begun`.
fn count_from(begun: i64, response: &mut Response) {
    if let Some(header) = header(response) {
        // In some places etcd tells none.
        header.revision -= if header.revision > 0 { begun } else { 0 };
    }
    let of_key = |kv: &mut KeyValue| {
        kv.create_revision -= begun;
        kv.mod_revision -= begun;
    };
    match response {
        Response::Range(response) => response.kvs.iter_mut().for_each(of_key),
        Response::Put(response) => response.prev_kv.iter_mut().for_each(of_key),
        Response::DeleteRange(response) => response.prev_kvs.iter_mut().for_each(of_key),
        Response::Txn(response) => {
            let responses = response.responses.iter_mut().filter_map(|step| step.response.as_mut());
            responses.for_each(|response| count_from(begun, response));
        }
    }
}
