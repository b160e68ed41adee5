//! Decides whether the connections of one lane to one peer carry anything.
//!
//! The kernel knows only the next hop. A proxy may take bytes and pass none on, and a path may lose every large packet.
//! So the receiving process sends *receipts*: counts of the bytes that it has read. A connection has *stalled* if bytes
//! wait and no receipt covers more of them for a time. The sender then opens another.
//!
//! Slow is not dead. Any byte that the peer reads is progress, and the time grows with the pauses that the link has shown.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use core::mem::take;
use core::time::Duration;

use super::Rules;

/// No shorter silence is a stall, whatever the election timeout is. A busy machine may pause a process for a second.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// The allowed silence grows to at most this multiple of the least one.
const SILENCE_FACTOR_MAX: u32 = 4;

/// A link may be silent for this multiple of a pause after which it has gone on.
const PAUSE_FACTOR: u32 = 3;

/// A pause is forgotten after this multiple of its length.
const PAUSE_MEMORY: u32 = 30;

/// No shorter delay is slow, because a receipt itself waits for a while.
const SLOW_MIN: Duration = Duration::from_millis(300);

/// A connection that has carried this much can carry large packets.
const PROOF_BYTES: u64 = 32 << 10;

/// How the entries for a peer get through.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Delivery {
    /// They arrive in time, or there are none, or the peer's release sends no receipts.
    #[default]
    Timely,
    /// They wait on the link for more than half an election timeout.
    Slow,
    /// New connections stall too, or none can be opened.
    Blocked,
}

/// For how long a member's dials may fail before it asks the peer to open the connection. A peer that has just
/// connected is usually reached by the next dial, and a leader must be heard again before an election begins.
pub(crate) fn call_back_delay<H: Rules>(election: Duration) -> Option<Duration> {
    H::asks_for_call_back().then_some(election.min(Duration::from_secs(1)) / 4)
}

/// What the connections of one lane have shown.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Proof {
    election: Duration,
    /// How many connections in a row have stalled before they had proven themselves.
    stalls: u32,
    /// The longest recent silence of a connection that had carried large packets, or has gone on since.
    pause: Duration,
    is_unconnected: bool,
    connection: Connection,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Connection {
    age: Duration,
    /// The bytes that the peer has read, and for how long further ones have waited since.
    read_bytes: u64,
    silent_for: Duration,
    /// The bytes that were sent when the current measure of the delay began, and its time so far.
    goal_bytes: u64,
    waited: Duration,
    is_slow: bool,
}

impl Proof {
    pub(crate) fn new(election: Duration) -> Proof {
        Proof {
            election,
            stalls: 0,
            pause: Duration::ZERO,
            is_unconnected: false,
            connection: Connection::default(),
        }
    }

    /// For how long a fast link may be silent, and for how long a lane may lack a connection.
    pub(crate) fn least_silence(&self) -> Duration {
        SILENCE_MIN.max(2 * self.election)
    }

    /// For how long the current connection may be silent.
    pub(crate) fn allowed_silence(&self) -> Duration {
        let least = self.least_silence();
        // A link may be too slow for even one receipt in that time. It would never get the chance to show its pauses.
        let after_stalls = least * self.stalls.clamp(1, SILENCE_FACTOR_MAX);
        // After a stall, the next connection must first show that large packets pass at all.
        let after_pause = if self.stalls == 0 { PAUSE_FACTOR * self.pause } else { Duration::ZERO };
        after_stalls.max(after_pause).min(least * SILENCE_FACTOR_MAX)
    }

    /// A new connection carries the lane.
    pub(crate) fn connect(&mut self) {
        self.is_unconnected = false;
        self.connection = Connection::default();
    }

    /// The lane has had no connection for the [least silence](Proof::least_silence).
    pub(crate) fn miss_connection(&mut self) {
        self.is_unconnected = true;
        // An outage says nothing about the size of the packets that pass after it.
        self.stalls = 0;
    }

    /// Takes the bytes that were sent on the current connection, and those that the peer has read. The previous check
    /// was `gap` ago. Returns whether the connection has stalled.
    pub(crate) fn has_stalled<H: Rules>(&mut self, gap: Duration, sent_bytes: u64, read_bytes: u64) -> bool {
        let allowed_silence = self.allowed_silence();
        let slow = SLOW_MIN.max(self.election / 2);
        let connection = &mut self.connection;
        connection.age += gap;

        if read_bytes > connection.read_bytes || read_bytes >= sent_bytes {
            connection.read_bytes = read_bytes;
            self.pause = take(&mut connection.silent_for).max(self.pause.saturating_sub(gap / PAUSE_MEMORY));
        } else {
            connection.silent_for += gap;
        }

        if read_bytes >= connection.goal_bytes {
            // A link that stays busy is as slow as its latest measure says.
            connection.is_slow = take(&mut connection.waited) >= slow && read_bytes < sent_bytes;
            connection.goal_bytes = sent_bytes;
        } else {
            connection.waited += gap;
            connection.is_slow |= connection.waited >= slow;
        }

        // A few small packets prove nothing, because they pass where large ones do not.
        let has_lasted = connection.age >= 2 * allowed_silence && connection.silent_for.is_zero();
        if read_bytes >= PROOF_BYTES || has_lasted {
            self.stalls = 0;
        }
        let has_stalled = connection.silent_for >= allowed_silence && H::ends_stalled_connection();
        if has_stalled {
            self.stalls = self.stalls.saturating_add(1);
            // It may only have paused. If its successors got no more time, a large entry might never arrive.
            if read_bytes >= PROOF_BYTES {
                self.pause = connection.silent_for;
            }
        }
        has_stalled
    }

    pub(crate) fn delivery(&self) -> Delivery {
        // One stall says only that one connection was dead.
        if self.is_unconnected || self.stalls >= 2 {
            Delivery::Blocked
        } else if self.connection.is_slow {
            Delivery::Slow
        } else {
            Delivery::Timely
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::host::Shipped;

    const GAP: Duration = Duration::from_millis(100);

    fn proof() -> Proof {
        Proof::new(Duration::from_secs(1))
    }

    /// How many checks it takes until a connection stalls that has read this much of a megabyte.
    fn checks_until_stall(proof: &mut Proof, read_bytes: u64) -> Option<u32> {
        (0..1000).find(|_| proof.has_stalled::<Shipped>(GAP, 1 << 20, read_bytes))
    }

    #[test]
    fn one_stall_ends_a_connection_and_a_second_blocks_the_lane() {
        let mut proof = proof();
        let mut stall = |read_bytes| {
            proof.connect();
            let checks = checks_until_stall(&mut proof, read_bytes);
            (checks, proof.delivery())
        };
        assert_eq!(stall(100), (Some(20), Delivery::Slow));
        assert_eq!(stall(100), (Some(20), Delivery::Blocked));
        assert_eq!(stall(100), (Some(40), Delivery::Blocked));
        assert_eq!(stall(100), (Some(60), Delivery::Blocked));
        assert_eq!(stall(100), (Some(80), Delivery::Blocked));
        assert_eq!(stall(100), (Some(80), Delivery::Blocked));
        assert_eq!(stall(PROOF_BYTES), (Some(20), Delivery::Slow), "large packets have passed");
        assert_eq!(stall(100), (Some(20), Delivery::Blocked));
    }

    #[test]
    fn a_slow_link_with_growing_pauses_never_stalls() {
        let mut proof = proof();
        for (read_bytes, checks) in (1..).zip([15, 40, 75, 75]) {
            assert!(!(0..checks).any(|_| proof.has_stalled::<Shipped>(GAP, 1 << 20, read_bytes)));
            assert_eq!(proof.delivery(), Delivery::Slow);
        }
        assert!(!proof.has_stalled::<Shipped>(GAP, 1 << 20, 1 << 20));
        assert_eq!(proof.delivery(), Delivery::Timely);
    }

    #[test]
    fn a_link_whose_every_pause_exceeds_the_least_silence_stalls_once() {
        let mut proof = proof();
        let mut read_bytes = 0;
        let mut stalls = 0;
        for check in 0..3000 {
            // It pauses for 2.6 seconds in every 8.
            read_bytes += if check % 80 < 54 { 15_000 } else { 0 };
            if proof.has_stalled::<Shipped>(GAP, u64::MAX, read_bytes) {
                stalls += 1;
                read_bytes = 0;
                proof.connect();
            }
        }
        assert_eq!(stalls, 1);
    }

    #[test]
    fn a_busy_link_whose_receipts_follow_closely_is_timely() {
        let mut proof = proof();
        for check in 2..100 {
            assert!(!proof.has_stalled::<Shipped>(GAP, check * 1000, (check - 2) * 1000));
            assert_eq!(proof.delivery(), Delivery::Timely);
        }
    }

    #[test]
    fn a_block_ends_with_a_connection_that_lasts() {
        let mut proof = proof();
        proof.miss_connection();
        assert_eq!(proof.delivery(), Delivery::Blocked);
        proof.connect();
        assert_eq!(proof.delivery(), Delivery::Timely);

        for _ in 0..2 {
            checks_until_stall(&mut proof, 0);
            proof.connect();
        }
        assert!(!proof.has_stalled::<Shipped>(GAP, 100, 100));
        assert_eq!(proof.delivery(), Delivery::Blocked);
        assert!(!proof.has_stalled::<Shipped>(Duration::from_secs(8), 100, 100));
        assert_eq!(proof.delivery(), Delivery::Timely);
    }
}
