"""Uses a cluster through pyetcd (etcd-sdk-python on PyPI).

Usage: pyetcd_client.py HOST:PORT, in a directory with the `certs` of `dkv cert`.
tests/it/applications/libraries.rs runs it, and stops it if it waits too long.
"""

import sys
import threading
import time

import pyetcd
from pyetcd.events import DeleteEvent, PutEvent


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, got {actual!r}")


def history(etcd):
    first = etcd.put("colour", "red").header.revision
    etcd.put("colour", "green")
    value, metadata = etcd.get("colour")
    expect((value, metadata.version, metadata.create_revision), (b"green", 2, first))
    expect(etcd.get("colour", revision=first)[0], b"red")
    expect(etcd.get("colour", revision=first - 1)[0], None)


def transaction(etcd):
    def claim(owner):
        return etcd.transaction(
            compare=[etcd.transactions.version("owner") == 0],
            success=[etcd.transactions.put("owner", owner)],
            failure=[etcd.transactions.get("owner")],
        )

    expect(claim("first")[0], True)
    succeeded, [[(owner, _)]] = claim("second")
    expect((succeeded, owner), (False, b"first"))


def watch(etcd):
    first = etcd.put("jobs/1", "queued").header.revision
    events, cancel = etcd.watch_prefix("jobs/", start_revision=first, prev_kv=True)
    etcd.put("other", "ignored")
    etcd.put("jobs/1", "running")
    etcd.delete("jobs/1")
    for expected in [
        (PutEvent, b"queued", b"", first),
        (PutEvent, b"running", b"queued", first + 2),
        (DeleteEvent, b"", b"running", first + 3),
    ]:
        event = next(events)
        expect((type(event), event.value, event.prev_value, event.mod_revision), expected)
    cancel()


def lease(etcd):
    kept = etcd.lease(10)
    etcd.put("kept", "alive", lease=kept)
    expect((kept.granted_ttl, list(kept.keys)), (10, [b"kept"]))
    # This lease is granted later and lasts longer, so only keep-alives let the first one outlive it.
    etcd.put("abandoned", "alive", lease=etcd.lease(11))
    while etcd.get("abandoned")[0] is not None:
        expect([response.TTL for response in kept.refresh()], [10])
        time.sleep(0.5)
    expect(etcd.get("kept")[0], b"alive")
    kept.revoke()
    expect((etcd.get("kept")[0], kept.remaining_ttl), (None, -1))


def lock(etcd):
    first, second = etcd.lock("door", ttl=600), etcd.lock("door", ttl=600)
    expect(first.acquire(), True)
    expect(second.acquire(timeout=0), False)
    # The second lock watches the key until the first one is released.
    threading.Timer(0.5, first.release).start()
    expect(second.acquire(timeout=None), True)
    expect((first.is_acquired(), second.is_acquired()), (False, True))


host, port = sys.argv[1].split(":")
with pyetcd.client(
    host, int(port), ca_cert="certs/ca.crt", cert_cert="certs/client.crt", cert_key="certs/client.key"
) as client:
    for check in [history, transaction, watch, lease, lock]:
        check(client)
        print(check.__name__, "passed", flush=True)
