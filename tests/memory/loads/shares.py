"""The shares of a member with 256 MiB, as docs/reference/resources.md has them."""

from cgroup import MIB

LIMIT_MIB = 256
# A load attempts at least this many times its share.
FACTOR = 10

CONNECTIONS = 1024
CALLS = 8192
REQUEST_BYTES = 8 * MIB
REPLY_BYTES = 12 * MIB
STREAMS = 4096
WATCHERS = 16_384
UNSENT_BYTES = 64 * MIB
OLD_STATE_BYTES = 85 * MIB
DELETED_KEYS = 32_768
WAITING_LOGINS = 16_384
