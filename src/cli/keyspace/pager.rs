//! Divides the read of a range into pages of about equal size.

use prost::Message;

use crate::server::client::ClientError;
use crate::server::proto::{RangeRequest, RangeResponse};

/// The size that a page aims at. A request can limit only the number of keys.
const PAGE_BYTES: usize = 4 << 20;
const FIRST_PAGE_KEYS: i64 = 16;
const PAGE_KEYS_MAX: i64 = 4096;

pub(crate) struct Pager {
    /// The request for the next page, unless the last one has been read.
    next: Option<RangeRequest>,
}

impl Pager {
    /// Without a revision in `range`, each page is read at the current one.
    pub(crate) fn new(range: RangeRequest) -> Pager {
        Pager { next: Some(RangeRequest { limit: FIRST_PAGE_KEYS, ..range }) }
    }

    pub(crate) fn request(&self) -> Option<RangeRequest> {
        self.next.clone()
    }

    /// Takes the answer to the request.
    pub(crate) fn advance(&mut self, page: &RangeResponse) {
        let asked = self.next.take().expect("the page was requested");
        let key_bytes = page.encoded_len() / page.kvs.len().max(1) + 1;
        let limit = ((PAGE_BYTES / key_bytes) as i64).clamp(1, PAGE_KEYS_MAX.min(2 * asked.limit));
        let last = page.kvs.last().filter(|_| page.more);
        self.next = last.map(|last| RangeRequest { key: [&last.key[..], &[0]].concat(), limit, ..asked });
    }

    /// Asks for one key next, because a page may have failed for its size. Returns false if that changes nothing.
    pub(crate) fn shrink(&mut self, error: &ClientError) -> bool {
        // Smaller pages would need more of the reads that a rate limit allows.
        !error.is_over_rate()
            && self.next.as_mut().is_some_and(|next| std::mem::replace(&mut next.limit, 1) > 1)
    }
}
