//! What `dkv top` and `dkv du` share: their flags, and the call that asks one member.

use std::time::Duration;

use prost::Message;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use crate::server::client::{
    ClientError, Endpoints, Reachable, Unreachable, call_streaming, request_timeout,
};
use crate::server::node::breakdown::{DEPTH_MAX, PREFIX_BYTES_MAX};
use crate::server::proto::dkv::Grouping;

/// How long a member may send nothing, beyond the time of a sample.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
pub(super) struct GroupingFlags {
    /// Count only keys with this prefix [default: all keys]
    #[arg(value_parser = base)]
    prefix: Option<String>,
    /// Number of parts after PREFIX by which keys are grouped
    #[arg(long, value_name = "PARTS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=i64::from(DEPTH_MAX)))]
    depth: u32,
    /// The character that ends each part of a key
    #[arg(long, value_name = "CHARACTER", default_value = "/", value_parser = separator)]
    separator: u8,
}

fn base(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= PREFIX_BYTES_MAX;
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("expected at most {PREFIX_BYTES_MAX} bytes"))
}

pub(super) fn separator(text: &str) -> Result<u8, &'static str> {
    if let [byte] = text.as_bytes() { Ok(*byte) } else { Err("expected one ASCII character") }
}

impl GroupingFlags {
    pub(super) fn grouping(&self) -> Grouping {
        let base = self.prefix.clone().unwrap_or_default().into_bytes();
        Grouping { base, separator: self.separator.into(), depth: self.depth }
    }
}

/// Asks the first member that answers, which may work silently for `delay`. `finish` gets each message until it returns
/// a result.
pub(super) async fn ask<I, O, T>(
    members: &Endpoints,
    method: &'static str,
    request: I,
    delay: Duration,
    mut finish: impl FnMut(O) -> Option<T>,
) -> Result<T, ClientError>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let (address, connection) = Reachable::of(members).next().await?;
    let silent = |_| ClientError::Unreachable(vec![(address.clone(), Unreachable::Timeout)]);
    let failed = |status: Status| match status.code() {
        Code::Unimplemented => members.failed(Status::unimplemented(format!(
            "{address} does not run dkv 0.1.2 or later, which this command needs"
        ))),
        _ => members.failed(status),
    };
    let opened =
        timeout(request_timeout(), call_streaming::<I, O>(connection, method, Request::new(request))).await;
    let mut messages = opened.map_err(silent)?.map_err(failed)?;
    loop {
        let message =
            timeout(delay + SILENCE_MAX, messages.message()).await.map_err(silent)?.map_err(failed)?;
        if let Some(result) =
            finish(message.ok_or_else(|| failed(Status::internal("the answer is incomplete")))?)
        {
            return Ok(result);
        }
    }
}
