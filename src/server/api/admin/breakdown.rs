//! `dkv.Diagnostics/Top` and `Space`: who makes this member's load, and which keys take its space.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tonic::Status;

use crate::core::shard::GroupId;
use crate::server::api::backend::Backend;
use crate::server::api::grpc::Deliver;
use crate::server::api::grpc::stream::Writer;
use crate::server::api::grpc::walk::Walk;
use crate::server::api::member::Member;
use crate::server::api::observe::Observers;
use crate::server::node::breakdown::{DEPTH_MAX, PREFIX_BYTES_MAX, Space};
use crate::server::proto::dkv::{Grouping, SpaceRequest, SpaceResponse, TopRequest};

/// The time between two reports of progress, and how many rows are read between two looks at the clock.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_ROWS: u64 = 1024;

fn checked(grouping: Option<Grouping>) -> Result<Grouping, Status> {
    grouping.filter(Grouping::is_valid).ok_or_else(|| {
        Status::invalid_argument(format!(
            "a grouping needs a depth from 1 to {DEPTH_MAX}, one byte as its separator, and a base of at most \
             {PREFIX_BYTES_MAX} bytes"
        ))
    })
}

pub(crate) async fn top(
    observers: Arc<Observers>,
    request: TopRequest,
    writer: Writer,
) -> Result<(), Status> {
    if !(100..=60_000).contains(&request.millis) {
        return Err(Status::invalid_argument("a sample takes from 100 ms to one minute"));
    }
    let duration = Duration::from_millis(request.millis.into());
    writer.send(&observers.samples.take(checked(request.grouping)?, duration).await?).await
}

/// Returns the function that reads the stores. It blocks its thread.
pub(crate) fn space(
    member: &Arc<Member>,
    backend: &Backend,
    SpaceRequest { grouping, skipped_groups }: SpaceRequest,
) -> Result<impl FnOnce(Deliver<'_, SpaceResponse>) -> Result<(), Status> + use<>, Status> {
    let mut space = Space::new(checked(grouping)?);
    let runtime = Handle::current();
    let member = Arc::clone(member);
    let backend = backend.clone();
    Ok(move |deliver: Deliver<'_, SpaceResponse>| {
        // Without a quorum, the member answers from its own state.
        runtime.block_on(member.catch_up());
        let mut views = Vec::new();
        let mut counted_groups = Vec::new();
        let mut missing_groups = Vec::new();
        if let Some(shards) = backend.shards() {
            let map =
                shards.map().ok_or_else(|| Status::unavailable("the member knows no data groups yet"))?;
            let number = |group: &GroupId| u32::from(group.0);
            for group in map.groups.keys().filter(|group| !skipped_groups.contains(&number(group))) {
                // A replica that cannot catch up may still lack most of its keys.
                match shards.replica(*group).and_then(|replica| runtime.block_on(replica.read()).ok()) {
                    Some(view) => {
                        views.push(view);
                        counted_groups.push(number(group));
                    }
                    None => missing_groups.push(number(group)),
                }
            }
        } else {
            views.push(Arc::unwrap_or_clone(runtime.block_on(member.local_view())?));
        }
        let deliver = RefCell::new(deliver);
        let read = Cell::new(0);
        let reported_at = Cell::new(Instant::now());
        // A report fails if the client has gone, which stops the walk.
        let step = |_| {
            read.set(read.get() + 1);
            if !u64::is_multiple_of(read.get(), PROGRESS_ROWS)
                || reported_at.get().elapsed() < PROGRESS_INTERVAL
            {
                return true;
            }
            reported_at.set(Instant::now());
            deliver.borrow_mut()(&SpaceResponse { read: read.get(), ..SpaceResponse::default() }).is_ok()
        };
        views.into_iter().try_for_each(|view| space.add_store(&Walk::new(&view, &step)))?;
        deliver.into_inner()(&SpaceResponse {
            read: read.get(),
            counted_groups,
            missing_groups,
            ..space.finish()
        })
    })
}
