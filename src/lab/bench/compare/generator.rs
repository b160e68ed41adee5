//! Sends the traffic of a plan to one cluster. The code is the same for every system.

use std::iter::repeat_with;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use super::kubernetes::{self, Cache};
use super::plan::{Plan, Traffic};
use crate::lab::bench::cluster::{Cluster, MEMBERS};
use crate::lab::bench::keys::{self, List, Pager};
use crate::lab::bench::load::{Client, Clients, Load, Measurement, Operation, Requester};
use crate::lab::bench::watch::Watchers;
use crate::lab::bench::{Error, dataset, steady};
use crate::server::client::{Connection, call};
use crate::server::proto::{PutRequest, PutResponse, method};
use crate::sim::cluster::random::Random;

/// A page has this many keys, if their values fit into [`PAGE_BYTES`].
const PAGE_KEYS: u32 = 500;
const PAGE_BYTES: u32 = 8 << 20;

const FAN_OUT_STREAMS: u16 = 30;

/// The connections and the watchers of one round.
pub(super) struct Generator<'a> {
    plan: &'a Plan,
    channels: Vec<Channel>,
    watchers: Arc<Watchers>,
    cache: Option<Arc<Cache>>,
    seeds: Random,
}

impl<'a> Generator<'a> {
    /// Deals the connections out to the members, beginning with the leader.
    pub(super) async fn connect(
        plan: &'a Plan,
        cluster: &Cluster,
        leader: usize,
        round: u16,
    ) -> Result<Generator<'a>, Error> {
        let members = usize::from(MEMBERS);
        let is_kubernetes = plan.traffic == Traffic::Kubernetes;
        let connections =
            if is_kubernetes { members } else { plan.connections.total(plan.clients.into(), members) };
        let mut channels = Vec::new();
        for number in 0..connections {
            channels.push(cluster.connect((leader + number) % members).await?);
        }
        let (watchers, cache) = match plan.traffic {
            Traffic::FanOut(watchers) => {
                (Watchers::start(cluster, watchers, FAN_OUT_STREAMS, false).await?, None)
            }
            Traffic::Kubernetes => (
                Watchers::start(cluster, MEMBERS.into(), MEMBERS, true).await?,
                Some(Arc::new(Cache::load(&channels[0], plan.keys).await?)),
            ),
            _ => (Watchers::default(), None),
        };
        Ok(Generator {
            plan,
            channels,
            watchers: Arc::new(watchers),
            cache,
            seeds: Random::new(round.into()),
        })
    }

    /// Sends requests for `duration`, and waits for their responses and events. Fails if a request fails.
    pub(super) async fn run(&mut self, duration: Duration) -> Result<Measurement, Error> {
        let Plan { traffic, clients, connections, keys, value_bytes, .. } = *self.plan;
        let load = |operation| Load { operation, clients, connections, value_bytes, keys };
        let page_keys = PAGE_KEYS.min(PAGE_BYTES / value_bytes.max(1));
        let list = List { keys: self.plan.filled_keys(), page_keys, value_bytes };
        let mut channels = self.channels.iter().cycle();
        let mut channel = || Connection::from(channels.next().expect("there is a connection").clone());
        let mut seed = || self.seeds.next_u64();
        let measurement = match traffic {
            Traffic::ClosedLoop(operation) => {
                let count = connections.per_client(MEMBERS.into());
                let client =
                    || Client::new(repeat_with(&mut channel).take(count).collect(), load(operation), seed());
                Clients::run(clients, duration, client).await?
            }
            Traffic::OpenLoop(rate) => {
                let send = || {
                    let mut client = Client::new(vec![channel()], load(Operation::Put), seed());
                    async move { Ok(client.request().await?) }
                };
                let wait = async {
                    sleep(duration).await;
                    Ok(())
                };
                steady::during(rate, send, wait).await?.1
            }
            Traffic::FanOut(_) => {
                let publisher = || Publisher {
                    channel: channel(),
                    load: load(Operation::Put),
                    random: Random::new(seed()),
                    watchers: Arc::clone(&self.watchers),
                };
                Clients::run(clients, duration, publisher).await?
            }
            Traffic::Pages => Clients::run(clients, duration, || Pager::new(channel(), list, 0)).await?,
            Traffic::Kubernetes => {
                let cache = self.cache.as_ref().expect("`connect` has loaded the cache");
                let client = || kubernetes::Client::new(channel(), Arc::clone(cache), list, seed());
                let measurement = Clients::run(clients, duration, client).await?;
                self.watchers.wait_for(keys::revision(&self.channels[0]).await?).await?;
                measurement
            }
        };
        measurement.check()?;
        Ok(measurement)
    }
}

/// Puts a key, and waits until every watcher has the event. So no system gains by letting its watchers lag.
struct Publisher {
    channel: Connection,
    load: Load,
    random: Random,
    watchers: Arc<Watchers>,
}

impl Requester for Publisher {
    async fn request(&mut self) -> Result<(), Status> {
        let key = dataset::key(self.random.below(self.load.keys));
        let put = PutRequest { key, value: vec![b'v'; self.load.value_bytes as usize], ..Default::default() };
        let response: PutResponse = call(self.channel.clone(), method::kv::PUT, put).await?;
        self.watchers.wait_for(response.header.unwrap_or_default().revision).await
    }
}
