//! Decides whether a connection may have another watcher.
//!
//! The last eighth of each limit is kept for connections that hold little, so that one connection cannot lock out the
//! others.

use crate::core::kv::KeyRange;
use crate::core::machine::Sizes;
use crate::core::machine::watch::key_bytes;
use crate::server::node::quota::MemoryPlan;

/// Once the keys are near their limit, a connection gets only this many watchers, with keys of up to this size.
const LATE_WATCHERS_MAX: usize = 64;
const LATE_KEY_BYTES_MAX: usize = 1 << 10;

/// The limits on the watchers of a member.
#[derive(Clone, Copy)]
pub(super) struct Places {
    watchers_max: usize,
    key_bytes_max: usize,
}

/// What the watchers of a member take.
#[derive(Clone, Copy)]
pub(super) struct Taken {
    pub(super) watchers: usize,
    pub(super) key_bytes: usize,
}

impl Places {
    pub(super) fn new(memory: MemoryPlan, is_fed: bool) -> Places {
        let (watchers_max, key_bytes_max) = memory.watchers();
        let fed_max = if is_fed { Sizes::PRODUCTION.fed_watchers_max } else { usize::MAX };
        Places { watchers_max: watchers_max.min(fed_max), key_bytes_max }
    }

    /// Whether there is a place for a watcher of `keys`. `held` counts the watchers of its connection, which takes time.
    pub(super) fn admits(self, taken: Taken, keys: &KeyRange, held: impl FnOnce() -> usize) -> bool {
        let Places { watchers_max, key_bytes_max } = self;
        let bytes = key_bytes(keys);
        if taken.watchers >= watchers_max || taken.key_bytes + bytes > key_bytes_max {
            return false;
        }
        if taken.key_bytes + bytes > key_bytes_max - key_bytes_max / 8 {
            return bytes <= LATE_KEY_BYTES_MAX && held() < LATE_WATCHERS_MAX;
        }
        taken.watchers < watchers_max - watchers_max / 8 || held() < watchers_max / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many watchers each of three connections gets, if each asks until it is refused.
    fn admitted(key_bytes: usize) -> [usize; 3] {
        let places = Places { watchers_max: 800, key_bytes_max: 1 << 20 };
        let keys = KeyRange::One(vec![0; key_bytes].into());
        let mut taken = Taken { watchers: 0, key_bytes: 0 };
        [(); 3].map(|()| {
            let mut held = 0;
            while places.admits(taken, &keys, || held) {
                held += 1;
                taken = Taken { watchers: taken.watchers + 1, key_bytes: taken.key_bytes + key_bytes };
            }
            held
        })
    }

    #[test]
    fn one_connection_leaves_an_eighth_to_the_others() {
        assert_eq!(admitted(1), [700, 100, 0]);
        assert_eq!(admitted(1 << 16), [14, 0, 0]);
    }
}
