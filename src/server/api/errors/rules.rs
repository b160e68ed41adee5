//! The errors of quotas and rate limits. Their metadata tells them from the errors of an overloaded or full member.

use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::core::machine::{Excess, Principal, Resource};
use crate::server::proto::metadata::REFUSED_BY;

fn refused_by(rule: &'static str, mut status: Status) -> Status {
    status.metadata_mut().insert(REFUSED_BY, MetadataValue::from_static(rule));
    status
}

/// Whether a quota or a rate limit is the cause of an error.
pub(crate) fn is_refusal(status: &Status) -> bool {
    status.metadata().contains_key(REFUSED_BY)
}

pub(crate) fn over_quota(excess: &Excess) -> Status {
    let Excess { prefix, resource, limit, used, added } = excess;
    let unit = match resource {
        Resource::Keys => "keys",
        Resource::Bytes => "bytes",
    };
    let message = format!(
        "quota exceeded: the prefix {:?} has {used} of {limit} {unit} and this request would add {added}, so nothing \
         was written",
        String::from_utf8_lossy(prefix)
    );
    refused_by("quota", Status::resource_exhausted(message))
}

/// etcd's clients know this error by its exact text, so only the metadata says which limit it is.
pub(crate) fn over_rate(principal: &Principal) -> Status {
    let rule = match principal {
        Principal::User(_) => "user",
        Principal::Certificate(_) => "certificate",
        Principal::Address(_) => "address",
        Principal::Default => "default",
    };
    refused_by(rule, super::too_many())
}
