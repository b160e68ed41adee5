//! `dkv.Geo`: moves the batches of [`geo`] between linked clusters, over their client ports.
//!
//! | file | job |
//! |---|---|
//! | `messages` | the methods and their messages |
//! | `admin` | checks and changes links |
//! | `status` | reports links, hashes and stamps |
//! | `source` | streams batches to another cluster, from any member |
//! | `leader`, `puller` | run on the leader: pull batches, propose merges, and tidy |
//! | `remote`, `user` | connect and log in to another cluster |

mod admin;
mod leader;
pub(crate) mod messages;
mod puller;
mod remote;
mod source;
mod status;
mod tombstones;
mod user;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::remote::{LinkAccess, LinkTls, RemoteError};
pub(super) use self::source::PULLS_MAX;
pub(crate) use self::user::{UserFile, UserFileError};
use super::Api;
use super::grpc::RequestBody;
use crate::geo;

/// The start of the paths of all its methods.
pub(super) const SERVICE: &str = "/dkv.Geo/";

impl Api {
    /// Sets the files for links with `https` URLs.
    pub(crate) fn with_link_tls(mut self, tls: Option<LinkTls>) -> Api {
        self.link_access.tls = tls;
        self
    }

    /// Sets the user as which links log in.
    pub(crate) fn with_link_user(mut self, user: Option<UserFile>) -> Api {
        self.link_access.user = user;
        self
    }

    /// Starts the task that runs the links while this member leads, unless it has been started.
    pub(super) fn start_links(&self) {
        if self.shards.is_none() {
            let start = || drop(tokio::spawn(leader::run(self.client.clone(), self.link_access.clone())));
            self.links_started.call_once(start);
        }
    }

    pub(super) async fn call_geo(self: &Arc<Api>, request: Request<RequestBody>) -> Response<Body> {
        let (uri, intake) = (request.uri().clone(), &self.intake);
        match uri.path() {
            messages::LINK => intake.unary(request, |request| self.link(request)).await,
            messages::UNLINK => intake.unary(request, |request| self.unlink(request)).await,
            messages::FORGET => intake.unary(request, |request| self.forget(request)).await,
            messages::HELLO => intake.unary(request, |()| self.hello()).await,
            messages::STATUS => intake.reply(request, |request, share| self.geo_status(request, share)).await,
            messages::STAMPS => intake.reply(request, |request, share| self.stamps(request, share)).await,
            messages::PULL => self.waiting_stream(request, Api::serve_pull).await,
            path => Status::unimplemented(format!("dkv does not implement {path}")).into_http(),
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
