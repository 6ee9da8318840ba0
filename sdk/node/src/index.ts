// The public API. The guide is docs/integrate/node.md.

export { type Client, createClient } from './client.js';
export { type ErrorKind, TrineError } from './errors.js';
export { checkBorrowed, Local, verifyProof } from './local.js';
export type { Seat, Seats } from './seat.js';
export type * from './types.js';
