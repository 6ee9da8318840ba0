// The Node program of the conformance suite.

import { subscribe } from 'node:diagnostics_channel';
import { createWriteStream } from 'node:fs';
import { readFile, writeFile } from 'node:fs/promises';
import { createInterface } from 'node:readline';
import { pipeline } from 'node:stream/promises';
import { setImmediate } from 'node:timers/promises';
import { checkBorrowed, createClient, Local, TrineError, verifyProof } from 'trine';

/** @type {import('trine').Client | undefined} */
let currentClient;
/** @type {readonly import('trine').Seat[]} */
let seats = [];
/** @type {Buffer[]} */
const roots = [];
let controller = new AbortController();

/** @template T @param {T | undefined | null} value */
function given(value) {
  if (value === undefined || value === null) throw new Error('an earlier command is missing');
  return value;
}

const client = () => given(currentClient);
const seat = () => given(seats[0]);
/** @param {string} [portal] */
const local = (portal) => new Local({ portal, vendorRoot: roots.length > 0 ? roots : undefined });
const abortable = () => ({ signal: controller.signal });
/** @param {unknown[]} fields */
const print = (...fields) => console.log(fields.join('\t').replaceAll('\n', ' '));
/** @param {string | undefined} text */
const number = (text) => (text === undefined ? undefined : Number(text));
/** @param {string[]} words @returns {Record<string, string>} */
const named = (words) => Object.fromEntries(words.map((word) => word.split(/=(.*)/)));

/** @type {Record<string, (...words: string[]) => unknown>} */
const commands = {
  async client(...words) {
    const { root, timeout, user, auto_sync, discover } = named(words);
    const vendorRoot = root === undefined ? undefined : await readFile(root);
    const autoSync = auto_sync === undefined ? undefined : auto_sync === '1';
    const options = { vendorRoot, timeout: number(timeout), user, autoSync };
    currentClient = await createClient({ ...options, discover: discover === '1' });
  },
  close: () => client().close(),
  async acquire(list, ...words) {
    const { wait, ttl, count, version, or, reacquire, pause, features, others } = named(words);
    const [product = '', ...more] = list.split(',');
    const item = { count: number(count), version, features: number(features) };
    /** @param {string} product */
    const other = (product) => ({ product, features: number(others) });
    /** @type {import('trine').RequestOptions} */
    const options = {
      ...abortable(),
      wait: number(wait),
      ttl: number(ttl),
      reacquire: reacquire === '1',
      pauseLimit: number(pause),
      onQueue: (position, length) => print('queued', position, length),
      onLost: (error, lost) =>
        (more.length === 0 || lost === seats[0]) && print('lost', error.reason, error.code),
    };
    const alternatives = or?.split(',').map(other);
    seats =
      more.length > 0
        ? await client().acquireAll([{ product, ...item }, ...more.map(other)], options)
        : [await client().acquire(product, { ...options, ...item, alternatives })];
    return seats.map((seat) => seat.info.product);
  },
  info() {
    const { product, count, token, featureMap, featureText, borrowed } = seat().info;
    return [product, count, token, featureMap, featureText, +borrowed];
  },
  risk: () => [seat().info.risk, seat().info.riskCode],
  check: () => seat().check(),
  'wait-usable': () => seat().waitUsable(abortable()),
  activity: () => seat().reportActivity(),
  release: async () => void (await Promise.all(seats.map((seat) => seat.release()))),
  async forget() {
    [currentClient, seats] = [undefined, []];
    for (let round = 0; round < 3; round++) {
      given(globalThis.gc)();
      await setImmediate();
    }
  },
  async verify(root, product) {
    const vendorRoot = await readFile(root);
    return (await verifyProof(seat().info.proof ?? Buffer.of(), { vendorRoot, product })).token;
  },
  open: async (file, out) => pipeline(await seat().open(file, abortable()), createWriteStream(out)),
  call: async (name, text, portal) =>
    `${await seat().call(name, text, { portal, ...abortable() })}`,
  consume: (product, units, id) => client().consume(product, +units, { id, ...abortable() }),
  products: async () =>
    (await client().products(abortable())).map((it) => `${it.name}=${it.total}`),
  holders: async (product) => (await client().holders(product, abortable())).map((it) => it.user),
  borrow: (product, period, features) =>
    client().borrow(product, +period, { features: +features | 0, ...abortable() }),
  extend: (product, period) => client().extendBorrowed(product, +period, abortable()),
  return: (product) => client().returnBorrowed(product, abortable()),
  borrowed: async (root, product) => (await checkBorrowed(product, await readFile(root))).count,
  activate: (portal, ticket) => local(portal).activate(ticket, abortable()),
  trial: (portal, product, email) => local(portal).startTrial(product, { email }),
  replace: (portal, ticket) => local(portal).replaceMachine(ticket),
  labels: (name) => [seat().info.licensee, seat().info.fields?.[name], seat().info.validThrough],
  sync: () => local().sync(abortable()),
  deactivate: (product) => local().deactivate(product, abortable()),
  request: async (root, out) => writeFile(out, await local().request(await readFile(root))),
  install: async (file) => local().install(await readFile(file)),
  receipt: async (product, out) => writeFile(out, await local().deactivateOffline(product)),
  licenses: async () => (await local().status()).map((it) => it.product),
  problems: async () => (await local().status()).map((it) => [it.reason, it.code].join('/')),
  pin: async (root) => void roots.push(await readFile(root)),
  log: () =>
    subscribe('trine:log', (record) => {
      const { level, message } = /** @type {import('trine').LogRecord} */ (record);
      print('log', level, message);
    }),
  'sign-in': (portal, ticket) =>
    new Local({ portal }).signIn({
      ticket,
      onApproval: (url, code) => print('approve', url, code),
      ...abortable(),
    }),
  join: (code, all) => new Local().join(code, { allUsers: Boolean(all), ...abortable() }),
  'sign-out': (portal) => new Local({ portal }).signOut(abortable()),
  async bench(product, rounds) {
    const times = [];
    while (times.length < +rounds) {
      const began = performance.now();
      const seat = await client().acquire(product);
      times.push(Math.round((performance.now() - began) * 1000));
      await seat.release();
    }
    return times;
  },
};

/** @param {unknown} error */
function causeOf(error) {
  if (error instanceof TrineError) return [error.reason, error.code];
  if (error === controller.signal.reason) return ['CANCELED', 'CANCELED'];
  const isInvalid = error instanceof TypeError || error instanceof RangeError;
  if (isInvalid && 'reason' in error && 'code' in error) return [error.reason, error.code];
  throw error;
}

/** @param {string} name @param {string[]} words */
async function execute(name, words) {
  controller = new AbortController();
  try {
    print('ok', ...[(await given(commands[name])(...words)) ?? []].flat());
  } catch (error) {
    print('error', ...causeOf(error), error instanceof Error && error.message);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [name = '', ...words] = line.split('\t');
  if (name === 'cancel') controller.abort();
  else if (name === 'ping') print('pong');
  else void execute(name, words);
}
