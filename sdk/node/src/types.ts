// Options and results. Durations are milliseconds, and an unlimited number is `Infinity`.

import type { TrineError } from './errors.js';
import type { Seat } from './seat.js';

export interface Abortable {
  /** Ends the call, which then rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
}

/** Omitted settings come from `TRINE_HOST`, `TRINE_CA` and so on. */
export interface ClientOptions {
  /** The contents of one or more vendor.root files. Each grant and renewal then needs a proof. */
  vendorRoot?: Uint8Array | readonly Uint8Array[] | undefined;
  /** How long calls retry without a definite answer: up to 24 h, 10 s by default. */
  timeout?: number | undefined;
  /** Whether the client syncs node-locked licenses. */
  autoSync?: boolean | undefined;
  /** Whether a client with a vendor root finds the server by DNS. */
  discover?: boolean | undefined;
  /** Whether the client looks for licenses on removable drives. */
  drives?: boolean | undefined;
  host?: string | undefined;
  credentials?: string | URL | undefined;
  ca?: string | URL | undefined;
  cert?: string | URL | undefined;
  key?: string | URL | undefined;
  tokenFile?: string | URL | undefined;
  user?: string | undefined;
  machine?: string | undefined;
  project?: string | undefined;
  proxy?: string | undefined;
}

export interface Item {
  product: string;
  /** The number of seats, 1 by default. */
  count?: number | undefined;
  /** This build's version, such as "2.1.4", checked against the license's version limit. */
  version?: string | undefined;
  /** The feature bits that the license must have. */
  features?: number | undefined;
}

export interface RequestOptions extends Abortable {
  /** How long to queue: under 24 h, 0 by default. */
  wait?: number | undefined;
  /** How long a seat stays taken after a crash: 1 s to 24 h, 30 s by default. */
  ttl?: number | undefined;
  /** Whether a seat may come back from a pause with other features. */
  reacquire?: boolean | undefined;
  /** How long a seat may be overdue before it is lost. There is no limit by default. */
  pauseLimit?: number | undefined;
  /** The label that operators see. */
  holder?: string | undefined;
  user?: string | undefined;
  machine?: string | undefined;
  /** What the use is charged to. */
  project?: string | undefined;
  /** This build's release date, which the license's maintenance period must cover. */
  releaseDate?: Date | undefined;
  /** Receives each new position, counted from 1, and the length of the queue. */
  onQueue?: ((position: number, length: number) => void) | undefined;
  /** Called each time a seat becomes overdue or lost, as its `state` tells. Not for a release. */
  onLost?: ((error: TrineError, seat: Seat) => void) | undefined;
}

export interface AcquireOptions extends RequestOptions, Omit<Item, 'product'> {
  /** Up to 7 products to take instead, in order. `seat.info.product` names the one granted. */
  alternatives?: readonly (string | Item)[] | undefined;
}

export interface BorrowOptions extends Abortable, Omit<Item, 'product'> {
  user?: string | undefined;
  project?: string | undefined;
}

export interface LocalOptions {
  /** One or more vendor.root files' contents. Calls see and change only their licenses. */
  vendorRoot?: Uint8Array | readonly Uint8Array[] | undefined;
  /** The URL of the vendor's portal. Activation and sign-in save it for later calls. */
  portal?: string | undefined;
  /** A PEM file that replaces the system's CAs. */
  portalCa?: string | URL | undefined;
  /** The mount point of a removable drive to keep licenses on, instead of this machine. */
  drive?: string | URL | undefined;
}

export interface SignInOptions extends Abortable {
  /** A ticket's code, which needs no approval. */
  ticket?: string | undefined;
  /** Without a ticket, shows the user where to approve this machine. */
  onApproval?: ((url: string, code: string) => void) | undefined;
}

/** A seat is usable while it is held or at risk. A released seat is lost. */
export type SeatState = 'held' | 'at-risk' | 'overdue' | 'lost';

/** The vendor's own terms of a license. */
export interface Features {
  featureMap: number;
  featureText: string;
}

/** A snapshot of a seat. */
export interface SeatInfo extends Features, Labels {
  /** The product, in lower case. */
  product: string;
  /** The product in the vendor's spelling. */
  displayName: string;
  license: string;
  count: number;
  /** The fencing token, which also names the seat to operators. */
  token: bigint;
  /** How long the seat stays usable without another renewal. */
  remaining: number;
  /** When the license ends. */
  ends: Date | null;
  trial: boolean;
  /** The seat exceeds the purchased number. */
  overdraft: boolean;
  emergency: boolean;
  borrowed: boolean;
  /** The seat is running on the vendor's outage tolerance. */
  inOutage: boolean;
  /** Why the seat is at risk, such as `SEAT_IDLE` or `SEAT_REVOKED`. */
  risk: string | null;
  /** The specific cause of the risk, or else the same as `risk`. */
  riskCode: string | null;
  /** The latest proof, if the client has a `vendorRoot`. */
  proof: Buffer | null;
}

/** What a license tells its user. Each is absent if the license lacks it. */
export interface Labels {
  /** The customer's name. */
  licensee?: string;
  /** The vendor's custom fields. */
  fields?: Record<string, string>;
  /** The last valid day in UTC, such as `2027-12-31`. */
  validThrough?: string;
}

/** What a verified proof states. */
export interface Proof extends Features {
  vendor: string;
  license: string;
  /** The seats of the whole license. */
  licenseSeats: number;
  /** The identity that was granted the seat. */
  subject: string;
  token: bigint;
}

/** A seat that this machine may use offline. */
export interface Borrowed extends Features {
  count: number;
  ends: Date;
  remaining: number;
}

/** The sum of one product's licenses. */
export interface Product {
  name: string;
  displayName: string;
  /** "serving", or why the product is not served, such as "expired". */
  state: string;
  /** The highest licensed version. */
  version: string | null;
  total: number;
  used: number;
  /** Seats not in use, including reserved ones. */
  free: number;
  /** Waiting requests. */
  queue: number;
  /** 0 without a counter. */
  unitsLeft: number;
  /** The longest borrow; 0 if seats cannot be borrowed. */
  borrowMax: number;
  ends: Date | null;
  trial: boolean;
  emergency: boolean;
}

/** A lease of a product. Names that are unknown are empty. */
export interface Holder {
  user: string;
  machine: string;
  /** The holder's own label. */
  holder: string;
  count: number;
  /** The time since the grant. */
  held: number;
  /** 0 unless it is idle. */
  idle: number;
  borrowed: boolean;
  /** Released, but still kept for its user and machine. */
  lingering: boolean;
}

/** A node-locked license, for display. */
export interface LocalLicense extends Labels {
  /** Empty for a file that is damaged. */
  product: string;
  license: string;
  vendor: string;
  /** How many instances may run at once. */
  seats: number;
  seatsUsed: number;
  /** 0 without a counter. */
  unitsLeft: number;
  ends: Date | null;
  /** When it stops serving without a `sync`. */
  contactDue: Date | null;
  trial: boolean;
  onDrive: boolean;
  /** Why it does not serve, such as `CONTACT_OVERDUE`. */
  reason: string | null;
  /** The same for people. */
  problem: string | null;
  /** The specific cause of the problem, or else its reason. */
  code: string | null;
}

/** A message of the diagnostics channel `trine:log`. */
export interface LogRecord {
  level: 'debug' | 'info' | 'warn' | 'error';
  message: string;
}
