//! Starts members on this machine and calls them, for the benchmarks beside this file.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, process};

use dkv::api::messages::PutRequest;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::sleep;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Dropping this kills the members.
pub(crate) struct Members {
    pub(crate) processes: Vec<Child>,
    directory: PathBuf,
}

impl Members {
    pub(crate) fn new(name: &str) -> Result<Members> {
        let directory = env::temp_dir().join(format!("dkv-{name}-{}", process::id()));
        fs::create_dir(&directory)?;
        Ok(Members { processes: Vec::new(), directory })
    }

    /// Starts a cluster of three. Its peer ports follow the three client ports from `port` on.
    pub(crate) fn start(&mut self, program: &str, flags: &str, port: u16) -> Result<()> {
        let peer = |at: u16| format!("http://127.0.0.1:{}", port + 3 + at);
        let cluster = [0, 1, 2].map(|at| format!("m{at}={}", peer(at))).join(",");
        for at in 0..3 {
            let client = format!("http://127.0.0.1:{}", port + at);
            let peer = peer(at);
            let line = format!(
                "{flags} --name m{at} --initial-cluster {cluster} --quota-backend-bytes 8000000000 \
                 --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
                 --initial-advertise-peer-urls {peer} --data-dir"
            );
            let mut command = Command::new(program);
            command.args(line.split_whitespace()).arg(self.directory.join((port + at).to_string()));
            self.processes.push(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        Ok(())
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for process in &mut self.processes {
            _ = process.kill().and_then(|()| process.wait());
        }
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

/// Connects once the cluster has a leader.
pub(crate) async fn connect(port: u16) -> Result<Channel> {
    let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.connect_lazy();
    while call::<()>(channel.clone(), "/etcdserverpb.Auth/AuthStatus", ()).await.is_err() {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(channel)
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
