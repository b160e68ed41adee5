// Uses a cluster through etcd3 from npm.
//
// Usage: MEMBER=NAME node etcd3_client.js HOST:PORT, in a directory with the `certs` of `dkv cert`.
// tests/it/applications/libraries.rs runs it, and stops it if it waits too long.

const assert = require('node:assert/strict');
const { on, once } = require('node:events');
const { readFileSync } = require('node:fs');
const { Etcd3, EtcdLockFailedError } = require('etcd3');

async function history(etcd) {
  const first = Number((await etcd.put('colour').value('red')).header.revision);
  await etcd.put('colour').value('green');
  assert.equal(await etcd.get('colour'), 'green');
  assert.equal(await etcd.get('colour').revision(first), 'red');
  assert.equal(await etcd.get('colour').revision(first - 1), null);
}

async function transaction(etcd) {
  const claim = (owner) =>
    etcd.if('owner', 'Version', '==', 0).then(etcd.put('owner').value(owner)).else(etcd.get('owner')).commit();
  assert.equal((await claim('first')).succeeded, true);
  const { succeeded, responses } = await claim('second');
  assert.deepEqual([succeeded, String(responses[0].response_range.kvs[0].value)], [false, 'first']);

  // Software transactions read at a fixed revision, and retry after a conflict.
  const increment = () =>
    etcd.stm({ retries: 10 }).transact(async (tx) => {
      const count = await tx.get('count').number();
      await tx.put('count').value(count + 1);
    });
  await etcd.put('count').value(0);
  await Promise.all([increment(), increment(), increment()]);
  assert.equal(await etcd.get('count'), '3');
}

async function watch(etcd) {
  const first = Number((await etcd.put('jobs/1').value('queued')).header.revision);
  const watcher = etcd.watch().prefix('jobs/').startRevision(String(first)).withPreviousKV().watcher();
  const responses = on(watcher, 'data');
  await once(watcher, 'connected');
  await etcd.put('other').value('ignored');
  await etcd.put('jobs/1').value('running');
  await etcd.delete().key('jobs/1');
  const seen = [];
  for await (const [{ events }] of responses) {
    for (const { type, kv, prev_kv } of events) {
      seen.push([type, String(kv.value), prev_kv && String(prev_kv.value), Number(kv.mod_revision)]);
    }
    if (seen.length >= 3) break;
  }
  assert.deepEqual(seen, [
    ['Put', 'queued', null, first],
    ['Put', 'running', 'queued', first + 2],
    ['Delete', '', 'running', first + 3],
  ]);
  await watcher.cancel();
}

async function lease(etcd) {
  const kept = etcd.lease(10);
  await kept.put('kept').value('alive');
  // This lease is granted later and lasts longer, so only keep-alives let the first one outlive it.
  const watcher = await etcd.watch().key('abandoned').create();
  const expired = once(watcher, 'delete');
  await etcd.lease(11, { autoKeepAlive: false }).put('abandoned').value('alive');
  await expired;
  await watcher.cancel();
  assert.equal(await etcd.get('kept'), 'alive');
  await kept.revoke();
  assert.equal(await etcd.get('kept'), null);
}

async function lock(etcd) {
  const first = await etcd.lock('door').ttl(600).acquire();
  await assert.rejects(etcd.lock('door').acquire(), EtcdLockFailedError);
  await first.release();
  assert.equal(await etcd.lock('door').do(() => 'entered'), 'entered');
}

async function main() {
  const etcd = new Etcd3({
    hosts: `https://${process.argv[2]}`,
    credentials: {
      rootCertificate: readFileSync('certs/ca.crt'),
      certChain: readFileSync('certs/client.crt'),
      privateKey: readFileSync('certs/client.key'),
    },
    // grpc-js would send the IP address as the TLS server name, which Node.js refuses to do.
    grpcOptions: { 'grpc.ssl_target_name_override': process.env.MEMBER },
  });
  for (const check of [history, transaction, watch, lease, lock]) {
    await check(etcd);
    console.log(check.name, 'passed');
  }
  etcd.close();
}

main();
