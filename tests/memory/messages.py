"""The methods and the protobuf messages of etcd's API that the loads need."""

RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
DELETE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"
COMPACT = "/etcdserverpb.KV/Compact"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
STATUS = "/etcdserverpb.Maintenance/Status"
MOVE_LEADER = "/etcdserverpb.Maintenance/MoveLeader"
AUTH = "/etcdserverpb.Auth/"
LOCK = "/v3lockpb.Lock/Lock"


def varint(value: int) -> bytes:
    encoded = bytearray()
    while value >= 128:
        encoded.append(value & 127 | 128)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def field(tag: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


# These extend a range or a delete.
KEYS_ONLY = field(8, 1)
COUNT_ONLY = field(9, 1)
WITH_PREVIOUS = field(3, 1)


def read_varint(message: bytes, position: int) -> tuple[int, int]:
    """Returns the value and the position after it."""
    value = 0
    for count, byte in enumerate(message[position : position + 10]):
        value |= (byte & 127) << 7 * count
        if byte < 128:
            return value, position + count + 1
    raise ValueError("a varint has no end")


def parse(message: bytes) -> tuple[dict[int, int], dict[int, bytes]]:
    """Returns the last number and the last string of each tag."""
    numbers = {}
    strings = {}
    position = 0
    while position < len(message):
        key, position = read_varint(message, position)
        value, position = read_varint(message, position)
        if key & 7 == 0:
            numbers[key >> 3] = value
        else:
            strings[key >> 3] = message[position : position + value]
            position += value
    return numbers, strings


def number(message: bytes, tag: int) -> int:
    return parse(message)[0].get(tag, 0)


def string(message: bytes, tag: int) -> bytes:
    return parse(message)[1].get(tag, b"")


def revision_of(reply: bytes) -> int:
    return number(string(reply, 1), 3)


def count_of(range_reply: bytes) -> int:
    return number(range_reply, 4)


def events_of(watch_reply: bytes) -> bytes:
    return string(watch_reply, 11)


def is_cancelled(watch_reply: bytes) -> bool:
    return number(watch_reply, 4) == 1


def end_of(prefix: bytes) -> bytes:
    return prefix[:-1] + bytes([prefix[-1] + 1])


def key(name: bytes) -> bytes:
    """A range or a delete of one key."""
    return field(1, name)


def span(first: bytes, end: bytes) -> bytes:
    """A range or a delete of several keys."""
    return field(1, first) + field(2, end)


def prefixed(prefix: bytes) -> bytes:
    return span(prefix, end_of(prefix))


def sorted_range(prefix: bytes) -> bytes:
    """Sorts by descending modification revision, so that the member cannot stream the reply."""
    return prefixed(prefix) + field(5, 2) + field(6, 3)


def limit(count: int) -> bytes:
    return field(3, count)


def put(name: bytes, value: bytes, lease: int = 0) -> bytes:
    return field(1, name) + field(2, value) + field(3, lease)


def transaction(puts: list[bytes]) -> bytes:
    return b"".join(field(2, field(2, one)) for one in puts)


def watch(prefix: bytes, has_previous: bool = False) -> bytes:
    return field(1, prefixed(prefix) + field(6, has_previous))


def watch_since(prefix: bytes, revision: int) -> bytes:
    return field(1, prefixed(prefix) + field(3, revision))


def grant(seconds: int) -> bytes:
    return field(1, seconds)


def lock(name: bytes, lease: int) -> bytes:
    return field(1, name) + field(2, lease)
