//! The signals that would end the process before it has released its lock.

use std::future::poll_fn;
use std::task::Poll;
use std::{fs, io};

use nix::sys::signal::Signal;
use tokio::signal::unix::{self, SignalKind};

pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn listen() -> io::Result<Signals> {
        let mut signals = vec![Signal::SIGINT, Signal::SIGTERM, Signal::SIGQUIT];
        // A handler would undo `nohup`, for the command too.
        if !ignores_hangup()? {
            signals.push(Signal::SIGHUP);
        }
        let listen = |signal| Ok((signal, unix::signal(SignalKind::from_raw(signal as i32))?));
        signals.into_iter().map(listen).collect::<io::Result<_>>().map(Signals)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let arrived =
                all.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn ignores_hangup() -> io::Result<bool> {
    let status = fs::read_to_string("/proc/self/status")
        .map_err(|error| io::Error::other(format!("`dkv lock` needs /proc: {error}")))?;
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP has the lowest bit.
    Ok(mask.is_some_and(|mask| mask & 1 == 1))
}
