//! Creates and removes links. A member first asks the other cluster who it is, and refuses a link that cannot work.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::task::spawn_blocking;
use tonic::{Code, Status};

use super::remote::{Remote, RemoteError};
use super::{GeoService, random, refused};
use crate::core::geo::{
    CLOCK_AHEAD_MAX, Command, PREFIX_BYTES_MAX, PREFIXES_MAX, Peer, Phase, Refusal, Reply,
};
use crate::core::kv::KeyRange;
use crate::core::machine::Tables;
use crate::server::api::errors;
use crate::server::api::member::caller;
use crate::server::client::{LinkAccess, complete_url};
use crate::server::node::client::clock_micros;
use crate::server::proto::dkv::{
    ForgetRequest, GeoChangeResponse, Hello, HelloPrefix, LinkRequest, UnlinkRequest,
};

const NAME_BYTES_MAX: usize = 32;
const URLS_MAX: usize = 9;
const URL_BYTES_MAX: usize = 270;

/// Why a link is refused before it is proposed.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("a link's name must have 1 to {NAME_BYTES_MAX} characters from a-z, 0-9 and -")]
    Name,
    #[error("a link needs 1 to {URLS_MAX} URLs of at most {URL_BYTES_MAX} bytes")]
    Urls,
    #[error("{0:?} is not a client URL such as https://10.0.0.1:2379")]
    Url(String),
    #[error("a link needs 1 to {PREFIXES_MAX} prefixes of 1 to {PREFIX_BYTES_MAX} bytes")]
    Prefixes,
    #[error("{0} is sharded, and a sharded cluster cannot be linked")]
    Sharded(String),
    #[error("cannot link to {0}: {1}")]
    Unusable(String, RemoteError),
    #[error(
        "cannot reach the other cluster at {0}. Use its client URLs, as this cluster's members reach them"
    )]
    Unreachable(String),
    #[error("{0} and {1} belong to different clusters: create one link for each")]
    TwoClusters(String, String),
    #[error(
        "the clocks of this member and {0} are {1:.1?} apart, and the limit is {CLOCK_AHEAD_MAX:?}: synchronize \
         them, because the later write wins"
    )]
    Clocks(String, Duration),
    #[error(
        "the prefix overlaps {0:?}, which the other cluster replicates: use the same prefix, or a disjoint one"
    )]
    Overlaps(String),
}

impl From<LinkError> for Status {
    fn from(error: LinkError) -> Status {
        let code = match error {
            LinkError::Name | LinkError::Urls | LinkError::Url(_) | LinkError::Prefixes => {
                Code::InvalidArgument
            }
            LinkError::Unreachable(_) => Code::Unavailable,
            _ => Code::FailedPrecondition,
        };
        Status::new(code, error.to_string())
    }
}

/// Checks the form of a request, and returns its complete URLs.
fn validate(
    LinkRequest { name, urls, prefixes }: &LinkRequest,
    has_tls: bool,
) -> Result<Vec<String>, LinkError> {
    let fits = |list: &[String], count_max, bytes_max| {
        (1..=count_max).contains(&list.len()) && list.iter().all(|one| (1..=bytes_max).contains(&one.len()))
    };
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(LinkError::Name);
    } else if !fits(urls, URLS_MAX, URL_BYTES_MAX) {
        return Err(LinkError::Urls);
    } else if !fits(prefixes, PREFIXES_MAX, PREFIX_BYTES_MAX) {
        return Err(LinkError::Prefixes);
    }
    urls.iter().map(|url| complete_url(url, has_tls).ok_or_else(|| LinkError::Url(url.clone()))).collect()
}

/// Returns a member's answer, and the least difference of the clocks that explains it.
async fn greet(url: &str, access: &LinkAccess) -> Result<(Hello, Duration), RemoteError> {
    let mut remote = Remote::connect(url, access).await?;
    let before = clock_micros();
    let hello = remote.hello().await?;
    let after = clock_micros();
    let skew = before.saturating_sub(hello.clock).max(hello.clock.saturating_sub(after));
    Ok((hello, Duration::from_micros(skew)))
}

/// Asks all URLs at once. Returns one answer, and a note if some URLs gave none.
async fn survey(urls: &[String], access: &LinkAccess) -> Result<(Hello, Option<String>), LinkError> {
    let ask = |url: &String| {
        let url = url.clone();
        let access = access.clone();
        async move { (greet(&url, &access).await, url) }
    };
    let mut found = None::<(Hello, String)>;
    let mut silent = Vec::new();
    for (answer, url) in urls.iter().map(ask).collect::<JoinSet<_>>().join_all().await {
        match answer {
            Ok((hello, _)) if hello.is_sharded => {
                return Err(LinkError::Sharded(format!("the cluster at {url}")));
            }
            Ok((_, skew)) if skew > CLOCK_AHEAD_MAX => return Err(LinkError::Clocks(url, skew)),
            Ok((hello, _)) => match found {
                Some((other, at)) if other.id != hello.id => return Err(LinkError::TwoClusters(at, url)),
                _ => found = Some((hello, url)),
            },
            Err(error @ (RemoteError::Connection(_) | RemoteError::Silent)) => {
                silent.push(format!("{url} ({error})"))
            }
            Err(error) => return Err(LinkError::Unusable(url, error)),
        }
    }
    let (hello, _) = found.ok_or_else(|| LinkError::Unreachable(silent.join(", ")))?;
    Ok((hello, (!silent.is_empty()).then(|| format!("warning: cannot check {}", silent.join(", ")))))
}

impl GeoService {
    /// Succeeds if this cluster can have links.
    async fn require_links(&self) -> Result<(), Status> {
        if self.backend.shards().is_some() {
            return Err(LinkError::Sharded("this cluster".to_owned()).into());
        }
        // Callers take `Unimplemented` to mean that the server lacks this service.
        self.member.require_history("a link").await.map_err(|status| match status.code() {
            Code::Unimplemented => Status::failed_precondition(status.message()),
            _ => status,
        })
    }

    async fn change_links(&self, command: &Command) -> Result<(), Status> {
        match self.member.client.submit_in_order(command).await.map_err(errors::failed)? {
            Reply::Refused(refusal @ (Refusal::NotLinked | Refusal::NotReplicated | Refusal::Busy)) => {
                Err(Status::failed_precondition(format!("{refusal}: see `dkv geo status`")))
            }
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Ok(()),
        }
    }

    /// This cluster's id, which it gets now if it has none.
    async fn identify(&self) -> Result<u64, Status> {
        self.require_links().await?;
        if self.member.client.geo().id == 0 {
            self.change_links(&Command::Identify(random())).await?;
        }
        Ok(self.member.client.geo().id)
    }

    pub(crate) async fn hello(&self) -> Result<Hello, Status> {
        let is_sharded = self.backend.shards().is_some();
        let id = if is_sharded { 0 } else { self.identify().await? };
        let spaces =
            self.member.client.geo().spaces.into_iter().filter(|space| space.phase != Phase::Forgetting);
        let prefixes = spaces.map(|space| HelloPrefix {
            prefix: String::from_utf8_lossy(&space.prefix).into_owned(),
            peers: space.links.iter().map(|link| link.peer).collect(),
        });
        Ok(Hello { id, clock: clock_micros(), is_sharded, prefixes: prefixes.collect() })
    }

    pub(crate) async fn link(&self, request: LinkRequest) -> Result<GeoChangeResponse, Status> {
        let urls = validate(&request, self.link_access.tls.is_some())?;
        let LinkRequest { name, prefixes, .. } = request;
        let own_id = self.identify().await?;
        let (other, note) = survey(&urls, &self.link_access).await?;
        let overlaps = |HelloPrefix { prefix, .. }: &&HelloPrefix| {
            prefixes.iter().any(|own| own != prefix && (own.starts_with(prefix) || prefix.starts_with(own)))
        };
        if let Some(theirs) = other.prefixes.iter().find(overlaps).filter(|_| other.id != own_id) {
            return Err(LinkError::Overlaps(theirs.prefix.clone()).into());
        }

        let mut notes = Vec::from_iter(note);
        if urls.iter().any(|url| url.starts_with("http://")) {
            notes.push(
                "warning: the link has no TLS, so keys and values travel in plain text: use https URLs"
                    .to_owned(),
            );
        }
        let is_mutual =
            |own| other.prefixes.iter().any(|theirs| &theirs.prefix == own && theirs.peers.contains(&own_id));
        if !prefixes.iter().all(is_mutual) {
            notes.push(format!(
                "data flows once you have run `dkv geo link` on {name} too, with the same prefixes"
            ));
        }
        for prefix in
            prefixes.iter().filter(|prefix| self.member.client.geo().space(prefix.as_bytes()).is_none())
        {
            let view = self.member.client.view();
            let keys = KeyRange::From(prefix.as_bytes().into());
            let first = spawn_blocking(move || view.index_range(&keys).next().transpose());
            let first = first.await.map_err(|_| errors::stopped())??;
            if first.is_some_and(|(key, _)| key.starts_with(prefix.as_bytes())) {
                notes.push(format!("warning: the existing keys under {prefix:?} lose against any write or delete of the same key in {name}"));
            }
        }
        let keys = prefixes.iter().map(|prefix| prefix.as_bytes().into()).collect();
        caller::confirm()?;
        // The origins of new prefixes derive from this number, so they differ even if the cluster runs on an old copy.
        self.change_links(&Command::Identify(random())).await?;
        self.change_links(&Command::Link { peer: Peer::new(name, other.id, urls), prefixes: keys }).await?;
        Ok(GeoChangeResponse { prefixes, notes })
    }

    pub(crate) async fn unlink(
        &self,
        UnlinkRequest { name, prefix }: UnlinkRequest,
    ) -> Result<GeoChangeResponse, Status> {
        self.require_links().await?;
        self.member.read().await?;
        let linked = self.member.client.link_statuses().into_iter().filter(|link| link.name == name);
        let prefixes =
            prefix.clone().map_or_else(|| linked.map(|link| link.prefix).collect(), |one| vec![one]);
        let mut notes =
            vec![format!("run `dkv geo unlink` on {name} too, or it keeps tombstones for this cluster")];
        self.change_links(&Command::Unlink { name, prefix: prefix.map(|one| one.as_bytes().into()) }).await?;
        if self.member.client.geo().spaces.iter().any(|space| space.links.is_empty()) {
            notes.push(
                "a prefix without links keeps its tombstones until you run `dkv geo forget`".to_owned(),
            );
        }
        Ok(GeoChangeResponse { prefixes, notes })
    }

    pub(crate) async fn forget(
        &self,
        ForgetRequest { prefix }: ForgetRequest,
    ) -> Result<GeoChangeResponse, Status> {
        self.require_links().await?;
        self.change_links(&Command::Forget(prefix.as_bytes().into())).await?;
        Ok(GeoChangeResponse { prefixes: vec![prefix], notes: Vec::new() })
    }
}
