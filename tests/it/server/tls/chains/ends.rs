//! The two ends of a handshake: a server that checks clients, and a command that checks servers.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use dkv::tls::{Credentials, Files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::draft::{Chain, Draft};
use crate::kit::{Guard, Process, Scratch, TIMEOUT, dkv_path, eventually, free_address, isolated};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Product {
    Etcd,
    Dkv,
}

impl Product {
    /// The binary that does the job of this program of etcd.
    fn program(self, of_etcd: &'static str) -> &'static str {
        match self {
            Product::Etcd => of_etcd,
            Product::Dkv => dkv_path(),
        }
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("the runtime starts")
}

/// The files that [`Chain::write`] has written.
pub(super) fn files(directory: &Path, name: &str, authorities: Option<&str>) -> Files {
    Files {
        certificate: directory.join(format!("{name}.crt")),
        key: directory.join(format!("{name}.key")),
        authorities: authorities.map(|file| directory.join(file)),
    }
}

/// A server that needs a certificate from every client.
pub(super) struct Server {
    process: Process,
    address: String,
    runtime: Runtime,
    scratch: Scratch,
}

impl Server {
    /// The server trusts the CAs of all these chains.
    pub(super) fn start<'a>(
        product: Product,
        name: &str,
        chains: impl Iterator<Item = &'a Chain>,
        flags: &[&str],
    ) -> Server {
        let scratch = Scratch::in_memory(name);
        let own = Chain::of("server", &[Draft::authority(), Draft::leaf()]);
        own.write(scratch.path(), "server");
        let trusted: String = chains.map(|chain| chain.trusted.as_str()).collect();
        fs::write(scratch.join("trusted.crt"), trusted + &own.trusted).expect("the disk has space");

        let address = free_address();
        let clients = format!("https://{address}");
        let peers = format!("http://{}", free_address());
        let mut command = isolated(product.program("etcd"), scratch.path());
        if product == Product::Dkv {
            command.arg("serve");
        }
        command.args(["--name=one", "--data-dir=data", "--client-cert-auth"]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.arg(format!("--initial-cluster=one={peers}")).args(flags);
        command.args(["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=trusted.crt"]);
        let process = Process::start("server", &mut command);

        let mut server = Server { process, address, runtime: runtime(), scratch };
        eventually("the server to serve", || {
            server.assert_running();
            server.serves(&own)
        });
        server
    }

    pub(super) fn assert_running(&mut self) {
        self.process.assert_running();
    }

    /// Whether a client with this chain gets an answer.
    pub(super) fn serves(&self, chain: &Chain) -> bool {
        chain.write(self.scratch.path(), "client");
        let files = files(self.scratch.path(), "client", Some("server-ca.crt"));
        let credentials = Credentials::load(files, &[]).expect("the key belongs to the certificate");
        let exchange = async {
            let socket = TcpStream::connect(&self.address).await?;
            socket.set_nodelay(true)?;
            let mut stream = credentials.connect(&self.address, socket).await?;
            stream.write_all(b"GET /version HTTP/1.1\r\nHost: server\r\n\r\n").await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        let answer = self.runtime.block_on(async { timeout(TIMEOUT, exchange).await });
        answer.expect("the server answers, or closes the connection").is_ok()
    }
}

/// Whether a client command completes a handshake with a server that has this chain. The error is what dkv printed.
pub(super) fn trusts_server(
    product: Product,
    directory: &Path,
    chain: &Chain,
    host: &str,
) -> Result<(), String> {
    chain.write(directory, "server");
    let credentials =
        Credentials::load(files(directory, "server", None), &[b"h2"]).expect("the files are valid");
    runtime().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("it listens").port();
        let mut command = isolated(product.program("etcdctl"), directory);
        command.args(["get", "key", "--cacert=server-ca.crt", &format!("--endpoints=https://{host}:{port}")]);
        let errors = fs::File::create(directory.join("errors")).expect("the disk has space");
        let mut client = Guard::spawn(command.stdout(Stdio::null()).stderr(errors));

        let (socket, _) =
            timeout(TIMEOUT, listener.accept()).await.expect("the client connects").expect("it does");
        let accepted = timeout(TIMEOUT, credentials.accept(socket)).await.expect("the handshake ends");
        if accepted.is_ok() {
            return Ok(());
        }
        // etcdctl goes on trying until its timeout.
        if product == Product::Dkv {
            client.wait();
        }
        Err(fs::read_to_string(directory.join("errors")).expect("the file exists"))
    })
}
