//! Follows an outgoing connection, and ends it when it no longer carries anything.

use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf, split};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::contacts::CALL_BACKS_MAX;
use super::dial::{Dialer, PeerLink, Route};
use crate::core::host::proof::Proof;
use crate::core::host::{Delivery, Input, Shipped};
use crate::core::raft::NodeId;
use crate::server::node::client::Client;
use crate::server::node::runtime::next_tick;
use crate::server::node::transport::handshake::RECEIPTS_SINCE;
use crate::server::node::transport::links::send;
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::receipts::{self, CALL_BACK, IDLE_INTERVAL, Tally};
use crate::server::tls::Stream;

/// What the successive connections of one lane to one peer have shown.
pub(super) struct Health {
    pub(super) to: NodeId,
    pub(super) lane: Lane,
    client: Client,
    /// The proof, and what the host was last told.
    state: Mutex<(Proof, Delivery)>,
}

impl Health {
    pub(super) fn new(client: &Client, to: NodeId, lane: Lane) -> Arc<Health> {
        let state = Mutex::new((Proof::new(client.timeouts().election), Delivery::Timely));
        Arc::new(Health { to, lane, client: client.clone(), state })
    }

    fn state(&self) -> MutexGuard<'_, (Proof, Delivery)> {
        self.state.lock().expect("no holder panics")
    }

    /// Calls the proof, and tells the host if the delivery of entries has changed.
    pub(super) fn update<T>(&self, call: impl FnOnce(&mut Proof) -> T) -> T {
        let (proof, told) = &mut *self.state();
        let result = call(proof);
        let delivery = proof.delivery();
        // An overloaded host hears of it at a later call.
        if delivery != *told
            && (self.lane != Lane::Entries || self.client.notify(Input::Delivery(self.to, delivery)))
        {
            *told = delivery;
        }
        result
    }

    pub(super) fn least_silence(&self) -> Duration {
        self.state().0.least_silence()
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.state().0.delivery() == Delivery::Blocked
    }

    /// Whether the deliveries are timely, and the host knows that.
    fn is_settled(&self) -> bool {
        let (proof, told) = &*self.state();
        proof.delivery() == Delivery::Timely && *told == Delivery::Timely
    }
}

/// The sending half of a connection.
pub(super) struct Writer {
    stream: WriteHalf<Stream>,
    sent: Arc<Tally>,
}

impl Writer {
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        // The count comes first, because a write to a dead connection may never end.
        self.sent.add(bytes.len());
        send(&mut self.stream, bytes).await
    }
}

/// The task that follows a connection. It has its own wake-ups, so that a packet polls none of its timers.
pub(super) struct Monitor(JoinSet<()>);

impl Monitor {
    /// Completes when the connection has ended or stalled, or should be replaced.
    pub(super) async fn ended(&mut self) -> io::Error {
        self.0.join_next().await;
        io::ErrorKind::ConnectionAborted.into()
    }
}

impl Dialer {
    /// Completes the handshake of a connection, and begins to follow it.
    pub(super) async fn begin(
        self: &Arc<Self>,
        opened: PeerLink,
        health: &Arc<Health>,
    ) -> io::Result<(Writer, Monitor)> {
        let PeerLink { mut link, version, route, seen } = opened;
        self.send_address(&mut link.stream).await?;
        health.update(Proof::connect);
        let (stream, has_quic) = link.into_parts();
        let (reader, stream) = split(stream);
        let sent = Arc::<Tally>::default();
        let writer = Writer { stream, sent: Arc::clone(&sent) };

        let dialer = Arc::clone(self);
        let health = Arc::clone(health);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let contact = dialer.contacts.of(health.to);
            tokio::select! {
                _ = dialer.follow(reader, version, &route, &sent, &health) => {}
                () = contact.restarted(seen) => {}
                () = has_quic => {}
            }
        });
        Ok((writer, Monitor(task)))
    }

    /// Completes when the connection ends or stalls.
    async fn follow(
        self: &Arc<Self>,
        mut reader: ReadHalf<Stream>,
        version: u16,
        route: &Route,
        sent: &Tally,
        health: &Health,
    ) -> io::Result<()> {
        // An earlier release sends nothing back, so only the kernel can tell.
        if version < RECEIPTS_SINCE {
            return reader.read_u8().await.map(drop);
        }
        let read = AtomicU64::new(0);
        // QUIC sends this lane last, so the entries may starve it. Its receipts must still arrive.
        if health.lane == Lane::Bulk && self.links.has_quic() {
            return self.read_receipts(reader, route, &read, health).await;
        }
        tokio::select! {
            // After a pause of this process, the receipts that have arrived count first.
            biased;
            ended = self.read_receipts(reader, route, &read, health) => ended,
            () = wait_for_stall(sent, &read, health) => Ok(()),
        }
    }

    async fn read_receipts(
        self: &Arc<Self>,
        mut reader: ReadHalf<Stream>,
        route: &Route,
        read: &AtomicU64,
        health: &Health,
    ) -> io::Result<()> {
        let idle_max = IDLE_INTERVAL + 4 * health.least_silence();
        let mut call_backs = JoinSet::new();
        loop {
            let word = timeout(idle_max, reader.read_u64_le()).await??;
            if word != CALL_BACK {
                read.store(word, Ordering::Relaxed);
                continue;
            }
            while call_backs.try_join_next().is_some() {}
            // A member whose own dials fail cannot help.
            if let Route::Dial(address) | Route::Tcp(address) = route
                && call_backs.len() < CALL_BACKS_MAX
            {
                call_backs.spawn(Arc::clone(self).call_back(health.to, address.clone()));
            }
        }
    }
}

/// Checks the connection at intervals while bytes are on their way.
async fn wait_for_stall(sent: &Tally, read: &AtomicU64, health: &Health) {
    let interval = receipts::interval(health.lane);
    loop {
        let read_bytes = read.load(Ordering::Relaxed);
        if read_bytes >= sent.get() && health.is_settled() {
            let idle_since = Instant::now();
            sent.exceeds(read_bytes).await;
            health.update(|proof| proof.has_stalled::<Shipped>(idle_since.elapsed(), read_bytes, read_bytes));
        }

        let began = Instant::now();
        next_tick(interval).await;
        // A longer time was a pause of this process, which says nothing about the connection.
        let gap = began.elapsed().min(interval);
        let read_bytes = read.load(Ordering::Relaxed);
        if health.update(|proof| proof.has_stalled::<Shipped>(gap, sent.get(), read_bytes)) {
            return;
        }
    }
}

/// Reports a lane as blocked if it has no connection for too long, and never completes.
pub(super) async fn time_outage<N>(health: &Health) -> N {
    tokio::time::sleep(health.least_silence()).await;
    health.update(Proof::miss_connection);
    pending().await
}
