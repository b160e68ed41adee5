//! Links running clusters pairwise, each pair over a [`Line`] that delays its traffic and can be cut.

mod round_trips;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Code;

pub(crate) use self::round_trips::RoundTrips;
use self::round_trips::pairs;
use super::proxy::wan::Line;
use crate::server::client::{ClientError, Endpoints, Login, submit};
use crate::server::proto::dkv::{GeoChangeResponse, GeoStatus, GeoStatusRequest, LinkRequest};
use crate::server::proto::method;

/// The pause between two attempts to link, and between two comparisons of the hashes.
const POLL: Duration = Duration::from_millis(100);

/// A cluster and the client addresses of its members, which do not use TLS.
#[derive(Clone, Debug)]
pub(crate) struct Region {
    pub(crate) name: String,
    pub(crate) addresses: Vec<String>,
}

impl Region {
    /// Whether some members run, and all of those support links. A new cluster first raises its feature level.
    async fn is_ready(&self, login: &Login) -> bool {
        let mut has_answered = false;
        for address in &self.addresses {
            match submit(
                &Endpoints { login: login.clone(), ..Endpoints::plain(vec![address.clone()]) },
                method::geo::HELLO,
                (),
            )
            .await
            {
                Ok(()) => has_answered = true,
                Err(ClientError::Unreachable(_)) => {}
                // Waiting would not help, and the link reports the error.
                Err(error) if error.is_denied() => return true,
                Err(_) => return false,
            }
        }
        has_answered
    }
}

/// Whether repeating a request to a cluster that is ready would not help.
fn is_final(error: &ClientError) -> bool {
    let ClientError::Rejected(status) = error else { return false };
    error.is_denied() || matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition)
}

/// The hash of each prefix that a cluster replicates.
pub(crate) type Hashes = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot open a port for the traffic between regions: {0}")]
    Listen(#[from] io::Error),
    #[error("cannot link {from} to {to}: {source}")]
    Link { from: String, to: String, source: Box<ClientError> },
    #[error("cannot get the hashes of {region}: {source}")]
    Status { region: String, source: Box<ClientError> },
    #[error("the regions do not have equal hashes after {timeout:?}: {hashes:?}")]
    Diverged { timeout: Duration, hashes: Vec<Hashes> },
}

/// A region is identified by its position. Dropping the mesh closes its lines.
pub(crate) struct Mesh {
    regions: Vec<Region>,
    lines: BTreeMap<(usize, usize), Line>,
    /// The URLs at which the first region reaches the second.
    urls: BTreeMap<(usize, usize), Vec<String>>,
    login: Login,
}

impl Mesh {
    /// Opens the lines on the current runtime.
    pub(crate) async fn start(
        regions: Vec<Region>,
        round_trip: &dyn Fn(usize, usize) -> Duration,
    ) -> Result<Mesh, Error> {
        let mut lines = BTreeMap::new();
        let mut urls = BTreeMap::<_, Vec<_>>::new();
        for (a, b) in pairs(regions.len()) {
            let mut line = Line::new(round_trip(a, b) / 2);
            for (from, to) in [(a, b), (b, a)] {
                for address in &regions[to].addresses {
                    urls.entry((from, to))
                        .or_default()
                        .push(format!("http://{}", line.route_to(address).await?));
                }
            }
            lines.insert((a, b), line);
        }
        Ok(Mesh { regions, lines, urls, login: Login::default() })
    }

    /// Sets the user that creates the links.
    pub(crate) fn with_login(self, login: Login) -> Mesh {
        Mesh { login, ..self }
    }

    /// Makes each cluster pull from all others. Waits up to `timeout` for clusters that are still starting.
    pub(crate) async fn link(&self, prefixes: &[String], timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        for region in &self.regions {
            while !region.is_ready(&self.login).await && Instant::now() < deadline {
                sleep(POLL).await;
            }
        }
        for ((from, to), urls) in &self.urls {
            let from = &self.regions[*from];
            let to = &self.regions[*to].name;
            let request = LinkRequest { name: to.clone(), urls: urls.clone(), prefixes: prefixes.to_vec() };
            let mut members =
                Endpoints { login: self.login.clone(), ..Endpoints::plain(from.addresses.clone()) };
            while let Err(error) =
                submit::<_, GeoChangeResponse>(&members, method::geo::LINK, request.clone()).await
            {
                if is_final(&error) || Instant::now() > deadline {
                    return Err(Error::Link {
                        from: from.name.clone(),
                        to: to.clone(),
                        source: error.into(),
                    });
                }
                members.endpoints.rotate_left(1);
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Cuts the line between two different regions.
    pub(crate) fn cut(&self, a: usize, b: usize) {
        self.lines[&(a.min(b), a.max(b))].set_cut(true);
    }

    /// Cuts all lines of a region.
    pub(crate) fn isolate(&self, region: usize) {
        (0..self.regions.len()).filter(|other| *other != region).for_each(|other| self.cut(region, other));
    }

    pub(crate) fn heal(&self) {
        self.lines.values().for_each(|line| line.set_cut(false));
    }

    /// The hashes of each region. A cut does not affect these requests.
    pub(crate) async fn hashes(&self) -> Result<Vec<Hashes>, Error> {
        let mut all = Vec::new();
        for Region { name, addresses } in &self.regions {
            let status = submit(
                &Endpoints::plain(addresses.clone()),
                method::geo::STATUS,
                GeoStatusRequest { hash: true },
            )
            .await;
            let GeoStatus { prefixes, .. } =
                status.map_err(|error| Error::Status { region: name.clone(), source: error.into() })?;
            all.push(prefixes.into_iter().filter_map(|status| Some((status.prefix, status.hash?))).collect());
        }
        Ok(all)
    }

    /// Waits until all regions have the same hashes, and returns how long that took.
    pub(crate) async fn converge(&self, timeout: Duration) -> Result<Duration, Error> {
        let start = Instant::now();
        loop {
            match self.hashes().await {
                Ok(all) if all.iter().all(|one| !one.is_empty() && *one == all[0]) => {
                    return Ok(start.elapsed());
                }
                hashes if start.elapsed() > timeout => {
                    return Err(Error::Diverged { timeout, hashes: hashes? });
                }
                _ => sleep(POLL).await,
            }
        }
    }
}
