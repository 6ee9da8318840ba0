// Loads the addon, and turns its background calls into promises.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { isMainThread } from 'node:worker_threads';
import { exportEnvironment } from './environment.js';
import { errorOf, type Failure, TrineError, warn } from './errors.js';

/** An object in the library. It is freed after garbage collection or `dispose`. */
export type Handle = { readonly handle: unique symbol };

/** addon/operations.c lists the operations and their parameters. */
export type Argument = Handle | string | number | Uint8Array | undefined;
type Outcome = Failure | { value?: unknown };
type Listener = (id: number, outcomeOrProgress: Outcome | string, progress: string) => void;

interface Session {
  run(operation: string, args: Argument[]): Outcome;
  /** Returns the argument of `cancel`, or nothing if no thread can be started. */
  start(operation: string, args: Argument[], id: number): Handle | undefined;
  dispose(handle: Handle): void;
  keepAlive(keep: boolean): void;
  shutDownAtExit(): void;
}

export interface Control {
  signal?: AbortSignal | undefined;
  /** If it throws or rejects, the call ends with that error. */
  onProgress?: ((first: string, second: string) => unknown) | undefined;
  /** Lets the process exit while the call is running. */
  unref?: boolean;
}

interface Running {
  resolve(outcome: Outcome): void;
  progress(first: string, second: string): void;
}

/** These operations read no variables, and may run for hours. */
const ON_SEATS = /^(acquire|wait|nextLog|consume|products|holders|open|read|release|close)/;

const running = new Map<number, Running>();
let lastId = 0;
let awaited = 0;

const session = loadAddon().open((id, event, second) => {
  const call = running.get(id);
  if (typeof event === 'string') call?.progress(event, second);
  else call?.resolve(event);
});
// In the main thread, `process.exit()` and an uncaught exception skip the addon's cleanup hook.
if (isMainThread) process.once('exit', session.shutDownAtExit);

export const dispose = session.dispose;

/** Runs an operation that does not block. */
export function run<T = void>(operation: string, ...args: Argument[]): T {
  return resultOf(session.run(operation, args));
}

/** Runs an operation on a thread of its own. */
export async function start<T = void>(
  operation: string,
  args: Argument[],
  { signal, onProgress, unref }: Control = {},
): Promise<T> {
  signal?.throwIfAborted();
  const restoreEnvironment = ON_SEATS.test(operation) ? undefined : exportEnvironment();
  const id = ++lastId;
  const cancel = session.start(operation, args, id);
  if (!cancel) throw new TrineError('the system cannot start a thread', 'internal', 'INTERNAL');
  const abort = () => run('cancel', cancel);
  const thrown: unknown[] = [];
  const progress = async (first: string, second: string) => {
    try {
      await onProgress?.(first, second);
    } catch (error) {
      if (!running.has(id)) return warn('a callback failed', error);
      thrown.push(error);
      abort();
    }
  };
  const ended = new Promise<Outcome>((resolve) => running.set(id, { resolve, progress }));
  signal?.addEventListener('abort', abort);
  if (!unref && awaited++ === 0) session.keepAlive(true);

  const outcome = await ended;
  restoreEnvironment?.();
  if (!unref && --awaited === 0) session.keepAlive(false);
  signal?.removeEventListener('abort', abort);
  running.delete(id);
  dispose(cancel);
  if ('reason' in outcome && outcome.reason === 'CANCELED') {
    if (thrown.length > 0) throw thrown[0];
    signal?.throwIfAborted();
  }
  for (const error of thrown) warn('a callback failed', error);
  return resultOf(outcome);
}

function resultOf<T>(outcome: Outcome): T {
  if ('status' in outcome) throw errorOf(outcome);
  return outcome.value as T;
}

/** Bundlers rewrite `require`, but leave this alone. */
function loadAddon(): { open(listener: Listener): Session } {
  const maps = process.platform === 'linux' && existsSync('/proc/self/maps');
  const usesMusl = maps && readFileSync('/proc/self/maps').includes('/ld-musl-');
  const file = `${process.platform}-${process.arch}${usesMusl ? '-musl' : ''}.node`;
  const besideBundle = join(__dirname, 'trine-native');
  const places = [besideBundle, join(__dirname, '../native')];
  const path = places.map((place) => join(place, file)).find(existsSync);
  if (!path) {
    const message = existsSync(join(__dirname, '../native'))
      ? `${file} is missing; use a package that was built for this platform`
      : `${file} is missing; mark the package as external in your bundler ` +
        '(in Next.js, add it to serverExternalPackages), ' +
        `or copy its directory "native", built for this platform, to ${besideBundle}`;
    throw new TrineError(message, 'config', 'CONFIG');
  }
  const addon = { exports: {} as ReturnType<typeof loadAddon> };
  process.dlopen(addon, path);
  return addon.exports;
}
