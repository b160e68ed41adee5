//! Sends the packets of each lane, and the gossip, on one connection after another.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::dial::{Dialer, PeerLink, Route};
use super::monitor::{Health, Writer, time_outage};
use crate::core::codec::Wire;
use crate::core::host::address::Address;
use crate::core::host::admission::LogPosition;
use crate::core::host::{Input, Packet};
use crate::server::handoff::Receiver;
use crate::server::node::membership::wait_for_removal;
use crate::server::node::transport::frame::{KEPT_BUFFER_BYTES, put_frame, put_position};
use crate::server::node::transport::gossip::Outbox;
use crate::server::node::transport::handshake::{GOSSIP_SINCE, POSITION_FRAMES_SINCE, Verdict};
use crate::server::node::transport::peers::{Lane, Outgoing};

/// The pause before a peer without gossip is asked again. It may have been upgraded.
const OLD_PEER_PAUSE: Duration = Duration::from_secs(2);

/// A batch of packets is written in parts of about this size, so that the buffer does not hold a copy of all of it.
const WRITE_BYTES: usize = 1 << 20;

/// The packets of one lane to one peer.
struct Source {
    packets: Receiver<Packet>,
    health: Arc<Health>,
    was_connected: bool,
}

impl Dialer {
    /// Sends a queue's packets, reconnecting as needed, until the queue closes or the peer is removed.
    pub(super) async fn send_all(self: Arc<Self>, Outgoing { to, lane, packets }: Outgoing) {
        let source = Source { packets, health: Health::new(&self.client, to, lane), was_connected: false };
        tokio::select! {
            // The packets that tell a member of its removal go out first.
            biased;
            () = self.send_on_dials(source) => {}
            () = wait_for_removal(&self.addresses.roster, to) => self.contacts.forget(to),
        }
    }

    /// Uses a connection that this member has dialled whenever there is one, and calls back meanwhile.
    async fn send_on_dials(self: &Arc<Self>, mut source: Source) {
        let Health { to, lane, .. } = *source.health;
        let mut last_route = None;
        loop {
            // UDP may lose the large packets on a path where TCP carries them.
            if source.health.is_blocked() {
                last_route = last_route.map(Route::on_other_carrier);
            }
            let dialled = tokio::select! {
                biased;
                dialled = self.reconnect(to, lane, last_route.take()) => dialled,
                () = self.send_on_call_backs(&mut source) => None,
            };
            let Some(opened) = dialled else { return };
            last_route = Some(opened.route.clone());
            if self.send_on(opened, &mut source).await.is_ok() {
                return;
            }
        }
    }

    /// Completes when the queue closes.
    async fn send_on_call_backs(self: &Arc<Self>, source: &mut Source) {
        let Health { to, lane, .. } = *source.health;
        loop {
            let opened = tokio::select! {
                opened = self.open_call_back(to, lane) => opened,
                never = time_outage(&source.health) => never,
            };
            if self.send_on(opened, source).await.is_ok() {
                return;
            }
        }
    }

    /// Sends packets on one connection, until the queue closes.
    ///
    /// # Errors
    /// The connection ended or stalled.
    async fn send_on(self: &Arc<Self>, opened: PeerLink, source: &mut Source) -> io::Result<()> {
        let Health { to, lane, .. } = *source.health;
        if std::mem::replace(&mut source.was_connected, true) && lane != Lane::Bulk {
            self.client.notify(Input::Reconnected(to));
        }
        if lane == Lane::Control {
            let call_back_address =
                matches!(opened.route, Route::CallBack(_)).then(|| opened.route.address().clone());
            let was_on_call_back = self.contacts.of(to).set_call_back_address(call_back_address.clone());
            if let Some(address) = call_back_address.filter(|_| !was_on_call_back && self.first.is_none()) {
                tracing::info!(
                    "sending to peer {address} on connections that it opens, until a dial succeeds"
                );
            }
        }

        let version = opened.version;
        let (mut writer, mut monitor) = self.begin(opened, &source.health).await?;
        tokio::select! {
            biased;
            error = monitor.ended() => Err(error),
            written = self.write_packets(&mut writer, version, source) => written,
        }
    }

    async fn write_packets(&self, writer: &mut Writer, version: u16, source: &mut Source) -> io::Result<()> {
        let Health { to, lane, .. } = *source.health;
        let traffic = self.process.metrics.traffic_with(to);
        let mut batch = Vec::new();
        let mut bytes = Vec::new();
        let mut sent_position = LogPosition::default();
        while source.packets.take(&mut batch).await.is_ok() {
            let position = self.leader_position.latest().version;
            if position > sent_position && lane == Lane::Control && version >= POSITION_FRAMES_SINCE {
                sent_position = position;
                put_frame(&mut bytes, |bytes| put_position(position, bytes));
            }
            // A chunk is sent when the previous one has arrived. Earlier chunks in a batch are repetitions.
            let is_chunk = |packet: &Packet| lane == Lane::Bulk && matches!(packet, Packet::Raft { .. });
            let last_chunk = batch.iter().rposition(is_chunk);
            let count = batch.len();
            for (at, packet) in batch.drain(..).enumerate() {
                if !is_chunk(&packet) || Some(at) == last_chunk {
                    put_frame(&mut bytes, |bytes| packet.encode(bytes));
                }
                if bytes.len() >= WRITE_BYTES || at + 1 == count {
                    writer.send(&bytes).await?;
                    traffic.sent_bytes.add(bytes.len() as u64);
                    bytes.clear();
                    // One large reply must not keep its memory for as long as the connection lasts.
                    bytes.shrink_to(KEPT_BUFFER_BYTES);
                }
            }
        }
        Ok(())
    }

    /// Sends a peer's gossip until its queue closes. This lane connects only when it has a message, and leaves warnings
    /// and refusals to the other lanes. A peer that has moved may be at one of the `seeds`.
    pub(super) async fn send_gossip(self: Arc<Self>, mut outbox: Outbox, seeds: Vec<Address>) {
        let health = Health::new(&self.client, outbox.to, Lane::Gossip);
        while let Some(first) = outbox.messages.recv().await {
            let contact = self.contacts.of(outbox.to);
            let must_dial = contact.call_back_address().is_none();
            let opened = tokio::select! {
                opened = self.open_gossip(&outbox, &seeds) => opened,
                // A dial may hang for longer than a suspicion lasts, so the next message takes a call back.
                () = contact.calls_back(), if must_dial => None,
            };
            let is_old = opened.as_ref().is_some_and(|opened| opened.version < GOSSIP_SINCE);
            outbox.is_old.store(is_old, Ordering::Relaxed);
            match opened {
                Some(_) if is_old => {
                    drop(opened);
                    sleep(OLD_PEER_PAUSE).await;
                }
                Some(opened) => drop(self.send_gossip_on(opened, &health, first, &mut outbox).await),
                None => {}
            }
            // What has waited for a failed connection is out of date.
            while outbox.messages.try_recv().is_ok() {}
        }
    }

    async fn open_gossip(&self, outbox: &Outbox, seeds: &[Address]) -> Option<PeerLink> {
        let mut routes = self.routes(outbox.to);
        let at_seeds = seeds.iter().cloned().map(Route::Dial).filter(|route| !routes.contains(route));
        routes.extend(Vec::from_iter(at_seeds));
        routes.retain(|route| *route != Route::Dial(Address::of(&self.advertised)));
        for route in routes {
            let seen = self.contacts.of(outbox.to).seen();
            if let Ok((link, Verdict::Accepted(version))) =
                self.handshake(&route, outbox.to, Lane::Gossip).await
            {
                return Some(PeerLink { link, version, route, seen });
            }
        }
        None
    }

    async fn send_gossip_on(
        self: &Arc<Self>,
        opened: PeerLink,
        health: &Arc<Health>,
        first: Vec<u8>,
        outbox: &mut Outbox,
    ) -> io::Result<()> {
        let (mut writer, mut monitor) = self.begin(opened, health).await?;
        let write = async {
            let mut next = Some(first);
            while let Some(message) = next {
                let mut bytes = Vec::new();
                put_frame(&mut bytes, |bytes| bytes.extend(message));
                writer.send(&bytes).await?;
                self.process.metrics.gossip_sent_bytes.add(bytes.len() as u64);
                next = outbox.messages.recv().await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            error = monitor.ended() => Err(error),
            written = write => written,
        }
    }
}
