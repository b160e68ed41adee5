"""Long-lived clients that use etcd3gw, OpenStack's library for the JSON gateway.

usage: etcd3gw_client.py PORT USER:PASSWORD watch KEY REVISION | lock TTL | expire SECONDS

USER:PASSWORD is empty if authentication is off. The output has the format of `etcdctl --write-out fields`.
"""

import sys
import time

import etcd3gw
import requests
from etcd3gw import exceptions

port, credentials, action, *arguments = sys.argv[1:]
client = etcd3gw.client(host="127.0.0.1", port=int(port), timeout=10)

# The errors after which an application tries again.
TEMPORARY = (
    exceptions.ConnectionFailedError,
    exceptions.ConnectionTimeoutError,
    exceptions.InternalServerError,
    requests.RequestException,
)


def report(field, value):
    print(f'"{field}" : {value}', flush=True)


def log_in():
    """The library has no login, so applications set the header themselves."""
    if credentials and "Authorization" not in client.session.headers:
        name, password = credentials.split(":")
        reply = client.post(client.get_url("/auth/authenticate"), json={"name": name, "password": password})
        client.session.headers["Authorization"] = reply["token"]


def retry(call):
    while True:
        try:
            log_in()
            return call()
        except TEMPORARY as error:
            print(repr(error), file=sys.stderr)
        except exceptions.Etcd3Exception as error:
            if "invalid auth token" not in error.detail_text:
                sys.exit(error.detail_text)
            del client.session.headers["Authorization"]
        time.sleep(0.5)


def watch(key, revision):
    events, _cancel = retry(lambda: client.watch(key, start_revision=int(revision)))
    for event in events:
        report("Version", event["kv"]["version"])
        report("ModRevision", event["kv"]["mod_revision"])


def lock(ttl):
    held = client.lock(ttl=int(ttl))
    retry(held.acquire)
    while retry(held.is_acquired):
        report("TTL", retry(held.refresh))
        time.sleep(0.5)
    sys.exit("the lock is lost")


def expire(seconds):
    """Exits when a new token has expired. Each use extends the token, so the pauses exceed its lifetime."""
    retry(client.members)
    token = client.session.headers["Authorization"]
    while client.session.headers["Authorization"] == token:
        time.sleep(int(seconds) + 2)
        retry(client.members)


{"watch": watch, "lock": lock, "expire": expire}[action](*arguments)
