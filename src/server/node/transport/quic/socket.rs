//! The UDP socket under the QUIC endpoint. It counts the datagrams that cannot be from a peer, and keeps nothing of them.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use nix::sys::socket::{setsockopt, sockopt};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, Runtime, TokioRuntime, UdpPoller};
use quinn_proto::HashedConnectionIdGenerator;

use super::QuicCounters;

/// The only version of QUIC that members speak.
pub(super) const VERSION: u32 = 1;

/// The largest datagram that a member accepts: what fits into an Ethernet frame.
pub(super) const DATAGRAM_BYTES_MAX: u16 = 1472;

/// The smallest datagram that may open a connection (RFC 9000 §14.1).
const OPENING_BYTES_MIN: usize = 1200;

/// The receive buffer that a member asks for. The system may grant less.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// Why a datagram cannot be from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Stray,
    Oversized,
    Foreign,
}

/// Looks at the fields of a QUIC header that are not encrypted.
fn fault_of(datagram: &[u8], ids: &HashedConnectionIdGenerator) -> Option<Fault> {
    let is_own = |id: Option<&[u8]>| id.is_some_and(|id| ids.validate(&ConnectionId::new(id)).is_ok());
    let id_at = |at: usize| datagram.get(at..at + ids.cid_len());
    match *datagram {
        _ if datagram.len() > usize::from(DATAGRAM_BYTES_MAX) => Some(Fault::Oversized),
        [0x40..=0x7f, ..] => (!is_own(id_at(1))).then_some(Fault::Stray),
        [first @ 0xc0..=0xff, a, b, c, d, ..] if u32::from_be_bytes([a, b, c, d]) == VERSION => {
            let opens = first < 0xd0 && datagram.len() >= OPENING_BYTES_MIN;
            (!opens && !is_own(id_at(6))).then_some(Fault::Stray)
        }
        _ => Some(Fault::Foreign),
    }
}

#[derive(Debug)]
pub(super) struct Screened {
    socket: Arc<dyn AsyncUdpSocket>,
    /// The key of this endpoint's connection ids.
    id_key: u64,
    counters: Arc<QuicCounters>,
}

impl Screened {
    pub(super) fn new(socket: UdpSocket, id_key: u64, counters: Arc<QuicCounters>) -> io::Result<Screened> {
        setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES).ok();
        Ok(Screened { socket: TokioRuntime.wrap_udp_socket(socket)?, id_key, counters })
    }
}

impl AsyncUdpSocket for Screened {
    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(context, buffers, metas))?;
        let ids = HashedConnectionIdGenerator::from_key(self.id_key);
        for (buffer, meta) in buffers.iter().zip(metas).take(count) {
            self.counters.foreign.add(u64::from(meta.len == 0));
            // The kernel may have joined several datagrams of one sender.
            let mut is_wanted = false;
            for datagram in buffer[..meta.len].chunks(meta.stride.max(1)) {
                let fault = fault_of(datagram, &ids);
                match fault {
                    Some(Fault::Stray) => self.counters.stray.add(1),
                    Some(Fault::Oversized) => self.counters.oversized.add(1),
                    Some(Fault::Foreign) => self.counters.foreign.add(1),
                    None => {}
                }
                // A stateless reset looks like a stray datagram. The endpoint drops all others.
                is_wanted |= matches!(fault, None | Some(Fault::Stray));
            }
            if !is_wanted {
                meta.len = 0;
            }
        }
        Poll::Ready(Ok(count))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagrams_are_sorted_by_their_headers() {
        let mut ids = HashedConnectionIdGenerator::from_key(1);
        let own = ids.generate_cid();
        let other = HashedConnectionIdGenerator::from_key(2).generate_cid();
        let fault = |head: &[u8], id: &[u8], size_bytes| {
            let mut datagram = [head, id].concat();
            datagram.resize(size_bytes, 0);
            fault_of(&datagram, &ids)
        };
        let short = &[0x41];
        let initial = &[0xc0, 0, 0, 0, 1, 8];
        let handshake = &[0xe0, 0, 0, 0, 1, 8];
        assert_eq!(fault(short, &own, 1472), None);
        assert_eq!(fault(short, &own, 1473), Some(Fault::Oversized));
        assert_eq!(fault(short, &own, 5), Some(Fault::Stray));
        assert_eq!(fault(short, &other, 100), Some(Fault::Stray));
        assert_eq!(fault(initial, &other, 1200), None);
        assert_eq!(fault(initial, &other, 1199), Some(Fault::Stray));
        assert_eq!(fault(handshake, &own, 100), None);
        assert_eq!(fault(handshake, &other, 1200), Some(Fault::Stray));
        assert_eq!(fault(&[0xc0, 0, 0, 0, 2, 8], &own, 1200), Some(Fault::Foreign));
        assert_eq!(fault(&[0x12, 0x34], &[], 40), Some(Fault::Foreign));
    }
}
