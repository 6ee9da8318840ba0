// Builds the library's requests for seats.

import * as check from './check.js';
import { invalid } from './errors.js';
import { type Handle, run } from './native.js';
import type { Item } from './types.js';

export const ITEM = { count: check.count, version: check.text, features: check.features };

export const REQUEST = {
  wait: check.milliseconds,
  ttl: check.milliseconds,
  reacquire: check.flag,
  pauseLimit: check.milliseconds,
  holder: check.text,
  user: check.text,
  machine: check.text,
  project: check.text,
  releaseDate: check.unixSeconds,
  onQueue: check.callback,
  onLost: check.callback,
  signal: check.signal,
};

export const items = check.list((name, value): Item => {
  if (typeof value === 'string') return { product: check.text(name, value) };
  const item = check.options(value, { product: check.text, ...ITEM });
  return { ...item, product: check.text(`${name}.product`, item.product) };
});

type Settings = Record<string, string | number | boolean | undefined>;

/** `settings` are named like the library's setters, and apply to the first item or to all. */
export function newRequest(wanted: Item[], settings: Settings, alternatives: Item[] = []): Handle {
  const [first, ...others] = wanted;
  if (!first) throw invalid(RangeError, 'give at least one product');
  const { product, ...ofFirst } = first;
  const request = run<Handle>('newRequest', product);
  for (const [key, value] of Object.entries({ ...settings, ...ofFirst })) {
    const setter = `set${key.charAt(0).toUpperCase()}${key.slice(1)}`;
    if (value !== undefined) run(setter, request, typeof value === 'boolean' ? +value : value);
  }
  const add = (operation: string, it: Item) =>
    run(operation, request, it.product, it.count ?? 1, it.version, it.features ?? 0);
  for (const it of others) add('addProduct', it);
  for (const it of alternatives) add('addAlternative', it);
  return request;
}
