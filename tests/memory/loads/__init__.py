"""The loads by their names. Each returns with its pressure still on, and fails if it has not reached it."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from trial import Trial

from . import logins, old_states, ordinary, requests, store, streams, surroundings, together, unread


@dataclass(frozen=True)
class Load:
    run: Callable[[Trial], Awaitable[None]]
    limit_file: str = "memory.max"
    # The limit at the member's start, if it is not that of the run.
    first_limit_mib: int | None = None
    # Peers with the member's limit would refuse puts at their own quota, whatever the member does.
    peer_limit_mib: int | None = None


LOADS = {
    "ordinary": Load(ordinary.ordinary),
    "connections": Load(requests.connections),
    "calls": Load(requests.calls),
    "large-headers": Load(requests.large_headers),
    "large-requests": Load(requests.large_requests),
    "small-requests": Load(requests.small_requests),
    "sorted-ranges": Load(unread.sorted_ranges),
    "streams": Load(streams.streams),
    "locks": Load(streams.locks),
    "watchers": Load(streams.watchers),
    "stalled-watchers": Load(unread.stalled_watchers),
    "stalled-lists": Load(unread.stalled_lists),
    "windowless-watchers": Load(unread.windowless_watchers),
    "windowless-lists": Load(unread.windowless_lists),
    "gateway-watchers": Load(unread.gateway_watchers),
    "gateway-lists": Load(unread.gateway_lists),
    "departures": Load(unread.departures),
    "old-states": Load(old_states.old_states),
    "store": Load(store.store),
    "long-keys": Load(store.long_keys),
    "leases": Load(store.leases),
    "large-deletes": Load(store.large_deletes),
    "logins": Load(logins.logins),
    "high": Load(surroundings.high, limit_file="memory.high", peer_limit_mib=1024),
    "lowered": Load(surroundings.lowered, first_limit_mib=1024),
    "neighbour": Load(surroundings.neighbour),
    "get-inside": Load(surroundings.get_inside),
    "together": Load(together.together),
    "control-kill": Load(surroundings.control_kill),
    "control-freeze": Load(surroundings.control_freeze),
}
