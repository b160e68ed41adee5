//! A single member of etcd or of dkv, with a gRPC channel to it.

use std::process::Stdio;

use tonic::transport::{Channel, Endpoint};

use crate::kit::programs::program;
use crate::kit::{
    Guard, Scratch, await_latest_level, await_line, await_ready, dkv, dkv_line, free_port, succeed,
};

/// A server that runs until it is dropped.
pub(super) struct Server {
    _process: Guard,
    _directory: Scratch,
    /// The etcd that this server follows.
    _source: Option<Box<Server>>,
    pub(super) port: u16,
    pub(super) channel: Channel,
}

impl Server {
    pub(super) fn etcd(flags: &[&str]) -> Server {
        let clients = free_port();
        let peers = free_port();
        let directory = Scratch::in_memory("etcd");
        let [clients_url, peers_url] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = program("etcd");
        etcd.args(["--name", "one", "--initial-cluster", &format!("one={peers_url}"), "--data-dir"]);
        etcd.arg(directory.path()).args([
            "--listen-client-urls",
            &clients_url,
            "--advertise-client-urls",
            &clients_url,
        ]);
        etcd.args(["--listen-peer-urls", &peers_url, "--initial-advertise-peer-urls", &peers_url]);
        etcd.args(["--logger", "zap", "--log-outputs", "stderr"]).args(flags);
        let mut process = Guard::spawn(etcd.stderr(Stdio::piped()));
        let log = process.0.stderr.take().expect("the output is piped");
        await_line(log, "serving client traffic").unwrap_or_else(|log| panic!("etcd did not start:\n{log}"));
        Server::new(process, directory, clients)
    }

    pub(super) fn dkv(flags: &[&str]) -> Server {
        let clients = free_port();
        let peers = free_port();
        let directory = Scratch::in_memory("dkv");
        let mut dkv = dkv(&[
            "serve",
            "--name",
            "one",
            "--initial-cluster",
            &format!("one=127.0.0.1:{peers}"),
            "--data-dir",
        ]);
        dkv.arg(directory.path()).args(["--listen-client-urls", &format!("127.0.0.1:{clients}")]).args(flags);
        let mut process = Guard::spawn(dkv.stdout(Stdio::piped()));
        process.await_output("serves clients on").expect("dkv starts");
        Server::new(process, directory, clients)
    }

    /// A member of dkv in the middle of a takeover.
    pub(super) fn follower() -> Server {
        let source = Server::etcd(&[]);
        let server = Server::dkv(&[]);
        let line =
            format!("takeover start --from 127.0.0.1:{} --endpoints 127.0.0.1:{}", source.port, server.port);
        await_ready(server.port);
        await_latest_level(server.port);
        succeed(&mut dkv_line(&line));
        Server { _source: Some(Box::new(source)), ..server }
    }

    fn new(process: Guard, directory: Scratch, port: u16) -> Server {
        let endpoint =
            Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("the address is valid");
        let channel = endpoint.tcp_nodelay(true).connect_lazy();
        Server { _process: process, _directory: directory, _source: None, port, channel }
    }
}
