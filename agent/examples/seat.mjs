// Holds a seat until Enter or Ctrl-C is pressed: TRINE_HOST=127.0.0.1:22450 node seat.mjs PRODUCT
import { randomUUID } from "node:crypto";
import { constants, uptime as now } from "node:os"; // In seconds, including suspend.
import { setTimeout as sleep } from "node:timers/promises";

// A signal only asks to stop, so that a seat that is being granted is released too.
let stopping = false;
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) {
  process.once(signal, () => {
    stopping = true;
    process.exitCode = 128 + constants.signals[signal];
  });
}
process.stdin.once("data", () => {
  stopping = true;
});

try {
  const request = { product: process.argv[2], ttl: 15 };
  const grant = await call("POST", "", request, { "Idempotency-Key": randomUUID() });
  try {
    await work(grant);
  } finally {
    await call("DELETE", `/${grant.body.id}`);
  }
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
process.stdin.destroy();

async function work(grant) {
  let { renewAt, stopAt } = schedule(grant);
  console.log("working; press Enter to finish");
  while (!stopping) {
    if (now() >= stopAt) throw new Error("the seat was not renewed in time");
    if (now() < renewAt) {
      await sleep(100); // The licensed work.
      continue;
    }
    const reply = await send(3, "POST", `/${grant.body.id}/renew`);
    if (reply.ok) ({ renewAt, stopAt } = schedule(reply));
    else if (reply.isTransient) renewAt = now() + 1;
    else throw new Error(reply.body.detail);
  }
}

function schedule({ sent, body }) {
  return { renewAt: sent + body.renew_in, stopAt: sent + 0.9 * body.expires_in };
}

// Repeats a request unchanged, for up to 20 seconds, until its result is final.
async function call(...request) {
  for (const end = now() + 20; ; await sleep(1000)) {
    const reply = await send(10, ...request);
    if (reply.ok) return reply;
    if (!reply.isTransient || reply.body.outcome === "refused" || now() > end) {
      throw new Error(reply.body.detail);
    }
  }
}

async function send(seconds, method, path, body, headers) {
  const sent = now();
  try {
    const response = await fetch(`http://${process.env.TRINE_HOST}/v1/leases${path}`, {
      method,
      headers: { "Content-Type": "application/json", ...headers },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(seconds * 1000),
    });
    const { ok, status } = response;
    const isTransient = status === 429 || status === 503;
    return { sent, ok, isTransient, body: status === 204 ? {} : await response.json() };
  } catch (error) {
    const detail = `the agent did not answer: ${error.cause ?? error}`;
    return { sent, ok: false, isTransient: true, body: { detail } };
  }
}
