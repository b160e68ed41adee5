//! `dkv.Geo`: moves the batches of [`geo`] between linked clusters, over their client ports.
//!
//! | file | job |
//! |---|---|
//! | `admin` | checks and changes links |
//! | `status` | reports links, hashes and stamps |
//! | `source` | streams batches to another cluster, from any member |
//! | `leader`, `puller` | run on the leader: pull batches, propose merges, and tidy |
//! | `remote` | connects and logs in to another cluster |

mod admin;
mod leader;
mod puller;
mod remote;
mod source;
mod status;
mod tombstones;

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Once};

use tokio::sync::Semaphore;
use tonic::Status;

use self::source::PULLS_MAX;
use super::backend::Backend;
use super::member::Member;
use crate::core::geo;
use crate::server::client::LinkAccess;

pub(crate) struct GeoService {
    member: Arc<Member>,
    backend: Backend,
    link_access: LinkAccess,
    links_started: Once,
    /// Has a permit for each stream that other clusters can still open.
    pulls: Semaphore,
}

impl GeoService {
    pub(super) fn new(member: Arc<Member>, backend: Backend, link_access: LinkAccess) -> GeoService {
        GeoService {
            member,
            backend,
            link_access,
            links_started: Once::new(),
            pulls: Semaphore::new(PULLS_MAX),
        }
    }

    /// Starts the task that runs the links while this member leads, unless it has been started.
    pub(super) fn start_links(&self) {
        if self.backend.shards().is_none() {
            let start =
                || drop(tokio::spawn(leader::run(self.member.client.clone(), self.link_access.clone())));
            self.links_started.call_once(start);
        }
    }
}

fn refused(refusal: &geo::Refusal) -> Status {
    Status::failed_precondition(refusal.to_string())
}

/// A number from which a cluster derives its id. The operating system seeds the hasher.
fn random() -> u64 {
    RandomState::new().hash_one(())
}
