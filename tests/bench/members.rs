//! Starts members on this machine and calls them. Every benchmark that needs a server starts it with [`Members`].
#![allow(dead_code, reason = "each benchmark is a crate of its own, and uses only a part of this file")]

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, process};

use dkv::api::messages::PutRequest;
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::sleep;
use tokio_stream::StreamExt;
use tonic::Streaming;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A flag of both dkv and etcd, for a benchmark that must not reach the quota.
pub(crate) const LARGE_QUOTA: &str = "--quota-backend-bytes=8000000000";

/// A program with flags that are separated by spaces.
pub(crate) fn command(program: &str, flags: &str) -> Command {
    let mut command = Command::new(program);
    command.args(flags.split_whitespace());
    command
}

/// Members of dkv or etcd. Dropping this kills them and removes their directory.
pub(crate) struct Members {
    /// The standard input and output of each process are pipes.
    pub(crate) processes: Vec<Child>,
    directory: PathBuf,
}

impl Members {
    pub(crate) fn new(name: &str) -> Result<Members> {
        let directory = env::temp_dir().join(format!("dkv-{name}-{}", process::id()));
        fs::create_dir(&directory)?;
        Ok(Members { processes: Vec::new(), directory })
    }

    /// The directory that holds the data and the log output of all members.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The data directory of the member with this client port.
    pub(crate) fn data_dir(&self, port: u16) -> PathBuf {
        self.directory.join(port.to_string())
    }

    /// Where the process at this position writes its log output.
    fn log_file(&self, position: usize) -> PathBuf {
        self.directory.join(format!("{position}.log"))
    }

    /// Starts a cluster of `size` members, with client ports from `port` on. The peer ports follow those.
    ///
    /// `server` returns the command of a member without its name, addresses and data directory.
    pub(crate) fn start(&mut self, size: u16, port: u16, server: impl Fn() -> Command) -> Result<()> {
        let peer_url = |at: u16| format!("http://127.0.0.1:{}", port + size + at);
        let cluster = Vec::from_iter((0..size).map(|at| format!("m{at}={}", peer_url(at)))).join(",");
        for at in 0..size {
            let client = format!("http://127.0.0.1:{}", port + at);
            let peer = peer_url(at);
            let mut member = server();
            member.args(["--name", &format!("m{at}"), "--initial-cluster", &cluster]);
            member.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            member.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            member.arg("--data-dir").arg(self.data_dir(port + at));

            let log = File::create(self.log_file(self.processes.len()))?;
            member.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
            let process = member
                .spawn()
                .map_err(|error| format!("cannot run {}: {error}", member.get_program().display()))?;
            self.processes.push(process);
        }
        Ok(())
    }

    /// Fails with the log output of a member that has ended.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for position in 0..self.processes.len() {
            if let Some(status) = self.processes[position].try_wait()? {
                let log = fs::read_to_string(self.log_file(position))?;
                return Err(format!("a member has ended with {status}:\n{log}").into());
            }
        }
        Ok(())
    }

    /// Connects to the member with this client port, once its cluster has a leader.
    pub(crate) async fn connect(&mut self, port: u16) -> Result<Channel> {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.connect_lazy();
        while call::<()>(channel.clone(), "/etcdserverpb.Auth/AuthStatus", ()).await.is_err() {
            self.check_running()?;
            sleep(Duration::from_millis(100)).await;
        }
        Ok(channel)
    }

    /// Kills all members. Their data stays, so [`Members::start`] restarts them.
    pub(crate) fn kill(&mut self) {
        for mut process in self.processes.drain(..) {
            _ = process.kill().and_then(|()| process.wait());
        }
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        self.kill();
        _ = fs::remove_dir_all(&self.directory);
    }
}

pub(crate) async fn call<O: Message + Default + 'static>(
    channel: Channel,
    method: &'static str,
    request: impl Message + 'static,
) -> Result<O> {
    let mut client = Grpc::new(channel);
    client.ready().await?;
    let path = PathAndQuery::from_static(method);
    Ok(client.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// Watches the keys from `key` up to `end`. Returns when the member has created the watcher.
pub(crate) async fn watch(channel: Channel, key: &str, end: &str) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tonic::Request::new(tokio_stream::once(request).chain(tokio_stream::pending()));
    let mut client = Grpc::new(channel);
    client.ready().await?;
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let mut events = client.streaming(requests, path, ProstCodec::default()).await?.into_inner();
    let first: Option<WatchResponse> = events.message().await?;
    if first.is_none_or(|first| first.canceled) {
        return Err("the member has refused a watch".into());
    }
    Ok(events)
}

pub(crate) fn put(key: String, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes], ..PutRequest::default() }
}

pub(crate) fn report(name: &str, times: impl Iterator<Item = Duration>) {
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    let [median, high, longest] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
    println!("{name}: p50 {median:.1?}, p99 {high:.1?}, max {longest:.1?}");
}
