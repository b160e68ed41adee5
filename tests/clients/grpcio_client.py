"""Uses dkv through gRPC's C library, on which etcd's clients for C++, Python, Ruby and PHP are built.

Usage: grpcio_client.py TARGET, with a target of gRPC such as ipv4:A,B or unix:PATH.
tests/it/applications/libraries.rs runs it, and stops it if it waits too long.
"""

import queue
import sys

import grpc
from pyetcd import etcdrpc as rpc

RENEWALS = 1000


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, got {actual!r}")


def keys(channel):
    kv = rpc.KVStub(channel)
    value = b"0123456789" * 100_000
    kv.Put(rpc.PutRequest(key=b"large", value=value), wait_for_ready=True)
    expect(kv.Range(rpc.RangeRequest(key=b"large")).kvs[0].value == value, True)


def size_limit(channel):
    try:
        rpc.KVStub(channel).Put(rpc.PutRequest(key=b"larger", value=bytes(2 << 20)))
    except grpc.RpcError as error:
        expect(error.details(), "etcdserver: request is too large")
    else:
        raise AssertionError("the put was taken")


def watch(channel):
    # The library compresses only a message that becomes smaller.
    key = b"watched" * 100
    requests = queue.SimpleQueue()
    requests.put(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key)))
    responses = rpc.WatchStub(channel).Watch(iter(requests.get, None))
    expect(next(responses).created, True)
    rpc.KVStub(channel).Put(rpc.PutRequest(key=key, value=b"seen"))
    expect(next(responses).events[0].kv.value, b"seen")
    requests.put(None)
    responses.cancel()


def renewals(channel):
    leases = rpc.LeaseStub(channel)
    renewal = rpc.LeaseKeepAliveRequest(ID=leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=600)).ID)
    ttls = [response.TTL for response in leases.LeaseKeepAlive(iter([renewal] * RENEWALS))]
    expect((len(ttls), set(ttls)), (RENEWALS, {600}))


for compression in grpc.Compression.NoCompression, grpc.Compression.Gzip:
    with grpc.insecure_channel(sys.argv[1], compression=compression) as channel:
        for check in keys, size_limit, watch, renewals:
            check(channel)
    print(f"{compression.name} passed", flush=True)
