//! Notices within milliseconds that a peer's process has ended (decision 0060).
//!
//! Each member keeps an idle TCP connection to every peer, the *sentinel*. It does so beside QUIC too, which has no
//! close after a crash. When the sentinel ends, the peer counts as gone if all of these hold:
//!
//! * Its address refuses a new connection twice. A proxy may accept one and close it, which counts too. That address has
//!   just carried the sentinel, so a firewall that refuses every dial raises no alarm.
//! * Its own connections to this member have closed, and it opens none between the two refusals. A living peer would.
//! * It does not answer over QUIC either.
//!
//! A machine that vanishes closes nothing, and takes the election timeout.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::dial::{BACKOFF_MIN, Dialer, PeerLink, Route};
use super::monitor::Health;
use super::{Dialers, spawn_for};
use crate::core::host::Input;
use crate::core::host::address::Address;
use crate::core::raft::NodeId;
use crate::server::node::membership::wait_for_removal;
use crate::server::node::transport::handshake::{RECEIPTS_SINCE, Verdict};
use crate::server::node::transport::peers::Lane;

/// The longest pause between two attempts to open a sentinel. A peer that connects ends the pause.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A living peer takes this many round trips to notice a reset and to connect again, with TLS.
const ROUND_TRIPS_TO_RETURN: u32 = 4;

impl Dialer {
    /// Keeps a sentinel to a peer until that is removed, and tells all groups of this process when it is gone.
    pub(super) async fn keep_sentinel(self: Arc<Self>, to: NodeId, groups: Dialers) {
        let health = Health::new(&self.client, to, Lane::Sentinel);
        let keep = async {
            loop {
                let opened = self.open_sentinel(to).await;
                let address = opened.route.address().clone();
                if let Ok((_writer, mut monitor)) = self.begin(opened, &health).await {
                    monitor.ended().await;
                }
                if self.has_ended(to, &address).await {
                    self.report_gone(to, &address, &groups);
                }
                sleep(BACKOFF_MIN).await;
            }
        };
        tokio::select! {
            () = keep => {}
            () = wait_for_removal(&self.addresses.roster, to) => {}
        }
    }

    /// Leaves warnings and refusals to the lanes for packets.
    async fn open_sentinel(&self, to: NodeId) -> PeerLink {
        let contact = self.contacts.of(to);
        let mut pause = BACKOFF_MIN;
        loop {
            let seen = contact.seen();
            for route in self.addresses_of_other(to).into_iter().map(Route::Tcp) {
                match self.handshake(&route, to, Lane::Sentinel).await {
                    Ok((link, Verdict::Accepted(version))) if version >= RECEIPTS_SINCE => {
                        return PeerLink { link, version, route, seen };
                    }
                    // An earlier release takes this for a probe. It may be upgraded.
                    Ok((_, Verdict::Accepted(_))) => pause = PAUSE_MAX,
                    _ => {}
                }
            }
            _ = timeout(pause, contact.returned(seen)).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Whether the peer whose sentinel at `address` has just closed is gone.
    async fn has_ended(&self, to: NodeId, address: &Address) -> bool {
        let began = Instant::now();
        if !self.is_refused(to, address).await {
            return false;
        }
        let timeouts = self.client.timeouts();
        let round_trip = began.elapsed();
        let grace = (timeouts.heartbeat / 5).max(ROUND_TRIPS_TO_RETURN * round_trip).min(timeouts.election);
        if !self.has_closed_connections(to).await {
            return false;
        }

        let grace_end = Instant::now() + grace;
        if self.links.has_quic() {
            let route = Route::Dial(address.clone());
            if let Ok(Ok(_)) = timeout(grace, self.handshake(&route, to, Lane::Sentinel)).await {
                return false;
            }
        }
        sleep_until(grace_end).await;
        self.is_refused(to, address).await && self.contacts.of(to).is_closed(self.lanes_that_close())
    }

    async fn is_refused(&self, to: NodeId, address: &Address) -> bool {
        let Err(error) = self.handshake(&Route::Tcp(address.clone()), to, Lane::Sentinel).await else {
            return false;
        };
        use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
        matches!(error.kind(), ConnectionRefused | ConnectionReset | UnexpectedEof | BrokenPipe)
    }

    /// The lanes whose connections the kernel of a crashed peer closes.
    fn lanes_that_close(&self) -> &'static [Lane] {
        if self.links.has_quic() {
            &[Lane::Sentinel]
        } else {
            &[Lane::Sentinel, Lane::Control, Lane::Entries]
        }
    }

    /// Waits until the last packets of a peer are read, because a later one would pass for a sign of life. Gives up when
    /// the ordinary election is due.
    async fn has_closed_connections(&self, peer: NodeId) -> bool {
        let contact = self.contacts.of(peer);
        timeout(self.client.timeouts().election, contact.closed(self.lanes_that_close())).await.is_ok()
    }

    /// Tells this group, and each data group with a replica at that address.
    fn report_gone(&self, peer: NodeId, address: &Address, groups: &Dialers) {
        self.client.notify(Input::Gone(peer));
        for group in groups.all().into_iter().filter(|group| group.cluster != self.cluster) {
            let status = group.client.raft_status();
            let others = status.configuration.members().filter(|id| *id != status.id);
            for replica in others.filter(|id| group.addresses.of(*id).contains(address)) {
                let dialer = Arc::clone(&group);
                spawn_for(&group.client, async move {
                    if dialer.has_closed_connections(replica).await {
                        dialer.client.notify(Input::Gone(replica));
                    }
                });
            }
        }
    }
}
