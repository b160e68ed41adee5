//! What a request is about. Only this is copied from a request into a log, so no log can hold a value or a password.

use crate::core::kv::Key;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{self, AlarmAction, Request, dkv};

/// Longer keys and details are cut.
const TEXT_BYTES_MAX: usize = 1024;

/// How many further operations of a transaction are listed.
const OTHERS_MAX: usize = 127;

#[derive(Default)]
pub(crate) struct Subject {
    /// The keys of the request. In a transaction they are those of its first write, or else of its first read.
    pub(super) first: Option<Keys>,
    /// The other operations of the same kind in both branches of a transaction, and how many of them are not listed.
    pub(super) others: Vec<Keys>,
    pub(super) unlisted: usize,
    /// The user, role, lease or member.
    pub(super) detail: String,
    /// Whether a transaction has a write, or a call for alarms changes one.
    pub(crate) writes: bool,
    /// Whether a transaction has a put.
    pub(crate) puts: bool,
    /// Whether the request also reads what is not listed here, or reads an earlier revision.
    pub(super) reads_more: bool,
}

pub(super) struct Keys {
    /// The operation, in a transaction.
    pub(super) op: &'static str,
    pub(super) key: Key,
    pub(super) range_end: Key,
}

/// Cuts bytes to their limit, and not within a character of UTF-8.
fn cut(bytes: &[u8]) -> Key {
    if bytes.len() <= TEXT_BYTES_MAX {
        return bytes.into();
    }
    let end = (TEXT_BYTES_MAX - 3..=TEXT_BYTES_MAX).rfind(|at| bytes[*at] & 0xc0 != 0x80);
    [&bytes[..end.unwrap_or(TEXT_BYTES_MAX)], b"..."].concat().as_slice().into()
}

impl Subject {
    pub(crate) const NONE: Subject = Subject {
        first: None,
        others: Vec::new(),
        unlisted: 0,
        detail: String::new(),
        writes: false,
        puts: false,
        reads_more: false,
    };

    pub(crate) fn keys(key: &[u8], range_end: &[u8]) -> Subject {
        Subject { first: Some(Keys { op: "", key: cut(key), range_end: cut(range_end) }), ..Subject::NONE }
    }

    pub(crate) fn with(self, detail: &str) -> Subject {
        Subject { detail: String::from_utf8_lossy(&cut(detail.as_bytes())).into_owned(), ..self }
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.first.is_some()
    }

    /// The key of a request that is about no other, and about no earlier revision of it.
    pub(crate) fn only_key(&self) -> Option<&[u8]> {
        self.only_listed_key().filter(|_| !self.reads_more)
    }

    /// The same, but a transaction that writes may read other keys.
    pub(crate) fn only_listed_key(&self) -> Option<&[u8]> {
        let keys = self.first.as_ref()?;
        let has_others = !self.others.is_empty() || self.unlisted > 0;
        (keys.range_end.is_empty() && !has_others).then_some(&keys.key)
    }

    /// Whether the request is a transaction whose first write is a delete.
    pub(crate) fn starts_with_delete(&self) -> bool {
        self.first.as_ref().is_some_and(|keys| keys.op == "delete")
    }

    fn add(&mut self, op: &'static str, key: &[u8], range_end: &[u8], lists_all: bool) {
        let keys = || Keys { op, key: cut(key), range_end: cut(range_end) };
        match self.first {
            None => self.first = Some(keys()),
            Some(_) if lists_all && self.others.len() < OTHERS_MAX => self.others.push(keys()),
            Some(_) => self.unlisted += 1,
        }
    }

    /// Adds the writes of a transaction, or its reads.
    fn add_txn(&mut self, txn: &proto::TxnRequest, lists_all: bool) {
        for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
            self.puts |= matches!(request, Request::Put(_));
            match (request, self.writes) {
                (Request::Put(put), true) => self.add("put", &put.key, &[], lists_all),
                (Request::DeleteRange(it), true) => self.add("delete", &it.key, &it.range_end, lists_all),
                (Request::Range(it), false) => self.add("get", &it.key, &it.range_end, lists_all),
                (Request::Txn(nested), _) => self.add_txn(nested, lists_all),
                _ => {}
            }
        }
    }
}

/// A request message.
pub(crate) trait Described {
    /// The subject of a call to the method at `path`. Unless it `lists_all`, it has the keys of only one operation.
    fn subject(&self, path: &str, lists_all: bool) -> Subject;
}

impl Described for proto::TxnRequest {
    fn subject(&self, _: &str, lists_all: bool) -> Subject {
        let mut subject = Subject { writes: true, ..Subject::NONE };
        subject.add_txn(self, lists_all);
        if !subject.has_keys() {
            subject.writes = false;
            subject.add_txn(self, lists_all);
            self.compare.iter().for_each(|it| subject.add("compare", &it.key, &it.range_end, lists_all));
        }
        subject.reads_more = !is_about_one_key(self);
        subject
    }
}

/// Whether a transaction has one operation, and compares no key but the first of that operation.
fn is_about_one_key(txn: &proto::TxnRequest) -> bool {
    let mut requests = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    let key = match requests.next() {
        Some(Request::Put(it)) => &it.key,
        Some(Request::DeleteRange(it)) => &it.key,
        Some(Request::Range(it)) if it.revision <= 0 => &it.key,
        _ => return false,
    };
    requests.next().is_none() && txn.compare.iter().all(|it| it.key == *key && it.range_end.is_empty())
}

macro_rules! describe {
    ($($message:ty: |$it:pat_param| $subject:expr;)*) => {$(
        impl Described for $message {
            fn subject(&self, _: &str, _: bool) -> Subject {
                let $it = self;
                $subject
            }
        }
    )*};
}

fn detail(text: &str) -> Subject {
    Subject::NONE.with(text)
}

fn leader_key(leader: Option<&proto::LeaderKey>) -> Subject {
    leader.map_or(Subject::NONE, |leader| Subject::keys(&leader.key, &[]))
}

describe! {
    proto::RangeRequest: |it| Subject { reads_more: it.revision > 0, ..Subject::keys(&it.key, &it.range_end) };
    proto::PutRequest: |it| Subject::keys(&it.key, &[]);
    proto::DeleteRangeRequest: |it| Subject::keys(&it.key, &it.range_end);
    proto::CompactionRequest: |it| detail(&format!("revision {}", it.revision));
    proto::WatchRequest: |it| match &it.request_union {
        Some(RequestUnion::CreateRequest(create)) => Subject::keys(&create.key, &create.range_end),
        _ => Subject::NONE,
    };

    proto::LeaseGrantRequest: |it| detail(&format!("{} seconds", it.ttl));
    proto::LeaseRevokeRequest: |it| detail(&format!("lease {:016x}", it.id));
    proto::LeaseTimeToLiveRequest: |it| detail(&format!("lease {:016x}", it.id));
    proto::LockRequest: |it| Subject::keys(&it.name, &[]);
    proto::UnlockRequest: |it| Subject::keys(&it.key, &[]);
    proto::CampaignRequest: |it| Subject::keys(&it.name, &[]);
    proto::LeaderRequest: |it| Subject::keys(&it.name, &[]);
    proto::ProclaimRequest: |it| leader_key(it.leader.as_ref());
    proto::ResignRequest: |it| leader_key(it.leader.as_ref());

    proto::MemberAddRequest: |it| detail(&it.peer_urls.join(","));
    proto::MemberUpdateRequest: |it| detail(&format!("member {:x} at {}", it.id, it.peer_urls.join(",")));
    proto::MemberRequest: |it| detail(&format!("member {:x}", it.id));
    proto::MoveLeaderRequest: |it| detail(&format!("member {:x}", it.target_id));
    proto::AlarmRequest: |it| Subject { writes: it.action != i32::from(AlarmAction::Get), ..Subject::NONE };
    dkv::NamedValue: |it| detail(&format!("{} {}", it.name, it.value));
    dkv::ChangeRequest: |it| detail(&it.action.as_ref().map(|it| format!("{it:?}")).unwrap_or_default());
    dkv::LinkRequest: |it| detail(&format!("cluster {} for {}", it.name, it.prefixes.join(",")));
    dkv::UnlinkRequest: |it| detail(&format!("cluster {}", it.name));
    dkv::ForgetRequest: |it| Subject::keys(it.prefix.as_bytes(), &[]);
    dkv::Quota: |it| Subject::keys(&it.prefix, &[]).with(&it.terms());
    dkv::RemoveQuotaRequest: |it| Subject::keys(&it.prefix, &[]);
    dkv::RateLimit: |it| detail(&it.to_string());
    dkv::Principal: |it| detail(&it.to_string());

    (): |_| Subject::NONE;
    proto::DefragmentRequest: |_| Subject::NONE;
    proto::DowngradeRequest: |_| Subject::NONE;
    proto::HashKvRequest: |_| Subject::NONE;
    proto::HealthCheckRequest: |_| Subject::NONE;
    proto::LeaseKeepAliveRequest: |_| Subject::NONE;
    proto::LeaseLeasesRequest: |_| Subject::NONE;
    proto::MemberListRequest: |_| Subject::NONE;
    proto::SnapshotRequest: |_| Subject::NONE;
    proto::StatusRequest: |_| Subject::NONE;
    dkv::ComparePageRequest: |_| Subject::NONE;
    dkv::FinishRequest: |_| Subject::NONE;
    dkv::GeoStatusRequest: |_| Subject::NONE;
    dkv::PullRequest: |_| Subject::NONE;
    dkv::SpaceRequest: |_| Subject::NONE;
    dkv::StampsRequest: |_| Subject::NONE;
    dkv::TakeoverSource: |_| Subject::NONE;
    dkv::TopRequest: |_| Subject::NONE;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_is_cut_between_characters() {
        let key = format!("a{}", "é".repeat(TEXT_BYTES_MAX));
        assert_eq!(cut(key.as_bytes()).as_slice(), format!("{}...", &key[..TEXT_BYTES_MAX - 1]).as_bytes());
        assert_eq!(cut(&[0x80; TEXT_BYTES_MAX + 1]).len(), TEXT_BYTES_MAX + 3);
    }
}
