//! The messages of a [copy](crate::core::checkpoint::copy) between simulated servers, and the I/O under the shipped [`Copier`].

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::engine::{Content, Flush, Head, Layer, RowKey};
use super::stores::Stores;
use super::{Audit, Situation};
use crate::core::checkpoint::Shipped;
use crate::core::checkpoint::copy::{Answer, Cursor, Fetch};
use crate::core::checkpoint::values::Space;
use crate::core::host::{CopyWork, Fetched, Input, SnapshotFault};
use crate::core::raft::{EntryId, Index, NodeId};
use crate::core::storage::copier::{self, Accepted, Copier, Event, Executor};

const NO_SPACE: &str = "the simulated disk is full";

/// How long a recipient waits for an answer.
const FETCH_TIMEOUT: Duration = Duration::from_millis(400);

/// Names a call: the run of the recipient, and a count within that run.
type CallId = (u64, u64);

/// A message of a copy, or of a fetch of purged entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum CopyMessage {
    Fetch(CallId, Fetch<RowKey>),
    Piece(CallId, Option<Piece>),
    FetchEntries(Index),
    Entries(Index, Fetched),
}

/// Rows or changes, and the head after them.
type Rows = (Layer, Head);

pub(super) type Piece = copier::Piece<RowKey, Rows>;

impl Piece {
    /// Fills the answer of a donor whose latest base is `base`.
    pub(super) fn of(answer: Answer<RowKey, Arc<Flush>>, base: &Content, rows_max: usize) -> Option<Piece> {
        let piece = |is_start, flush, rest, layer, head: &Head| {
            let cursor = Cursor { flush, applied: head.position.applied.index, rest };
            Some(Piece { is_start, cursor, rows: (layer, head.clone()) })
        };
        let (is_start, flush, from) = match answer {
            Answer::UpToDate => return None,
            Answer::Changes(id, flush, rest) => {
                let mut layer = flush.layer.clone();

                // The recipient has only the rows before `rest`. It gets the others later, with these changes in them.
                layer.retain(|key, _| rest.as_ref().is_none_or(|rest| key < rest));
                return piece(false, id, rest, layer, &flush.head);
            }
            Answer::Start(id) => (true, id, (Space::Live, "".into())),
            Answer::Rows(id, from) => (false, id, from),
        };
        let mut rows = base.rows.range(from..).map(|(key, row)| (key.clone(), Some(row.clone())));
        let layer = rows.by_ref().take(rows_max).collect();
        piece(is_start, flush, rows.next().map(|(key, _)| key), layer, &base.head)
    }
}

/// The store that a recipient fills.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StoreCopy {
    content: Option<Arc<Content>>,
    /// Its lineage in the directory, once it has been secured.
    durable: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Call {
    /// It is sent to this donor at this time.
    Due(Duration, NodeId, Fetch<RowKey>),
    /// It fails at this time.
    Sent(Duration),
    Answered(Option<Piece>),
}

/// The queues around a copier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Channels {
    pub(super) orders: Vec<CopyWork>,
    call: Option<Call>,
    /// The number of the latest call that was sent.
    calls: u64,
    /// The checkpoint of each copy that is complete or has failed, until the host knows.
    reports: VecDeque<Result<EntryId, EntryId>>,
    /// The copies that wait for their load, each with its lineage.
    pub(super) accepted: Accepted<(u64, Arc<Content>)>,
}

/// What a step of the worker produces.
pub(super) enum Output {
    Fetch(NodeId, CopyMessage),
    Report(Input),
}

impl Channels {
    /// Whether the copy is complete, and the host does not know yet.
    pub(super) fn has_report(&self) -> bool {
        matches!(self.reports.front(), Some(Ok(_)))
    }

    pub(super) fn has_work(&self, now: Duration) -> bool {
        let is_due = self.call.as_ref().is_some_and(|call| match call {
            Call::Due(at, ..) | Call::Sent(at) => *at <= now,
            Call::Answered(_) => true,
        });
        is_due || !self.orders.is_empty() || !self.reports.is_empty()
    }

    /// Takes the answer to a call of this run, unless that call has failed or was abandoned.
    pub(super) fn take_piece(&mut self, call: u64, piece: Option<Piece>) {
        if call == self.calls && matches!(self.call, Some(Call::Sent(_))) {
            self.call = Some(Call::Answered(piece));
        }
    }
}

/// The parts of a server that its copier reaches.
pub(super) struct Shell<'a, A> {
    pub(super) id: NodeId,
    pub(super) now: Duration,
    pub(super) channels: &'a mut Channels,
    pub(super) stores: &'a mut Stores,
    /// A member in memory keeps its copy as an image.
    pub(super) is_image: bool,
    pub(super) is_full: bool,
    pub(super) audit: &'a mut A,
}

impl<A: Audit> Shell<'_, A> {
    /// Delivers a report, or steps the copier and sends the call that is due.
    pub(super) fn work(mut self, copier: &mut Copier<RowKey, StoreCopy>, run: u64) -> Option<Output> {
        if let Some(report) = self.channels.reports.pop_front() {
            let failure =
                |last| Input::SnapshotFailed(SnapshotFault::Receive, last, "a simulated fault".into());
            return Some(Output::Report(report.map_or_else(failure, Input::Copied)));
        }
        let answer = match self.channels.call.take() {
            Some(Call::Answered(piece)) => Some(Ok(piece)),
            Some(Call::Sent(at)) if at <= self.now => Some(Err("the call has timed out")),
            open => {
                self.channels.call = open;
                None
            }
        };
        let orders = core::mem::take(&mut self.channels.orders);
        copier.step(self.now, answer, orders, &mut self).expect("a simulated disk fails only by being full");

        let Channels { call, calls, .. } = self.channels;
        let due = call.take_if(|call| matches!(call, Call::Due(at, ..) if *at <= self.now));
        let Some(Call::Due(_, donor, fetch)) = due else { return None };
        *call = Some(Call::Sent(self.now + FETCH_TIMEOUT));
        *calls += 1;
        Some(Output::Fetch(donor, CopyMessage::Fetch((run, *calls), fetch)))
    }
}

impl<A: Audit> Executor<RowKey, StoreCopy> for Shell<'_, A> {
    type Rows = Rows;
    type Error = &'static str;

    fn call(&mut self, donor: NodeId, fetch: Fetch<RowKey>, pause: Duration) {
        self.channels.call = Some(Call::Due(self.now + pause, donor, fetch));
    }

    fn abandon_call(&mut self) {
        self.channels.call = None;
    }

    fn create(&mut self) -> Result<StoreCopy, &'static str> {
        self.require_space(1).map(|()| StoreCopy::default())
    }

    fn add(&mut self, copy: &mut StoreCopy, rows: Rows) -> Result<(), &'static str> {
        self.require_space(1)?;
        let (layer, head) = rows;
        let content = copy.content.get_or_insert_with(|| Arc::new(Content::empty(&head)));
        Arc::make_mut(content).receive::<Shipped>(&layer, &head);
        // A store that has been complete stays so, and any further piece may be flushed to it.
        if let Some(lineage) = copy.durable.filter(|_| !self.is_image) {
            self.stores.get(lineage).content = Arc::clone(content);
        }
        Ok(())
    }

    fn secure(&mut self, copy: &mut StoreCopy) -> Result<EntryId, &'static str> {
        self.require_space(1)?;
        let content = copy.content.as_ref().expect("a complete copy has had a piece");
        if self.is_image || copy.durable.is_none() {
            copy.durable = Some(self.stores.add(self.id, Arc::clone(content), self.is_image));
        }
        Ok(content.head.position.applied)
    }

    fn discard(&mut self, copy: StoreCopy) -> Result<(), &'static str> {
        copy.durable.into_iter().for_each(|lineage| self.stores.discard(lineage));
        Ok(())
    }

    fn hand_over(&mut self, copy: StoreCopy) {
        let (lineage, content) = copy.durable.zip(copy.content).expect("an accepted copy is durable");
        self.channels.accepted.push((content.head.position.applied, (lineage, content)));
    }

    fn report(&mut self, report: Input) {
        self.channels.reports.push_back(match report {
            Input::Copied(last) => Ok(last),
            Input::SnapshotFailed(SnapshotFault::Receive, last, _) => Err(last),
            _ => unreachable!("a copier does not report {report:?}"),
        });
    }

    fn log(&mut self, event: Event) {
        if event == Event::StartedOver {
            self.audit.see(Situation::CopyRestarted);
        }
    }

    fn size_bytes(&self, copy: &StoreCopy) -> u64 {
        copy.content.as_ref().map_or(0, |content| content.rows.len() as u64)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.is_full.then_some(0)
    }

    fn require_space(&self, needed_bytes: u64) -> Result<(), &'static str> {
        if self.is_full && needed_bytes > 0 { Err(NO_SPACE) } else { Ok(()) }
    }

    fn is_full(error: &&'static str) -> bool {
        *error == NO_SPACE
    }
}

/// A follower's call for the entries after an index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct EntriesCall {
    pub(super) leader: NodeId,
    pub(super) after: Index,
    /// When it fails, once it is sent.
    pub(super) fails_at: Option<Duration>,
}

impl EntriesCall {
    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.fails_at.is_none_or(|at| at <= now)
    }

    /// Sends the call, or gives it up. Returns the call if it is still open.
    pub(super) fn work(self, now: Duration) -> (Option<EntriesCall>, Output) {
        let EntriesCall { leader, after, fails_at } = self;
        if fails_at.is_some() {
            return (None, Output::Report(Input::Fetched { leader, after, fetched: Fetched::Failed }));
        }
        let sent = EntriesCall { fails_at: Some(now + FETCH_TIMEOUT), ..self };
        (Some(sent), Output::Fetch(leader, CopyMessage::FetchEntries(after)))
    }
}
