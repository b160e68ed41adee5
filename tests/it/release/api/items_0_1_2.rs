//! Uses the supported items that release 0.1.2 added. Frozen: see `mod.rs`.

use std::ffi::OsStr;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkv::codec::Wire;
use dkv::embed::{Builder, Error, ErrorKind, Member};
use dkv::node::EngineKind;
use dkv::node::client::{Client, RaftStatus};
use dkv::node::metrics::{Histogram, Times};
use dkv::node::notes::Roster;
use dkv::node::quota::QuotaUsage;
use dkv::node::server::Extras;
use dkv::tls::Files;

// codec::Wire
fn string_traits(this: String) -> impl Wire { this }

// embed::Builder
fn builder_traits(this: Builder) -> impl Clone + Debug + Send + Sync { this }
fn builder_new(data_dir: impl AsRef<Path>) -> Builder { Builder::new(data_dir) }
fn builder_name(this: Builder, name: &str) -> Builder { Builder::name(this, name) }
fn builder_client_url(this: Builder, url: &str) -> Builder { Builder::client_url(this, url) }
fn builder_peer_url(this: Builder, url: &str) -> Builder { Builder::peer_url(this, url) }
fn builder_initial_cluster(this: Builder, members: impl IntoIterator<Item = (impl Display, impl Display)>)
    -> Builder
{
    Builder::initial_cluster(this, members)
}
fn builder_join(this: Builder, peer_urls: impl IntoIterator<Item = impl Display>) -> Builder {
    Builder::join(this, peer_urls)
}
fn builder_engine(this: Builder, engine: EngineKind) -> Builder { Builder::engine(this, engine) }
fn builder_shards(this: Builder, groups: u16) -> Builder { Builder::shards(this, groups) }
fn builder_client_tls(this: Builder, files: Files) -> Builder { Builder::client_tls(this, files) }
fn builder_peer_tls(this: Builder, files: Files) -> Builder { Builder::peer_tls(this, files) }
fn builder_set(this: Builder, flag: &str, value: impl AsRef<OsStr>) -> Builder {
    Builder::set(this, flag, value)
}
fn builder_start(this: Builder) -> impl Future<Output = Result<Member, Error>> + Send { Builder::start(this) }

// embed::Error
fn error_traits(this: Error) -> impl Clone + Debug + Display + Send + Sync + std::error::Error { this }
fn error_kind(this: &Error) -> ErrorKind { Error::kind(this) }

// embed::ErrorKind
fn error_kind_match(this: ErrorKind) {
    match this {
        ErrorKind::Config => {}
        ErrorKind::Listen => {}
        ErrorKind::Locked => {}
        ErrorKind::Storage => {}
        ErrorKind::Join => {}
        ErrorKind::Removed => {}
        ErrorKind::Other => {}
        _ => {}
    }
}
fn error_kind_traits(this: ErrorKind) -> impl Copy + Debug + Eq + Hash + Send + Sync { this }

// embed::Member
fn member_traits(this: Member) -> impl Debug + Send + Sync { this }
fn member_client_url(this: &Member) -> &str { Member::client_url(this) }
fn member_peer_url(this: &Member) -> &str { Member::peer_url(this) }
fn member_ready(this: &Member) -> impl Future<Output = Result<(), Error>> + Send { Member::ready(this) }
fn member_failed(this: &Member) -> impl Future<Output = Error> + Send { Member::failed(this) }
fn member_stop(this: Member) -> impl Future<Output = Result<(), Error>> + Send { Member::stop(this) }

// node::client::Client
fn client_has_space(this: &Client) -> bool { Client::has_space(this) }
fn client_quota_usage(this: &Client) -> QuotaUsage { Client::quota_usage(this) }
fn client_raft_status(this: &Client) -> Arc<RaftStatus> { Client::raft_status(this) }
fn client_resign(this: &Client, within: Duration) -> impl Future<Output = ()> + Send {
    Client::resign(this, within)
}

// node::metrics::Histogram
fn histogram_alias(this: Histogram) -> Times { this }

// node::notes::Roster
fn roster_traits(this: Roster) -> impl Ord { this }

// node::server::Extras
fn extras_archive_bytes(this: Extras, archive_bytes: u64) -> Extras {
    Extras::archive_bytes(this, archive_bytes)
}
