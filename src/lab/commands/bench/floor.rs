//! `dkv bench floor`, a hidden command: the server without consensus and disk that `dkv bench compare` starts.

use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::process::ExitCode;

use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::cli::output::{FAILED, fail};
use crate::server::embed::config::engine::size_in;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Port on 127.0.0.1
    #[arg(long)]
    port: u16,
    /// Number of threads, as for `dkv serve`
    #[arg(long)]
    threads: Option<NonZeroU16>,
    /// Size of the value in each response, in bytes
    #[arg(long, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
}

/// Serves until standard input ends, which it does when the parent exits.
pub(super) async fn run(&Arguments { port, threads, value_bytes }: &Arguments) -> ExitCode {
    let (sender, input_ended) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let serve = async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        crate::server::api::floor::serve(listener, threads, value_bytes as usize).await
    };
    tokio::select! {
        Err(error) = serve => fail(FAILED, &format!("cannot serve on port {port}: {error}")),
        _ = input_ended => ExitCode::SUCCESS,
    }
}
