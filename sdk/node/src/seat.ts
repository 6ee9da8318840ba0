// Seats: their state, their loss, and what they give access to.

import { Readable } from 'node:stream';
import * as check from './check.js';
import { TrineError, warn } from './errors.js';
import { type Control, dispose, type Handle, run, start } from './native.js';
import type { Abortable, RequestOptions, SeatInfo, SeatState } from './types.js';

const STATES = ['lost', 'held', 'at-risk', 'overdue'] as const;

/** Each unreleased seat and its client, so that garbage collection releases no seat. */
const held = new Map<Handle, Handle>();

/** A lease that is renewed until it is released, its client closes, or its thread exits. */
export class Seat implements AsyncDisposable {
  readonly #seat: Handle;

  /** @internal */
  constructor(seat: Handle, client: Handle, onLost: RequestOptions['onLost']) {
    this.#seat = seat;
    held.set(seat, client);
    if (!onLost) return;
    const notify = async (loss: TrineError) => onLost(loss, this);
    void this.#watch((loss) => notify(loss).catch((error) => warn('onLost failed', error)));
  }

  /** What was granted, as of now. */
  get info(): SeatInfo {
    return run('info', this.#seat);
  }

  get state(): SeatState {
    return STATES[run<number>('state', this.#seat)] ?? 'lost';
  }

  /** Whether the seat may be used now. */
  get usable(): boolean {
    return ['held', 'at-risk'].includes(this.state);
  }

  /** Throws unless the seat is usable. Does not use the network. */
  check(): void {
    run('check', this.#seat);
  }

  /** Like `check`, but waits while the seat is overdue. */
  async waitUsable(options: Abortable = {}): Promise<void> {
    const control = check.abortable(options);
    control.signal?.throwIfAborted();
    if (!this.usable) await start('waitUsable', [this.#seat], control);
  }

  /** Waits until the seat is overdue, lost or released, and returns the cause. */
  async waitLost(options: Abortable = {}): Promise<TrineError> {
    return this.#nextLoss(check.abortable(options));
  }

  /**
   * Says that the user is working. Call it after acquiring and for every input event. From the
   * first call on, the site's idle timeout applies, and the next call acquires the seat again.
   */
  reportActivity(): void {
    run('reportActivity', this.#seat);
  }

  /** Opens a file made by `trine vendor protect`. The signal also destroys the stream. */
  async open(path: string | URL, options: Abortable = {}): Promise<Readable> {
    const control = check.abortable(options);
    const reader = await start<Handle>('open', [this.#seat, check.path('path', path)], control);
    // A reader serves one thread at a time, and a stream calls `read` again only after a `push`.
    return new Readable({
      ...control,
      read() {
        start<Buffer>('read', [reader]).then(
          (chunk) => this.push(chunk.length > 0 ? chunk : null),
          (error) => this.destroy(error),
        );
      },
      destroy(error, done) {
        dispose(reader);
        done(error);
      },
    });
  }

  /** Calls a remote function. `portal` defaults to `TRINE_PORTAL`, then to that of the sign-in. */
  async call(
    name: string,
    input: Uint8Array | string,
    options: Abortable & { portal?: string | undefined } = {},
  ): Promise<Buffer> {
    const { portal, signal } = check.options(options, { portal: check.text, signal: check.signal });
    const data = typeof input === 'string' ? Buffer.from(input) : check.bytes('input', input);
    return start('callFunction', [this.#seat, portal, check.text('name', name), data], { signal });
  }

  /** Releases the seat. May be called again. After a failure, the seat ends with its TTL. */
  async release(): Promise<void> {
    try {
      await start('release', [this.#seat]);
    } finally {
      held.delete(this.#seat);
    }
  }

  /** Releases the seat. A failure is a process warning, so that it hides no result. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.release().catch((error) => warn('release failed; the TTL ends the seat', error));
  }

  async #nextLoss(control: Control): Promise<TrineError> {
    // The operation has no other outcome than a failure.
    const error = await start<never>('waitLost', [this.#seat], control).catch((error) => error);
    if (error instanceof TrineError && error.kind === 'seat-lost') return error;
    throw error;
  }

  async #watch(notify: (error: TrineError) => void): Promise<void> {
    try {
      for (;;) {
        const pause = await this.#nextLoss({ unref: true });
        // This throws the final cause, which may be later than that of the pause.
        if (this.state === 'lost') this.check();
        notify(pause);
        await start('waitUsable', [this.#seat], { unref: true });
      }
    } catch (error) {
      // A seat that cannot be watched counts as lost.
      const isLoss = error instanceof TrineError && ['seat-lost', 'internal'].includes(error.kind);
      if (isLoss && error.reason !== 'RELEASED') notify(error);
    }
  }
}

/** One seat for each requested product, in order. */
export interface Seats extends ReadonlyArray<Seat>, AsyncDisposable {
  /** Releases all of them. */
  release(): Promise<void>;
}

/** @internal */
export function seatsOf(seats: Seat[]): Seats {
  const forAll = (end: (seat: Seat) => Promise<void>) => ({
    value: async () => void (await Promise.all(seats.map(end))),
  });
  return Object.defineProperties([...seats], {
    release: forAll((seat) => seat.release()),
    [Symbol.asyncDispose]: forAll((seat) => seat[Symbol.asyncDispose]()),
  }) as Seat[] & Seats;
}

/** @internal */
export function forgetSeatsOf(client: Handle): void {
  for (const [seat, owner] of held) if (owner === client) held.delete(seat);
}
