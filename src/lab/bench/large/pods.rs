//! Keys like those of Kubernetes' pods: `/registry/pods/nsN/pod-HASH`.

use crate::sim::cluster::random::Random;

pub(super) const PREFIX: &[u8] = b"/registry/pods/";
pub(super) const KEY_BYTES: u64 = 44;

const NAMESPACE_PODS: u64 = 10_000;

/// Keys sort like their numbers, because each pod of a namespace has its own interval of hashes.
pub(super) fn key(number: u64) -> Vec<u8> {
    let namespace = number / NAMESPACE_PODS;
    let interval = u64::MAX / NAMESPACE_PODS;
    let hash = number % NAMESPACE_PODS * interval + Random::new(number).below(interval);
    [PREFIX, format!("ns{namespace:06}/pod-{hash:016x}").as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_one_length_and_sort_like_their_numbers() {
        let keys = Vec::from_iter((0..2 * NAMESPACE_PODS + 2).chain([8_000_000]).map(key));
        assert!(keys.is_sorted_by(|a, b| a < b));
        assert!(keys.iter().all(|key| key.len() as u64 == KEY_BYTES));
    }
}
