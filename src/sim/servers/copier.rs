//! The two ends of a [copy](crate::checkpoint::copy) between simulated servers. This is the counterpart of
//! `node::group::copier`.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::time::Duration;

use super::engine::{Content, Head, Layer, RowKey};
use super::stores::{Flusher, Stores};
use crate::checkpoint::Shipped;
use crate::checkpoint::copy::{Answer, Cursor, Fetch, Recipient};
use crate::checkpoint::values::Space;
use crate::host::{CopyWork, Fetched, Input, SnapshotFault};
use crate::raft::{EntryId, Index, NodeId};

/// The pause after an answer without content.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a recipient waits for an answer.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_millis(400);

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

/// An answer that has content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Piece {
    is_start: bool,
    /// The cursor after it.
    cursor: Cursor<RowKey>,
    layer: Layer,
    head: Head,
}

impl Piece {
    /// The answer of a donor to a recipient at `cursor`.
    pub(super) fn after(
        flusher: &mut Flusher,
        stores: &Stores,
        to: NodeId,
        cursor: Option<Cursor<RowKey>>,
        rows_max: usize,
    ) -> Option<Piece> {
        let base = &stores.get(flusher.lineage()).expect("the live store exists").content;
        let piece = |is_start, flush, rest, layer, head: &Head| {
            let cursor = Cursor { flush, applied: head.position.applied.index, rest };
            Some(Piece { is_start, cursor, layer, head: head.clone() })
        };
        let (is_start, flush, from) = match flusher.donor.answer(to, cursor) {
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

/// The recipient's worker. A crash loses it, but not the stores that it has made durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Copier {
    /// The donor and the checkpoint.
    goal: Option<(NodeId, EntryId)>,
    recipient: Recipient<RowKey>,
    copy: Option<Arc<Content>>,
    /// The lineage of the copy in the directory, once it has been complete.
    durable: Option<u64>,
    /// The number of the call whose answer counts, and when the next call is due.
    call: u64,
    call_at: Duration,
    /// Whether the copy waits for the host's verdict, and the report until the host has it.
    is_reported: bool,
    report: Option<EntryId>,
    /// The lineages of the copies that wait for their load.
    pub(super) accepted: VecDeque<u64>,
}

/// What a step of the copier produces.
pub(super) enum Output {
    Fetch(NodeId, CopyMessage),
    Report(Input),
}

impl Copier {
    /// Takes an order of the host: to copy from a donor, to cancel, or its verdict on a finished copy.
    pub(super) fn take_order(&mut self, order: CopyWork, stores: &mut Stores) {
        match order {
            CopyWork::Reach(donor, checkpoint) => {
                // A new donor is called at once, and an answer of the old one no longer counts.
                let previous = self.goal.replace((donor, checkpoint));
                if previous.is_none_or(|(old, _)| old != donor) {
                    self.end_call(Duration::ZERO);
                }
            }
            CopyWork::Cancel => self.goal = None,
            CopyWork::Accepted => {
                self.accepted.push_back(self.durable.take().expect("the verdict follows a report"));
                self.goal = None;
                self.is_reported = false;
            }
            CopyWork::Declined => self.is_reported = false,
        }

        // A reported copy outlasts a cancellation, because the host may still accept it.
        if self.goal.is_none() && !self.is_reported {
            self.recipient = Recipient::default();
            self.discard(stores);
            self.end_call(Duration::ZERO);
        }
    }

    fn discard(&mut self, stores: &mut Stores) {
        self.copy = None;
        if let Some(lineage) = self.durable.take() {
            stores.remove(lineage);
        }
    }

    /// Ends the open call, so that a late answer to it is ignored. The next call is due at `next_at`.
    fn end_call(&mut self, next_at: Duration) {
        self.call += 1;
        self.call_at = next_at;
    }

    /// Whether the copy is complete, and the host does not know yet.
    pub(super) fn has_report(&self) -> bool {
        self.report.is_some()
    }

    pub(super) fn has_work(&self, now: Duration) -> bool {
        let is_due =
            |(_, last): (NodeId, EntryId)| self.call_at <= now || self.recipient.next(last.index).is_none();
        // A reported copy must not change before the host's verdict.
        let can_advance = !self.is_reported && self.goal.is_some_and(is_due);
        self.report.is_some() || can_advance
    }

    /// Asks for the next piece, makes a complete copy durable, or reports it.
    pub(super) fn work(
        &mut self,
        id: NodeId,
        run: u64,
        now: Duration,
        stores: &mut Stores,
        is_image: bool,
        writes_fail: bool,
    ) -> Option<Output> {
        if let Some(last) = self.report.take() {
            return Some(Output::Report(Input::Copied(last)));
        }
        let (donor, last) = self.goal.expect("it has work");
        if writes_fail {
            self.take_order(CopyWork::Cancel, stores);
            return Some(Output::Report(Input::SnapshotFailed(
                SnapshotFault::Receive,
                last,
                "a simulated fault".into(),
            )));
        }
        if let Some(fetch) = self.recipient.next(last.index) {
            self.end_call(now + FETCH_TIMEOUT);
            return Some(Output::Fetch(donor, CopyMessage::Fetch((run, self.call), fetch)));
        }
        self.end_call(Duration::ZERO);
        let copy = self.copy.clone().expect("a complete copy has had a piece");
        self.is_reported = true;
        self.report = Some(copy.head.position.applied);
        // A copy that the host has declined is replaced by this later one.
        let lineage = stores.add(id, copy, is_image);
        if let Some(declined) = self.durable.replace(lineage) {
            stores.remove(declined);
        }
        None
    }

    /// Takes the answer to a call of this run. Returns whether a copy was discarded to start over.
    pub(super) fn take_piece(
        &mut self,
        call: u64,
        piece: Option<Piece>,
        now: Duration,
        stores: &mut Stores,
    ) -> bool {
        // The call has timed out, or its donor was replaced.
        if call != self.call {
            return false;
        }
        self.end_call(if piece.is_some() { Duration::ZERO } else { now + PAUSE });
        let Some(Piece { is_start, cursor, layer, head }) = piece else { return false };
        let starts_over = self.recipient.advance(cursor, is_start) && self.copy.is_some();
        if starts_over {
            self.discard(stores);
        }
        let copy = self.copy.get_or_insert_with(|| Arc::new(Content::empty(&head)));
        Arc::make_mut(copy).receive::<Shipped>(&layer, &head);
        starts_over
    }
}
