"""All loads at once."""

import asyncio

from trial import Trial, until
from wire import Outcome

from . import old_states, requests, store, streams, unread

CONCURRENT = [
    requests.calls,
    requests.large_headers,
    requests.large_requests,
    requests.small_requests,
    streams.streams,
    streams.locks,
    streams.watchers,
    unread.sorted_ranges,
    unread.stalled_lists,
    unread.stalled_watchers,
    unread.departures,
    unread.windowless_lists,
    unread.windowless_watchers,
    unread.gateway_lists,
    unread.gateway_watchers,
    old_states.old_states,
]
# These would keep the others from connecting and from writing, so they join later.
LATE = [requests.connections, store.store, store.long_keys, store.large_deletes]


async def together(trial: Trial) -> None:
    """No client leaves before the last load has ended. Logins are missing, since the other loads have no user."""
    trial.is_together = True
    early = [asyncio.create_task(load(trial)) for load in CONCURRENT]
    await until("half of the loads hold their pressure", lambda: sum(task.done() for task in early) >= len(early) / 2, 600)
    await asyncio.gather(*early, *(load(trial) for load in LATE))
    trial.is_together = False
    trial.require(all(trial.outcomes[outcome] for outcome in Outcome), "attempts were accepted, refused and closed")
