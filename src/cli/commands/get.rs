//! `dkv get`: prints a key, or a range of keys.
//!
//! The range is one request, whose reply is printed while it arrives. The reply breaks off if the member fails, or if
//! the output is not read for long. The command then repeats the request, and skips what it has printed. It goes on
//! only if the new reply yields the same output up to there, so the whole output is always that of one reply.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};
use tonic::Request;

use crate::cli::output::list::List;
use crate::cli::output::{FAILED, fail, print};
use crate::cli::request::{
    Halt, KeyRange, KeyValueJson, RequestOptions, ShardOption, key_line, key_value_lines, revision,
    run_printing,
};
use crate::cli::shards::pinned;
use crate::server::client::{ClientError, Reply, request_timeout, submit};
use crate::server::proto::{KeyValue, RangeRequest, RangeResponse, metadata, method};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

const CHANGED: &str = "the output is incomplete: the reply broke off, and the keys can no longer be read as they \
                       were. Run the command again. If the output has a slow reader, write it to a file instead";

#[derive(clap::Args, Debug)]
pub(super) struct Get {
    #[command(flatten)]
    keys: KeyRange,
    /// Print at most this many keys; 0 means all
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Print only the keys
    #[arg(long, group = "part")]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, group = "part")]
    count_only: bool,
    /// Print only the values
    #[arg(long, group = "part")]
    print_value_only: bool,
    /// Read the member's local state, which may be stale
    #[arg(long)]
    serializable: bool,
    /// Read the member's local state once it has reached this revision, such as that of your last write
    #[arg(long, value_name = "REVISION")]
    at_least: Option<u64>,
    /// Read the keys as they were at this revision [default: the latest one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: Option<i64>,
    #[command(flatten)]
    shard: ShardOption,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct GetJson<'a> {
    kvs: Vec<KeyValueJson<'a>>,
    revision: Option<i64>,
    /// The number of keys in the range, if not all of them may be listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<i64>,
}

/// The length and the hash of some output.
#[derive(Clone, Default)]
struct Transcript {
    length_bytes: usize,
    hash: Sha256,
}

impl Transcript {
    fn add(&mut self, output: &[u8]) {
        self.length_bytes += output.len();
        self.hash.update(output);
    }

    fn matches(&self, other: &Transcript) -> bool {
        self.length_bytes == other.length_bytes
            && self.hash.clone().finalize() == other.hash.clone().finalize()
    }
}

/// What the attempts of one command share.
struct Listing<'a> {
    get: &'a Get,
    printed: Transcript,
    /// The revision that the next attempt reads, if the user has named none.
    revision: Option<i64>,
}

pub(super) fn get(get: &Get) -> ExitCode {
    run_printing(Listing { get, printed: Transcript::default(), revision: None }.run())
}

impl Listing<'_> {
    /// Makes attempts until they have printed nothing for the time of a request.
    async fn run(mut self) -> Result<(), Halt> {
        let mut deadline = Instant::now() + request_timeout();
        loop {
            let earlier_bytes = self.printed.length_bytes;
            let error = match self.attempt().await {
                Err(Halt::Client(error)) => error,
                outcome => return outcome,
            };
            if self.printed.length_bytes > earlier_bytes {
                deadline = Instant::now() + request_timeout();
            }
            let has_time = Instant::now() + RETRY_PAUSE < deadline;

            if self.printed.length_bytes == 0 {
                // An overload passes by itself. A rate limit is meant to refuse the user.
                let is_overload = error.says("too many requests") && !error.is_over_rate();
                if !is_overload || !has_time {
                    return Err(error.into());
                }
            } else if error.is_permanent() && self.revision.is_some() {
                // The revision is compacted, or the cluster has no history. The printed keys may still be the same.
                self.revision = None;
                continue;
            } else if error.is_permanent() || !has_time {
                return Err(fail(FAILED, &format_args!("the output is incomplete: {error}")).into());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&mut self) -> Result<(), Halt> {
        let get = self.get;
        let named = get.rev.filter(|revision| *revision > 0);
        let request = get.request(named.or(self.revision));
        let mut reply: Reply<RangeResponse> =
            Reply::submit::<RangeRequest>(&get.options.endpoints, method::kv::RANGE, request).await?;
        let revision = self.revision.or(revision(reply.first().header.as_ref()));
        let count = get.count(reply.first(), named.or(revision)).await?;
        if named.is_none() {
            self.revision = revision;
        }

        let heading = count.filter(|_| get.count_only).map(|count| format!("{count}\n"));
        let object = GetJson { kvs: Vec::new(), revision, count };
        let mut list = List::new(get.options.json, &object, &heading.unwrap_or_default());
        let mut produced = Transcript::default();
        while let Some(part) = reply.next().await? {
            for kv in &part.message.kvs {
                list.push(&KeyValueJson::from(kv), || get.lines(kv));
            }
            self.print_new(&mut produced, &list.take(part.is_last), part.is_last)?;
        }
        Ok(())
    }

    /// Prints the output that follows what this attempt has `produced`, unless an earlier attempt has printed it.
    fn print_new(&mut self, produced: &mut Transcript, output: &[u8], is_last: bool) -> Result<(), ExitCode> {
        let lag_bytes = self.printed.length_bytes - produced.length_bytes;
        let (repeated, new) = output.split_at(lag_bytes.min(output.len()));
        produced.add(repeated);
        if repeated.len() < lag_bytes && !is_last {
            return Ok(());
        } else if !produced.matches(&self.printed) {
            return Err(fail(FAILED, &CHANGED));
        }
        produced.add(new);
        self.printed = produced.clone();
        print(new)
    }
}

impl Get {
    fn request(&self, revision: Option<i64>) -> Request<RangeRequest> {
        let (key, range_end) = self.keys.range();
        let mut request = Request::new(RangeRequest {
            key,
            range_end,
            serializable: self.serializable || self.at_least.is_some(),
            revision: revision.unwrap_or(0),
            limit: self.limit,
            keys_only: self.keys_only,
            count_only: self.count_only,
            ..RangeRequest::default()
        });
        if let Some(revision) = self.at_least {
            request.metadata_mut().insert(metadata::MIN_REVISION, revision.into());
        }
        pinned(request, self.shard.group())
    }

    /// The number of keys in the range, if the output has it. `first` is the first part of the reply.
    async fn count(&self, first: &RangeResponse, revision: Option<i64>) -> Result<Option<i64>, ClientError> {
        let is_printed = self.count_only || (self.options.json && self.limit > 0);
        if !is_printed || first.count > 0 || first.kvs.is_empty() {
            return Ok(is_printed.then_some(first.count));
        }
        // The JSON has the count before the keys, but etcd sends it after them.
        let mut request = self.request(revision);
        request.get_mut().count_only = true;
        let counted =
            submit::<RangeRequest, RangeResponse>(&self.options.endpoints, method::kv::RANGE, request);
        Ok(Some(counted.await?.count))
    }

    fn lines(&self, kv: &KeyValue) -> Vec<u8> {
        match (self.keys_only, self.print_value_only) {
            (true, _) => key_line(&kv.key),
            (_, true) => [&kv.value[..], b"\n"].concat(),
            _ => key_value_lines(kv),
        }
    }
}
