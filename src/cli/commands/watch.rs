//! `dkv watch`: prints the changes of a key, or of all keys with a prefix.
//!
//! The command remembers the first revision that it has not printed completely, and how much of it. After a failure it
//! continues from there at the next endpoint, so nothing is lost or repeated.
//!
//! A sharded cluster has one order of revisions per group, so the command follows each group in a stream of its own.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::cli::keyspace;
use crate::cli::output::{FAILED, fail, print, warn};
use crate::cli::request::{KeyValueJson, Keys, ShardOption, block_on, key_value_lines, revision};
use crate::cli::shards::{pinned, unless_unsharded};
use crate::server::client::{ClientError, Failover, Part, Parts, request_timeout, requiring_leader};
use crate::server::proto::dkv::ClusterReport;
use crate::server::proto::event::EventType;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{Event, WatchCreateRequest, WatchRequest, WatchResponse, method};

/// How often a sharded cluster is asked for new groups.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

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
    #[command(flatten)]
    shard: ShardOption,
}

#[derive(Serialize)]
struct EventJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u32>,
    kv: Option<KeyValueJson<'a>>,
    prev_kv: Option<KeyValueJson<'a>>,
    r#type: &'static str,
}

/// One order of revisions, and how far it is printed.
struct Cursor {
    /// The group, or `None` if the members choose it.
    group: Option<u32>,
    /// The first change that is not printed. Revision 0 is the member's next one.
    next: keyspace::Cursor,
    /// Whether a member serves the stream now.
    is_connected: bool,
}

impl Cursor {
    fn new(group: Option<u32>, revision: i64) -> Cursor {
        Cursor { group, next: keyspace::Cursor::at(revision), is_connected: false }
    }
}

/// Why a cursor stops.
enum End {
    /// The command must exit.
    Exit(ExitCode),
    /// The cluster does not have the group. The status says so.
    NoGroup(Status),
}

pub(super) fn watch(arguments: Watch) -> ExitCode {
    // The tasks borrow the arguments until the process ends.
    let watch: &'static Watch = Box::leak(Box::new(arguments));
    block_on(async {
        let mut failover = Failover::new(&watch.keys.options.endpoints);
        let group = watch.shard.group();
        let next = watch.rev.unwrap_or(0);
        if group.is_none() && next == 0 {
            match list_groups(&mut failover).await {
                Ok(Some(report)) => return watch.merge(failover, &report).await,
                Ok(None) => {}
                Err(error) => return fail(FAILED, &error),
            }
        }
        match watch.follow(failover, &mut Cursor::new(group, next)).await {
            End::Exit(status) => status,
            End::NoGroup(status) => fail(FAILED, &status.message()),
        }
    })
}

/// The groups, or `None` if the cluster is not sharded.
async fn list_groups(failover: &mut Failover<'_>) -> Result<Option<ClusterReport>, ClientError> {
    loop {
        match unless_unsharded(failover.call(method::shards::LIST, ()).await) {
            Err(error) => drop(failover.recover(error).await?),
            listed => return listed,
        }
    }
}

impl Watch {
    /// Follows the groups of `first` from now on, and each later group from its first revision.
    async fn merge(&'static self, mut failover: Failover<'static>, first: &ClusterReport) -> ExitCode {
        let mut tasks = JoinSet::new();
        let numbers = |report: &ClusterReport| Vec::from_iter(report.groups.iter().map(|group| group.group));
        let mut added = numbers(first);
        let mut next = 0;
        let mut highest = 0;
        loop {
            for group in added {
                highest = highest.max(group);
                tasks.spawn(self.follow_group(failover.fork(), group, next));
            }
            let listed = async {
                sleep(LIST_INTERVAL).await;
                list_groups(&mut failover).await
            };
            let exit = async {
                loop {
                    match tasks.join_next().await {
                        Some(Ok(None)) => {}
                        Some(Ok(Some(status))) => return status,
                        Some(Err(error)) => return fail(FAILED, &error),
                        None => std::future::pending().await,
                    }
                }
            };
            let latest = tokio::select! {
                status = exit => return status,
                listed = listed => match listed {
                    Ok(Some(report)) => numbers(&report).into_iter().max().unwrap_or(0),
                    Ok(None) => return fail(FAILED, &"the endpoints now belong to an unsharded cluster"),
                    Err(error) => return fail(FAILED, &error),
                },
            };
            // Groups get ascending numbers. One that has come and gone in between must be reported too.
            added = (highest + 1..=latest).collect();
            next = 1;
        }
    }

    /// Follows one group among others. Returns the exit status, unless the group is removed.
    async fn follow_group(&self, failover: Failover<'_>, group: u32, next: i64) -> Option<ExitCode> {
        let mut cursor = Cursor::new(Some(group), next);
        match self.follow(failover, &mut cursor).await {
            End::Exit(status) => return Some(status),
            End::NoGroup(_) if cursor.is_connected => {}
            End::NoGroup(_) => warn(&format_args!(
                "group {group} was removed while the watch was not connected to it: its changes from \
                 revision {} on, if any, are missing",
                cursor.next.revision()
            )),
        }
        None
    }

    /// Prints events from one member after the other.
    async fn follow(&self, mut failover: Failover<'_>, cursor: &mut Cursor) -> End {
        loop {
            let error = match self.print_events(&mut failover, cursor).await {
                Ok(status) => return End::Exit(status),
                Err(ClientError::Rejected(status)) if status.code() == Code::NotFound => {
                    return End::NoGroup(status);
                }
                Err(error) => error,
            };
            cursor.is_connected = false;
            cursor.next.rewind();
            match failover.recover(error).await {
                Ok(None) => {}
                Ok(Some(error)) => warn(&format_args!("{error}; reconnecting to continue at {cursor}")),
                Err(error) => return End::Exit(fail(FAILED, &error)),
            }
        }
    }

    /// Prints events from one member. Returns the exit status if the watch cannot go on at any member.
    async fn print_events(
        &self,
        failover: &mut Failover<'_>,
        cursor: &mut Cursor,
    ) -> Result<ExitCode, ClientError> {
        let (key, range_end) = self.keys.range();
        let members = &self.keys.options.endpoints;
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: cursor.next.revision(),
            // Progress moves the cursor past the changes of other keys, which may then be compacted.
            progress_notify: true,
            prev_kv: self.prev_kv,
            ..WatchCreateRequest::default()
        };
        let request =
            requiring_leader(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let request = pinned(request, cursor.group);
        // One revision may be larger than the memory. etcd would take quadratic time to divide it into fragments.
        let call = Parts::call(failover.channel().await?, method::watch::WATCH, request);
        let opened = timeout(request_timeout(), call).await.map_err(|_| failover.timed_out())?;
        let mut responses = opened.map_err(|status| members.failed(status))?;
        while let Some(part) = responses.next().await.map_err(|status| members.failed(status))? {
            let Part { message: response, is_last, .. } = part;
            let WatchResponse { header, created, canceled, compact_revision, cancel_reason, events, .. } =
                response;
            if canceled && compact_revision > 0 {
                let advice = format!("read the keys again, or watch from revision {compact_revision}");
                return Ok(fail(FAILED, &format_args!("{cursor} has been compacted: {advice}")));
            } else if canceled {
                return Ok(fail(FAILED, &format_args!("the watch was cancelled: {cancel_reason}")));
            }
            failover.succeeded();
            cursor.is_connected = true;
            let mut output = Vec::new();
            for event in &events {
                if cursor.next.pass(event.kv.as_ref().map_or(0, |kv| kv.mod_revision)) {
                    output.extend(self.output(event, cursor.group));
                }
            }
            if let Err(status) = print(&output) {
                return Ok(status);
            }
            // Only a whole response is known to end with a whole revision.
            if !is_last {
                continue;
            }
            // The header of a catch-up may be ahead of its events, and that of `created` ahead of the start.
            let seen = match events.last().and_then(|event| event.kv.as_ref()) {
                Some(last) => last.mod_revision,
                None if created && cursor.next.revision() > 0 => continue,
                None => revision(header.as_ref()).unwrap_or(0),
            };
            cursor.next.complete(seen);
        }
        Err(ClientError::Rejected(Status::unavailable("the member has ended the watch")))
    }

    /// An event as `etcdctl watch` prints it, or in JSON.
    fn output(&self, event: &Event, group: Option<u32>) -> Vec<u8> {
        let kv = event.kv.as_ref();
        let prev_kv = event.prev_kv.as_ref();
        let r#type = if event.r#type() == EventType::Delete { "delete" } else { "put" };
        let mut text = format!("{}\n", r#type.to_uppercase()).into_bytes();
        for kv in prev_kv.into_iter().chain(kv) {
            text.extend(key_value_lines(kv));
        }
        let object = EventJson { r#type, kv: kv.map(Into::into), prev_kv: prev_kv.map(Into::into), group };
        self.keys.options.ordered_output(&object, text)
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "revision {}", self.next.revision())?;
        self.group.map_or(Ok(()), |group| write!(f, " of group {group}"))
    }
}
