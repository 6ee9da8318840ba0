// Verifies the signatures of a proof of format 2 with Node's own cryptography, and prints what
// they cover. The caller must still compare that with its request.
// Usage: node verify-proof.mjs vendor.root seat.proof
import assert from "node:assert/strict";
import { createHash, createPublicKey, verify } from "node:crypto";
import { readFileSync } from "node:fs";

/** What precedes a compressed P-256 point in its SubjectPublicKeyInfo. */
const SPKI = Buffer.from("3039301306072a8648ce3d020106082a8648ce3d030107032200", "hex");

const concat = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const hash = (...parts) => createHash("sha256").update(concat(...parts)).digest();

function requireSigned(point, tag, body, signature) {
  const key = createPublicKey({ key: concat(SPKI, point), format: "der", type: "spki" });
  const message = concat(`trine ${tag} v1\0`, body);
  assert(verify("sha256", message, { key, dsaEncoding: "ieee-p1363" }, signature), `bad ${tag}`);
}

class Reader {
  constructor(bytes, magic) {
    this.all = bytes;
    this.at = 0;
    assert(this.take(8).equals(Buffer.from(magic)), "another kind of file");
  }

  take(count) {
    assert(this.at + count <= this.all.length, "truncated");
    this.at += count;
    return this.all.subarray(this.at - count, this.at);
  }

  number() {
    const [byte] = this.take(1);
    return byte < 128 ? byte : byte - 128 + 128 * this.number();
  }

  date = () => {
    const zigzag = this.number();
    return zigzag % 2 ? -(zigzag + 1) / 2 : zigzag / 2;
  };

  bytes = () => this.take(this.number());
  text = () => this.bytes().toString();
  hex = (count) => this.take(count).toString("hex");
  option = (read) => (this.number() ? read() : null);
  list = (read) => Array.from({ length: this.number() }, read);

  /** What `read` returns, and the bytes that it consumed. */
  span(read) {
    const start = this.at;
    return [read(), this.all.subarray(start, this.at)];
  }
}

const readTerms = (from) => ({
  firm: from.number(),
  productCode: from.number(),
  tmrId: from.number(),
  serial: from.number(),
  activationId: from.number(),
  cluster: from.hex(16),
  product: from.text(),
  seats: from.number(),
  counting: from.number(),
  activationMs: from.option(from.date),
  expirationMs: from.option(from.date),
  versionMax: from.option(() => [from.number(), from.number()]),
  featureMap: from.number(),
  featureText: from.text(),
  issuedMs: from.date(),
  extensions: from.list(() => [from.number(), from.bytes().toString("hex")]),
});

const readShare = (from) => ({
  serial: from.number(),
  containerKey: from.take(33),
  shareKey: from.take(33),
  sealed: from.take(81),
});

const readClaim = (from) => ({
  lease: from.hex(16),
  token: from.number(),
  subject: from.text(),
  stampMs: from.number(),
  deadlineMs: from.number(),
  releaseLock: from.hex(32),
  nonce: from.hex(32),
  dateMs: from.date(),
  count: from.number(),
  user: from.text(),
  machine: from.text(),
  borrowed: from.number() > 0,
  overdraft: from.number() > 0,
  emergency: from.number() > 0,
  endMs: from.option(from.date),
});

function verifyPackage(file, rootKey) {
  const from = new Reader(file, "TRINEP\x01\x00");
  const [[firm, , firmKey], certificate] = from.span(() => [
    from.number(),
    from.text(),
    from.take(33),
    from.take(32),
  ]);
  requireSigned(rootKey, "firm", certificate, from.take(64));
  requireSigned(firmKey, "license", file.subarray(from.at, -64), file.subarray(-64));
  const terms = readTerms(from);
  assert.equal(terms.firm, firm, "another firm's license");
  from.take(66);
  return { terms, shares: from.list(() => readShare(from)) };
}

function verifyProof(proof, rootKey) {
  const from = new Reader(proof, "TRINEG\x02\x00");
  const file = from.bytes();
  const { terms, shares } = verifyPackage(file, rootKey);
  const [claim, claimBytes] = from.span(() => readClaim(from));
  const [first, second] = [0, 1].map(() => {
    const position = from.number();
    const { containerKey, shareKey } = shares[position];
    const delegated = from.option(() => from.take(33));
    if (delegated) {
      requireSigned(shareKey, "share delegation", concat(hash(file), delegated), from.take(64));
    }
    let root = hash([0], hash(file), claimBytes);
    for (const [isRight, sibling] of from.list(() => [from.number(), from.take(32)])) {
      root = isRight ? hash([1], root, sibling) : hash([1], sibling, root);
    }
    const key = delegated ?? containerKey;
    requireSigned(key, "grant batch", root, from.take(64));
    return { position, key };
  });
  assert(first.position < second.position && !first.key.equals(second.key), "one share");
  assert.equal(from.at, proof.length, "trailing bytes");
  return { terms, claim };
}

const root = new Reader(readFileSync(process.argv[2]), "TRINER\x01\x00");
root.text();
console.log(JSON.stringify(verifyProof(readFileSync(process.argv[3]), root.take(33))));
