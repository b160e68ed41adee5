//! Random sequences of propose, partition and heal give the same results on whole servers as on the abstract cluster.

use dkv::raft::Index;
use dkv_models::actors::{Process, SystemState};
use dkv_models::refinement::spec::{Action, Cluster, Replica};
use dkv_models::servers::{Server, Servers, Workload, unrestricted};
use dkv_models::suite::auxiliary::budgets;
use proptest::prelude::*;
use proptest::sample::select;
use stateright::Model;

use crate::cases;

/// A path through the actor model, which checks all its properties at each step.
struct Walk {
    model: Servers,
    state: SystemState<Server>,
}

impl Walk {
    fn new(workload: Workload) -> Walk {
        let model = unrestricted(workload, budgets(u8::MAX, u8::MAX, u8::MAX, u8::MAX));
        Walk { state: model.init_states().remove(0), model }
    }

    /// Takes one of the actions whose text begins with `prefix`. Returns whether there was one.
    fn take(&mut self, prefix: &str, choice: usize) -> bool {
        let mut actions = Vec::new();
        self.model.actions(&self.state, &mut actions);
        actions.retain(|action| action.to_string().starts_with(prefix));
        let Some(at) = choice.checked_rem(actions.len()) else { return false };
        self.state = self.model.next_state(&self.state, actions.swap_remove(at)).expect("it is enabled");
        assert!(self.state.history.violated.is_none(), "{:?}", self.state);
        true
    }

    fn deliver_all(&mut self) {
        while self.take("deliver", 0) {}
    }
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Propose,
    Partition(usize),
    Heal,
}

const IDS: [usize; 3] = [0, 1, 2];

/// Replicates and commits all that the links allow under replica 0. Returns whether that replica reaches a majority.
fn replicate(cluster: &mut Cluster<u8>) -> bool {
    let reached: Vec<_> = (1..IDS.len()).filter(|id| !cluster.cuts.contains(&(0, *id))).collect();
    let follow = |cluster: &mut Cluster<u8>| {
        for id in &reached {
            cluster.step(Action::Follow(*id, cluster.replicas[&0].clone())).expect("it is reachable");
        }
    };
    follow(cluster);
    let commits = if reached.is_empty() { 0 } else { cluster.replicas[&0].tail.len() };
    cluster.step(Action::Lead(0, vec![IDS.into()], commits, Vec::new())).expect("a majority holds them");
    follow(cluster);
    !reached.is_empty()
}

fn operations() -> impl Strategy<Value = Vec<Operation>> {
    let operation = prop_oneof![
        3 => Just(Operation::Propose),
        2 => select(&IDS[..]).prop_map(Operation::Partition),
        2 => Just(Operation::Heal),
    ];
    prop::collection::vec(operation, 1..16)
}

fn actions() -> impl Strategy<Value = Vec<(&'static str, usize)>> {
    let prefix = prop_oneof![
        20 => Just("deliver"),
        2 => Just("fire Heartbeat"),
        5 => select(&["propose", "partition", "heal", "fire LeaderFresh", "fire Election"][..]),
        1 => select(&["propose", "fire CheckQuorum"][..]),
    ];
    prop::collection::vec((prefix, 0..6_usize), 1..200)
}

proptest! {
    #![proptest_config(cases::config(48))]

    /// The abstract cluster runs by itself here, and predicts each server's log, commit index and value.
    #[test]
    fn the_abstract_cluster_predicts_the_servers(operations in operations()) {
        let mut walk = Walk::new(Workload::Copy);
        let mut cluster = Cluster::<u8>::new(IDS.len());
        let mut proposed = 0;
        let setup = walk.state.committed().len();
        for operation in operations {
            let (text, action) = match operation {
                Operation::Propose => {
                    proposed += 1;
                    ("propose".to_owned(), Action::Lead(0, Vec::new(), 0, vec![proposed]))
                }
                Operation::Partition(id) => {
                    let others = IDS.into_iter().filter(|other| *other != id);
                    let links = others.flat_map(|other| [(id, other), (other, id)]).collect();
                    (format!("partition n{}", id + Server::FIRST_ID), Action::Cut(links))
                }
                Operation::Heal => ("heal".to_owned(), Action::Restore(cluster.cuts.clone())),
            };
            cluster.step(action).expect("the abstract cluster allows it");
            walk.take(&text, 0);
            walk.deliver_all();
            // Time stands still without a majority, because the leader would step down.
            for _ in 0..if replicate(&mut cluster) { 3 } else { 0 } {
                walk.take("fire Heartbeat", 0);
                walk.deliver_all();
            }
            prop_assert_eq!(walk.state.committed().len(), setup + cluster.committed.len(), "{:?}", walk.state);
            for (server, Replica { prefix, tail, known }) in walk.state.actor_states.iter().zip(cluster.replicas.values()) {
                let index = |count: usize| Index((setup + count) as u64);
                let value = cluster.committed[..*known].last().unwrap_or(&0).to_string();
                let real = (server.node().log().last().index, server.applied(), server.get("k"));
                prop_assert_eq!(real, (index(prefix + tail.len()), index(*known), Some(value)), "{:?}", walk.state);
            }
        }
    }

    /// Here messages and timers race too, and leaders change. The abstract cluster follows each step under its own guards.
    #[test]
    fn every_server_holds_a_prefix_of_the_abstract_cluster(workload in select(&Workload::ALL[..]), actions in actions()) {
        let mut walk = Walk::new(workload);
        for (prefix, choice) in actions {
            walk.take(prefix, choice);
            let cluster = &walk.state.history.cluster;
            prop_assert_eq!(&cluster.committed[..], walk.state.committed());
            for (server, replica) in walk.state.actor_states.iter().zip(cluster.replicas.values()) {
                let expected = Server::snapshot_after(&cluster.committed[..replica.known]);
                prop_assert!(expected == Some(server.snapshot()), "{:?}", walk.state);
            }
        }
    }
}
