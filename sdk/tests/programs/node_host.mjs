// What only the Node package has. The first argument names a check; `single` has one seat.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { buffer } from 'node:stream/consumers';
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads';

// Not a static import: in some checks only a worker may load the addon.
const load = () => import('trine');
const [name, root, plain, protectedFile] = process.argv.slice(2);
const HOUR = 3_600_000;

/** Resolves once the request is in the queue. */
function enqueue(client, options) {
  return new Promise((resolve, reject) => {
    const seat = client.acquire('single', {
      wait: HOUR,
      onQueue: () => resolve({ seat }),
      ...options,
    });
    seat.catch(reject);
  });
}

/** Holds the seat for an hour unless it is released, and keeps calls of each kind running. */
async function occupy() {
  const client = await (await load()).createClient();
  const seat = await client.acquire('single', { ttl: HOUR, onLost: assert.fail });
  void seat.waitLost();
  await enqueue(client);
  const repeat = () => client.products().then(repeat);
  for (let calls = 0; calls < 4; calls++) void repeat();
}

const inWorker = {
  async 'is terminated'() {
    await occupy();
    parentPort.postMessage('ready');
  },
  async throws() {
    await occupy();
    throw new Error('expected');
  },
  async returns() {
    const client = await (await load()).createClient();
    await client.acquire('single', { ttl: HOUR, onLost: assert.fail });
  },
};

const startWorker = (workerData) => new Worker(new URL(import.meta.url), { workerData });

const checks = {
  // Each worker can get the seat only if the one before has released it.
  async workers() {
    for (let round = 0; round < 3; round++) {
      const worker = startWorker('is terminated');
      await once(worker, 'message');
      await worker.terminate();
    }
    const failing = startWorker('throws');
    const exited = new Promise((resolve) => failing.on('exit', resolve));
    assert.equal((await once(failing, 'error'))[0].message, 'expected');
    await exited;
    assert.deepEqual(await once(startWorker('returns'), 'exit'), [0]);
  },

  async exit() {
    await occupy();
    console.log('passed');
    process.exit();
  },

  async exitWithWorker() {
    await once(startWorker('is terminated'), 'message');
    console.log('passed');
    process.exit();
  },

  async manyWaiters() {
    const client = await (await load()).createClient();
    const seat = await client.acquire('single');
    const controllers = Array.from({ length: 32 }, () => new AbortController());
    const waiters = await Promise.all(controllers.map(({ signal }) => enqueue(client, { signal })));
    // This needs one of the four threads of libuv's pool.
    await readFile(root);
    controllers[0].abort('my reason');
    await assert.rejects(waiters.shift().seat, (reason) => reason === 'my reason');
    const onQueue = () => Promise.reject(new Error('my error'));
    await assert.rejects(client.acquire('single', { wait: HOUR, onQueue }), /my error/);
    const lost = seat.waitLost();
    await client.close();
    assert.equal((await lost).reason, 'RELEASED');
    // A waiter may be granted the freed seat just before it is closed too.
    for (const { seat } of waiters) {
      await seat.then(
        (seat) => assert.equal(seat.state, 'lost'),
        (error) => assert.equal(error.kind, 'closed'),
      );
    }
  },

  async values() {
    const { createClient, Local, TrineError, verifyProof } = await load();
    assert.equal(createRequire(import.meta.url)('trine').TrineError, TrineError);
    const vendorRoot = await readFile(root);
    const client = await createClient({ vendorRoot });
    const seats = await client.acquireAll(['single', { product: 'demo', count: 2 }]);
    const [seat, demo] = seats;
    assert.deepEqual([seat.state, seat.info.ends, seat.info.risk], ['held', null, null]);
    assert.equal(demo.info.count, 2);
    const proof = await verifyProof(seat.info.proof, { vendorRoot, product: 'single' });
    assert.deepEqual([proof.token, proof.licenseSeats], [seat.info.token, 1]);
    await assert.rejects(client.acquire('single'), { kind: 'no-seat', reason: 'NO_SEAT_FREE' });
    await assert.rejects(seat.waitLost({ signal: AbortSignal.abort() }), { name: 'AbortError' });

    assert.deepEqual(await buffer(await seat.open(protectedFile)), await readFile(plain));
    const stream = await seat.open(protectedFile);
    stream.read();
    await once(stream.destroy(), 'close');

    for (const [type, call] of [
      [TypeError, () => createClient({ vendorroot: vendorRoot })],
      [TypeError, () => createClient({ vendorRoot: 'vendor.root' })],
      [TypeError, () => createClient({ vendorRoot: null })],
      [TypeError, () => createClient(vendorRoot)],
      [RangeError, () => createClient({ vendorRoot: [] })],
      [RangeError, () => createClient({ vendorRoot: Buffer.alloc(0) })],
      [TypeError, () => client.acquire()],
      [TypeError, () => client.acquire('demo\0x')],
      [TypeError, () => client.acquire('demo', new AbortController().signal)],
      [TypeError, () => client.acquire('demo', { onLost: 1 })],
      [TypeError, () => client.acquire('demo', { releaseDate: new Date('no') })],
      [RangeError, () => client.acquire('demo', { count: 2 ** 32 + 1 })],
      [RangeError, () => client.acquire('demo', { wait: Number.NaN })],
      [RangeError, () => client.acquire('demo', { ttl: 30 })],
      [TypeError, () => client.acquireAll('demo')],
      [RangeError, () => client.acquireAll([])],
      [RangeError, () => client.acquireAll(Array(65).fill('demo'))],
      [TypeError, () => new Local({ portal: 'http://127.0.0.1:1' }).signIn({})],
    ]) {
      await assert.rejects(call, { name: type.name, reason: 'INVALID' }, `${call}`);
    }

    await seats[Symbol.asyncDispose]();
    assert.deepEqual([seat.usable, demo.usable], [false, false]);
    await client[Symbol.asyncDispose]();
    await assert.rejects(client.products(), { kind: 'closed' });
  },
};

if (isMainThread) {
  await checks[name]();
  console.log('passed');
} else {
  await inWorker[workerData]();
}
