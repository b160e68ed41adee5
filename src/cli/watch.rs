//! `dkv watch`: prints the changes of a key, or of all keys with a prefix.
//!
//! The command remembers the first revision that it has not printed. After a failure it continues from there at the
//! next endpoint. A response holds whole revisions, so nothing is lost or repeated.

use std::process::ExitCode;

use serde::Serialize;
use tokio::time::timeout;
use tonic::Status;

use super::request::{KeyValueJson, Keys, block_on, revision};
use super::{FAILED, fail, print};
use crate::api::proto::event::EventType;
use crate::api::proto::watch_request::RequestUnion;
use crate::api::proto::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::client::{ClientError, Failover, TIMEOUT, call_streaming, requiring_leader};

#[derive(clap::Args, Debug)]
pub(super) struct Watch {
    #[command(flatten)]
    keys: Keys,
    /// Start at this revision [default: the next change]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: Option<i64>,
    /// Also print the key and the value that each change replaced
    #[arg(long)]
    prev_kv: bool,
}

#[derive(Serialize)]
struct EventJson<'a> {
    r#type: &'static str,
    kv: Option<KeyValueJson<'a>>,
    prev_kv: Option<KeyValueJson<'a>>,
}

pub(super) fn watch(arguments: &Watch) -> ExitCode {
    block_on(async {
        let mut failover = Failover::new(&arguments.keys.options.endpoints);
        let mut next = arguments.rev.unwrap_or(0);
        loop {
            let error = match arguments.follow(&mut failover, &mut next).await {
                Ok(status) => return status,
                Err(error) => error,
            };
            match failover.recover(error).await {
                Ok(None) => {}
                Ok(Some(error)) => eprintln!("dkv: {error}; reconnecting to continue at revision {next}"),
                Err(error) => return fail(FAILED, &error),
            }
        }
    })
}

impl Watch {
    /// Prints events from one member, starting at revision `next`; 0 is the member's next one. Returns the exit
    /// status if the watch cannot go on at any member.
    async fn follow(&self, failover: &mut Failover<'_>, next: &mut i64) -> Result<ExitCode, ClientError> {
        let ((key, range_end), members) = (self.keys.range(), &self.keys.options.endpoints);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: *next,
            // Progress moves `next` past the changes of other keys, which may then be compacted.
            progress_notify: true,
            prev_kv: self.prev_kv,
            ..WatchCreateRequest::default()
        };
        let request =
            requiring_leader(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let call = call_streaming(failover.channel().await?, "/etcdserverpb.Watch/Watch", request);
        let opened = timeout(TIMEOUT, call).await.map_err(|_| failover.timed_out())?;
        let mut responses = opened.map_err(|status| members.failed(status))?;
        while let Some(response) = responses.message().await.map_err(|status| members.failed(status))? {
            let WatchResponse { header, created, canceled, compact_revision, cancel_reason, events, .. } =
                response;
            if canceled && compact_revision > 0 {
                let advice = format!("read the keys again, or watch from revision {compact_revision}");
                return Ok(fail(FAILED, &format_args!("revision {next} has been compacted: {advice}")));
            } else if canceled {
                return Ok(fail(FAILED, &format_args!("the watch was cancelled: {cancel_reason}")));
            }
            failover.succeeded();
            if let Err(status) =
                print(&events.iter().flat_map(|event| self.output(event)).collect::<Vec<_>>())
            {
                return Ok(status);
            }
            // The header of a catch-up may be ahead of its events, and that of `created` ahead of the start.
            let seen = match events.last().and_then(|event| event.kv.as_ref()) {
                Some(last) => last.mod_revision,
                None if created && *next > 0 => continue,
                None => revision(header.as_ref()),
            };
            *next = seen.saturating_add(1).max(*next);
        }
        Err(ClientError::Rejected(Status::unavailable("the member has ended the watch")))
    }

    /// An event as `etcdctl watch` prints it, or in JSON.
    fn output(&self, event: &Event) -> Vec<u8> {
        let (kv, prev_kv) = (event.kv.as_ref(), event.prev_kv.as_ref());
        let r#type = if event.r#type() == EventType::Delete { "delete" } else { "put" };
        let mut text = format!("{}\n", r#type.to_uppercase()).into_bytes();
        for kv in prev_kv.into_iter().chain(kv) {
            text.extend([&kv.key[..], b"\n", &kv.value, b"\n"].concat());
        }
        let object = EventJson { r#type, kv: kv.map(Into::into), prev_kv: prev_kv.map(Into::into) };
        self.keys.options.output(&object, text)
    }
}
