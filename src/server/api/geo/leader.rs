//! The leader's work for the links: it keeps one puller running for each link and prefix, and proposes `Tidy`.
//!
//! A deposed leader may go on for a moment. That is safe, because a merge applies only at the stored cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::puller::Puller;
use super::random;
use crate::core::geo::{Command, Peer, Phase, Reply, Shipped, State};
use crate::core::kv::{Key, View};
use crate::server::client::LinkAccess;
use crate::server::node::client::Client;

/// How often a member looks at its role and its links.
const POLL: Duration = Duration::from_millis(100);

/// The least time between two collections of tombstones.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub(super) async fn run(client: Client, access: LinkAccess) {
    tokio::select! {
        () = client.stopped() => {}
        () = supervise(&client, access) => {}
        () = super::tombstones::run(&client) => {}
    }
}

async fn supervise(client: &Client, access: LinkAccess) {
    // Dropping a `JoinSet` ends its task.
    let mut pullers = BTreeMap::<(Peer, Key), JoinSet<()>>::new();
    let mut next_collection = Instant::now();
    loop {
        let state = if client.role().is_leader { client.geo() } else { State::default() };
        let wanted = ready_links(&state);
        pullers.retain(|link, task| wanted.contains(link) && task.try_join_next().is_none());
        for link in wanted {
            pullers.entry(link).or_insert_with_key(|(peer, prefix)| {
                JoinSet::from_iter([Puller::new(
                    client.clone(),
                    access.clone(),
                    peer.clone(),
                    prefix.clone(),
                )
                .run()])
            });
        }
        // No link of such a prefix runs before the `Tidy`.
        let is_urgent = state.spaces.iter().any(|space| space.phase != Phase::Active || space.awaits_epoch);
        if state.is_tidy_due::<Shipped>() && (is_urgent || Instant::now() >= next_collection) {
            if let Ok(Reply::More) = client.submit_in_order(&Command::Tidy(random())).await {
                continue;
            }
            next_collection = Instant::now() + COLLECT_INTERVAL;
        }
        sleep(POLL).await;
        let applied = client.latest().position().applied;
        if pullers.is_empty() && client.geo() == State::default() {
            // Only an entry can add a link, so an idle member need not poll.
            client.view_where(|view| view.position().applied != applied).await;
        }
    }
}

fn ready_links(state: &State) -> BTreeSet<(Peer, Key)> {
    let pulls = |peer| state.spaces.iter().filter_map(move |space| state.pull(peer, &space.prefix));
    state.peers.iter().flat_map(|peer| pulls(peer.id).map(|pull| (peer.clone(), pull.prefix))).collect()
}
