//! One cluster over the regions. The fault proxy delays each packet by half the round trip between its two members.

use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::{Lab, REGIONS, TIMEOUT};
use crate::cli::supervisor::ports::MemberPorts;
use crate::lab::bench::Error;
use crate::lab::bench::cluster::{Cluster, wait_for_history};
use crate::lab::proxy::Proxy;
use crate::lab::proxy::wan::Line;
use crate::server::client::submit;
use crate::server::proto::dkv::{NamedValue, SetResponse};
use crate::server::proto::{
    MemberAddRequest, MemberAddResponse, MoveLeaderRequest, MoveLeaderResponse, method,
};

/// The number of voters in each region.
pub(super) type Layout = [usize; 3];

/// The member that leads. It is in the first region.
pub(super) const LEADER: usize = 0;

/// The regions that get a learner.
const DISTANT: [usize; 2] = [1, 2];

/// The value of the setting `read-lease`.
pub(super) const READ_LEASE: Duration = Duration::from_millis(500);

/// The pause before a refused change of the members or the leader is repeated.
const RETRY: Duration = Duration::from_millis(200);

pub(super) struct Stretched<'a> {
    lab: &'a Lab<'a>,
    pub(super) cluster: Cluster,
    voters: usize,
    /// The region and the ports of the voters, and then of the learners.
    regions: Vec<usize>,
    ports: Vec<MemberPorts>,
    listeners: JoinSet<()>,
    /// The lines of the clients that have no member in their region.
    lines: Vec<Line>,
}

impl<'a> Stretched<'a> {
    /// Starts the voters. See [`Lab::cluster`] for `number`.
    pub(super) async fn start(lab: &'a Lab<'a>, number: u16, layout: Layout) -> Result<Stretched<'a>, Error> {
        let of_voters = layout.iter().enumerate().flat_map(|(region, voters)| repeat_n(region, *voters));
        let regions: Vec<_> = of_voters.chain(DISTANT).collect();
        let (cluster, ports) = lab.cluster(number, regions.len() as u16)?;
        let proxy =
            Proxy::delaying(regions.len(), &|from, to| lab.round_trip(regions[from], regions[to]) / 2);
        let mut listeners = JoinSet::new();
        for (slot, member) in ports.iter().enumerate() {
            let listener = TcpListener::bind(member.peer_address()).await.map_err(Error::Proxy)?;
            listeners.spawn(Arc::clone(&proxy).serve(listener, slot, member.proxied_address()));
        }
        let voters = layout.iter().sum();
        let mut this = Stretched { lab, cluster, voters, regions, ports, listeners, lines: Vec::new() };
        for member in 0..voters {
            this.start_member(member, "new")?;
        }
        this.place_leader().await?;
        wait_for_history(&this.cluster.connect(LEADER).await?).await?;
        Ok(this)
    }

    fn start_member(&mut self, member: usize, state: &str) -> Result<(), Error> {
        let ports = &self.ports[member];
        let region = REGIONS[self.regions[member]];
        let listen = ports.proxied_address();
        let flags = ["--region", region, "--listen-peer-urls", &listen, "--initial-cluster-state", state];
        self.cluster.add(ports, &self.ports[..self.voters.max(member + 1)], &flags)
    }

    /// Makes [`LEADER`] the leader. The setting `leader-region` would take longer, and may choose another member.
    pub(super) async fn place_leader(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let leader = self.cluster.wait_for_leader().await?;
            if leader == LEADER {
                return Ok(());
            }
            let target_id = self.cluster.status(LEADER).await?.header.unwrap_or_default().member_id;
            let leader = self.cluster.endpoints().only(&self.ports[leader].client_address());
            let method = method::maintenance::MOVE_LEADER;
            let request = MoveLeaderRequest { target_id };
            if submit::<_, MoveLeaderResponse>(&leader, method, request).await.is_err() {
                sleep(RETRY).await;
            }
        }
        Err(Error::Timeout { what: "the transfer of leadership", timeout: TIMEOUT })
    }

    /// Adds a learner to each distant region.
    pub(super) async fn add_learners(&mut self) -> Result<(), Error> {
        let voters = self.cluster.endpoints();
        let deadline = Instant::now() + TIMEOUT;
        for member in self.voters..self.ports.len() {
            let peer_urls = vec![format!("http://{}", self.ports[member].peer_address())];
            let method = method::cluster::MEMBER_ADD;
            let request = MemberAddRequest { peer_urls, is_learner: true };
            while let Err(error) = submit::<_, MemberAddResponse>(&voters, method, request.clone()).await {
                if Instant::now() > deadline {
                    return Err(error.into());
                }
                sleep(RETRY).await;
            }
            self.start_member(member, "existing")?;
            self.place_leader().await?;
        }
        Ok(())
    }

    pub(super) async fn set_lease(&self, is_on: bool) -> Result<(), Error> {
        let value = if is_on { format!("{}ms", READ_LEASE.as_millis()) } else { "off".to_owned() };
        let request = NamedValue { name: "read-lease".to_owned(), value };
        let _: SetResponse = submit(&self.cluster.endpoints(), method::settings::SET, request).await?;
        Ok(())
    }

    /// The round trip from the leader to the farthest voter of the nearest majority.
    pub(super) fn quorum_round_trip(&self) -> Duration {
        let from_leader = |region: &usize| self.lab.round_trip(self.regions[LEADER], *region);
        let mut times: Vec<_> = self.regions[..self.voters].iter().map(from_leader).collect();
        times.sort();
        times[self.voters / 2]
    }

    /// Connects a client to the leader, the learner or a voter in its region, or else to the distant leader.
    pub(super) async fn client(&mut self, region: usize) -> Result<Channel, Error> {
        let members = self.cluster.endpoints();
        let mut preferred = [LEADER].into_iter().chain((0..members.endpoints.len()).rev());
        if let Some(member) = preferred.find(|member| self.regions[*member] == region) {
            return self.cluster.connect(member).await;
        }
        let mut line = Line::new(self.lab.round_trip(region, self.regions[LEADER]) / 2);
        let address = line.route_to(&members.endpoints[LEADER]).await.map_err(Error::Proxy)?;
        self.lines.push(line);
        Ok(members.endpoint(&address.to_string())?.connect_lazy())
    }

    pub(super) async fn stop(mut self) {
        self.cluster.stop().await;
        self.listeners.shutdown().await;
    }
}
