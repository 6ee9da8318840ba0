// This machine's sign-in and node-locked licenses, and the checks that need no network.

import * as check from './check.js';
import { invalid } from './errors.js';
import { forwardLog } from './log.js';
import { type Argument, type Control, type Handle, run, start } from './native.js';
import type {
  Abortable,
  Borrowed,
  LocalLicense,
  LocalOptions,
  Proof,
  SignInOptions,
} from './types.js';

const { abortable, bytes, path, signal, text } = check;

/** Manages the sign-in and node-locked licenses. Seats come from a client, as always. */
export class Local {
  readonly #settings: Record<string, string>;
  readonly #roots: Uint8Array[];

  constructor(options: LocalOptions = {}) {
    const known = { vendorRoot: check.roots, portal: text, portalCa: path, drive: path };
    const { vendorRoot = [], ...settings } = check.options(options, known);
    this.#settings = settings;
    this.#roots = vendorRoot;
  }

  /** Signs this machine in at the `portal`. Clients that are created afterward use the sign-in. */
  async signIn(options: SignInOptions): Promise<void> {
    const checked = check.options(options, { ticket: text, onApproval: check.callback, signal });
    const { ticket, onApproval: onProgress, ...control } = checked;
    if (ticket === undefined && !onProgress) throw invalid(TypeError, 'give ticket or onApproval');
    await this.#start('signIn', ticket, { ...control, onProgress });
  }

  /** Ends this machine's sign-in. */
  async signOut(options: Abortable = {}): Promise<void> {
    await this.#start('signOut', undefined, abortable(options));
  }

  /** Joins a site's server with a code. For `allUsers`, that needs an administrator's rights. */
  async join(
    code: string,
    options: Abortable & { allUsers?: boolean | undefined } = {},
  ): Promise<void> {
    const { allUsers, ...control } = check.options(options, { allUsers: check.flag, signal });
    await this.#start(allUsers ? 'joinForAll' : 'join', text('code', code), control);
  }

  /** Redeems a ticket at the `portal`, and installs its licenses. */
  async activate(ticket: string, options: Abortable = {}): Promise<void> {
    await this.#start('activate', text('ticket', ticket), abortable(options));
  }

  /** Activates, and uses a move to free the lost machine of this name, or the only one. */
  async replaceMachine(
    ticket: string,
    options: Abortable & { lost?: string | undefined } = {},
  ): Promise<void> {
    const { lost, ...control } = check.options(options, { lost: text, signal });
    await this.#start('replaceMachine', text('ticket', ticket), control, lost);
  }

  /** Installs or continues a product's public trial. The email address is optional. */
  async startTrial(
    product: string,
    options: Abortable & { email?: string | undefined } = {},
  ): Promise<void> {
    const { email, ...control } = check.options(options, { email: text, signal });
    await this.#start('startTrial', text('product', product), control, email);
  }

  /** Lists the installed licenses, valid or not. */
  async status(options: Abortable = {}): Promise<LocalLicense[]> {
    return this.#start('status', undefined, abortable(options));
  }

  /** Fetches renewals and revocations from the vendor of `product`, or from all. */
  async sync(options: Abortable & { product?: string | undefined } = {}): Promise<void> {
    const { product, ...control } = check.options(options, { product: text, signal });
    await this.#start('sync', product, control);
  }

  /** Ends a license that is not in use, and frees its activation for another machine. */
  async deactivate(product: string, options: Abortable = {}): Promise<void> {
    await this.#start('deactivate', text('product', product), abortable(options));
  }

  /** Makes the request to send to the vendor from a machine without a network. */
  async request(vendorRoot: Uint8Array): Promise<Buffer> {
    return this.#start('request', bytes('vendorRoot', vendorRoot));
  }

  /** Installs the vendor's answer to a request. */
  async install(answer: Uint8Array): Promise<void> {
    await this.#start('install', bytes('answer', answer));
  }

  /** Ends a license that is not in use, and returns the receipt to send to the vendor. */
  async deactivateOffline(product: string): Promise<Buffer> {
    return this.#start('deactivateOffline', text('product', product));
  }

  async #start<T>(
    operation: string,
    argument: Argument,
    control?: Control,
    second?: Argument,
  ): Promise<T> {
    forwardLog();
    const local = run<Handle>('newLocal');
    for (const root of this.#roots) run('pinLocal', local, root);
    // In the background, because a setting can read a file.
    for (const [key, value] of Object.entries(this.#settings)) {
      await start('setLocal', [local, check.settingName(key), value]);
    }
    return start(operation, [local, argument, second], control);
  }
}

/** Verifies offline that a seat was once granted. It does not show that the seat is still held. */
export async function verifyProof(
  proof: Uint8Array,
  expected: { vendorRoot: Uint8Array; product: string; version?: string | undefined },
): Promise<Proof> {
  const given = check.options(expected, { vendorRoot: bytes, product: text, version: text });
  const [root, product] = [bytes('vendorRoot', given.vendorRoot), text('product', given.product)];
  return start('verifyProof', [bytes('proof', proof), root, product, given.version]);
}

/** Verifies this machine's borrowed seat offline. */
export async function checkBorrowed(product: string, vendorRoot: Uint8Array): Promise<Borrowed> {
  return start('checkBorrowed', [text('product', product), bytes('vendorRoot', vendorRoot)]);
}
