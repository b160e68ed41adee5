//! Released names that dkv itself no longer uses.
//!
//! An alias within a module that is still in use, such as `client::Standing`, is a re-export in that module.

use std::sync::Arc;
use std::time::Duration;

use super::client::{Client, RaftStatus};
use super::quota::QuotaUsage;
// Release 0.1.0 made the hidden paths public by accident. They are not part of the supported library.
#[doc(hidden)]
pub use super::{
    membership::admission::{self as roll, OTHER_CLUSTER},
    monitor::digest,
    storage::{applied_hint as committed, snapshots, wal},
    transport::rpc as questions,
};
#[doc(hidden)]
pub use crate::core::host::Timeouts as Pace;
use crate::core::host::admission::{Incarnation, LogPosition, Record};

/// Member metadata: names and URLs, which etcd calls attributes.
pub mod notes {
    #[doc(hidden)]
    pub use crate::core::host::metadata::Metadata as Note;
    pub use crate::core::host::metadata::{Listed, Metadata, Roster};
}

#[doc(hidden)]
pub mod founding {
    pub use crate::server::node::storage::bootstrap::{
        BEFORE, NewMember, NewMember as Founding, Survivor, Survivor as Remains, create_member as found,
        finish, foreign_file as stranger, is_unused, random_ids as draw, read_survivor as remains, replace,
    };
}

#[doc(hidden)]
pub mod damage {
    pub use crate::server::node::storage::corruption::{Corruption, Corruption as Damage, Kind, REPLACE};
}

impl Client {
    /// A copy of [`raft_status`](Client::raft_status).
    #[must_use]
    #[doc(hidden)]
    pub fn standing(&self) -> RaftStatus {
        Arc::unwrap_or_clone(self.raft_status())
    }

    /// The earlier name of [`quota_usage`](Client::quota_usage).
    #[must_use]
    #[doc(hidden)]
    pub fn filling(&self) -> QuotaUsage {
        self.quota_usage()
    }

    /// The earlier name of [`has_space`](Client::has_space).
    #[must_use]
    #[doc(hidden)]
    pub fn has_room(&self) -> bool {
        self.has_space()
    }

    /// The earlier name of [`resign`](Client::resign).
    #[doc(hidden)]
    pub async fn hand_over(&self, within: Duration) {
        self.resign(within).await;
    }
}

impl Record {
    /// As [`refusal`](Record::refusal), with the refusal as a message.
    #[must_use]
    #[doc(hidden)]
    pub fn refused_after(&self, known: Incarnation, told: LogPosition, held: LogPosition) -> Option<String> {
        self.refusal(known, told, held).map(|refusal| refusal.to_string())
    }
}
