//! The leader's slow search for tombstones that a collection had to keep.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::core::geo::{Shipped, State, revisit};
use crate::core::kv::{Key, View};
use crate::server::node::client::Client;

/// The pause between two steps of the search.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped. What a step fails to do is left to the next pass.
pub(super) async fn run(client: &Client) {
    let mut places = BTreeMap::<Key, u64>::new();
    loop {
        sleep(INTERVAL).await;
        let applied = client.latest().position().applied;
        let state = client.geo();
        places.retain(|prefix, _| state.space(prefix).is_some());
        for space in state.spaces.iter().filter(|space| space.tombstones > 0 && client.role().is_leader) {
            let place = places.entry(space.prefix.clone()).or_default();
            let view = client.view();
            let prefix = space.prefix.clone();
            let after = *place;
            let step = spawn_blocking(move || revisit::<Shipped>(&view, &prefix, after));
            let Ok(Ok((command, next))) = step.await else { continue };
            *place = next;
            if let Some(command) = command {
                drop(client.submit_in_order(&command).await);
            }
        }
        if state == State::default() {
            // Only an entry can add a link, so an idle member need not poll.
            client.view_where(|view| view.position().applied != applied).await;
        }
    }
}
