//! A whole member under Valgrind. The client runs in this process, so it is not counted.

use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use dkv::api::messages::RangeRequest;
use tokio::time::timeout;

use crate::VALUE_BYTES;
use crate::members::{Result, call, connect, put};

/// The client port. The peer port follows it.
const PORT: u16 = 28_810;

const KEYS: u64 = 100;
const TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy)]
pub(crate) enum Load {
    SerializableGet,
    Put,
    LargePut,
}

async fn send(load: Load, requests: u64) -> Result<()> {
    let channel = connect(PORT).await?;
    let key = |number: u64| format!("/registry/pods/{:012}", number % KEYS);
    let put = |number, bytes| call::<()>(channel.clone(), "/etcdserverpb.KV/Put", put(key(number), bytes));
    for number in 0..KEYS {
        put(number, VALUE_BYTES).await?;
    }
    for number in 0..requests {
        match load {
            Load::SerializableGet => {
                let get = RangeRequest { key: key(number).into(), serializable: true, ..Default::default() };
                call::<()>(channel.clone(), "/etcdserverpb.KV/Range", get).await?;
            }
            Load::Put => put(number, VALUE_BYTES).await?,
            Load::LargePut => put(number, 64 << 10).await?,
        }
    }
    Ok(())
}

/// Starts a member with `command`, sends it requests, and stops it.
pub(crate) fn run(mut command: Command, load: Load, requests: u64) -> Result<ExitStatus> {
    command.args(["serve", "--until-input-ends", "--log-level=error", "--threads=1", "--name=m"]);
    command.arg(format!("--initial-cluster=m=127.0.0.1:{}", PORT + 1));
    command.arg(format!("--listen-client-urls=127.0.0.1:{PORT}"));
    // Timers then add little to a slow run.
    command.args(["--heartbeat-interval=1000", "--election-timeout=5000"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut member = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let sent = runtime.block_on(async { timeout(TIMEOUT, send(load, requests)).await });
    // The member waits for open connections, and stops when its input ends.
    drop(runtime);
    let status = member.wait()?;
    sent??;
    Ok(status)
}
