//! A whole member under Valgrind. The client runs in this process, so it is not counted.

use std::process::{Command, ExitStatus};
use std::time::Duration;

use dkv::api::messages::RangeRequest;
use tokio::time::timeout;

use crate::VALUE_BYTES;
use crate::members::{Members, Result, call, put};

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

async fn send(members: &mut Members, load: Load, requests: u64) -> Result<()> {
    let channel = members.connect(PORT).await?;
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

/// Starts a member under `valgrind`, sends it requests, and stops it.
pub(crate) fn run(
    members: &mut Members,
    valgrind: impl Fn() -> Command,
    load: Load,
    requests: u64,
) -> Result<ExitStatus> {
    members.start(1, PORT, || {
        let mut member = valgrind();
        member.args(["serve", "--until-input-ends", "--log-level=error", "--threads=1"]);
        // Timers then add little to a slow run.
        member.args(["--heartbeat-interval=1000", "--election-timeout=5000"]);
        member
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { timeout(TIMEOUT, send(members, load, requests)).await })??;
    // The member waits for open connections. It stops when its input ends, and `wait` closes that.
    drop(runtime);
    Ok(members.processes[0].wait()?)
}
