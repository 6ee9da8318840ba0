// trine_crypto.h on BearSSL 0.6. All inputs are public, so timing does not matter.
#include "trine_crypto.h"

// BearSSL's public API has neither compressed points nor modular arithmetic.
#include <inner.h>

// Cortex-M0 and M23 have no 64-bit multiplication.
#if defined(__ARM_ARCH_ISA_THUMB) && __ARM_ARCH_ISA_THUMB == 1
#define CURVE br_ec_p256_m15
#else
#define CURVE br_ec_p256_m31
#endif

enum { SCALAR = 32, POINT = 65 };

// A 256-bit integer: its bit length, 18 words of 15 bits, and a spare word for BearSSL.
typedef uint16_t integer[20];

// The curve is y^2 = x^3 - 3x + B modulo P, and has order n.
static const uint8_t P[SCALAR] = {
    0xff, 0xff, 0xff, 0xff, 0x00, 0x00, 0x00, 0x01, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    0x00, 0x00, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
};
static const uint8_t B[SCALAR] = {
    0x5a, 0xc6, 0x35, 0xd8, 0xaa, 0x3a, 0x93, 0xe7, 0xb3, 0xeb, 0xbd, 0x55, 0x76, 0x98, 0x86, 0xbc,
    0x65, 0x1d, 0x06, 0xb0, 0xcc, 0x53, 0xb0, 0xf6, 0x3b, 0xce, 0x3c, 0x3e, 0x27, 0xd2, 0x60, 0x4b,
};
// (P + 1) / 4
static const uint8_t SQUARE_ROOT_EXPONENT[SCALAR] = {
    0x3f, 0xff, 0xff, 0xff, 0xc0, 0x00, 0x00, 0x00, 0x40, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    0x00, 0x00, 0x00, 0x00, 0x40, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
};
// (n - 1) / 2
static const uint8_t HALF_ORDER[SCALAR] = {
    0x7f, 0xff, 0xff, 0xff, 0x80, 0x00, 0x00, 0x00, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
    0xde, 0x73, 0x7d, 0x56, 0xd3, 0x8b, 0xcf, 0x42, 0x79, 0xdc, 0xe5, 0x61, 0x7e, 0x31, 0x92, 0xa8,
};

static void update(br_sha256_context *hash, const trine_bytes *message) {
  for (; message->data; message++) br_sha256_update(hash, message->data, message->length);
}

void trine_sha256(const trine_bytes *message, uint8_t digest[TRINE_HASH]) {
  br_sha256_context hash;
  br_sha256_init(&hash);
  update(&hash, message);
  br_sha256_out(&hash, digest);
}

// If x is not on the curve, neither is the result. BearSSL checks that when it uses the point.
static bool decompress(const uint8_t key[TRINE_KEY], uint8_t point[POINT]) {
  integer p, x, y, b, scratch[2];
  br_i15_decode(p, P, SCALAR);
  if ((key[0] != 2 && key[0] != 3) || !br_i15_decode_mod(x, key + 1, SCALAR, p)) return false;
  uint16_t p_inverse = br_i15_ninv15(p[1]);

  memcpy(y, x, sizeof y);
  br_i15_modpow(y, (const uint8_t[]){3}, 1, p, p_inverse, scratch[0], scratch[1]);
  for (int i = 0; i < 3; i++) br_i15_add(y, p, br_i15_sub(y, x, 1));
  br_i15_decode_mod(b, B, SCALAR, p);
  br_i15_add(y, b, 1);
  if (!br_i15_sub(y, p, 0)) br_i15_sub(y, p, 1);
  br_i15_modpow(y, SQUARE_ROOT_EXPONENT, SCALAR, p, p_inverse, scratch[0], scratch[1]);

  // The square roots are y and p - y. The key's prefix gives the parity.
  br_i15_sub(p, y, 1);
  point[0] = 4;
  memcpy(point + 1, key + 1, SCALAR);
  br_i15_encode(point + 1 + SCALAR, SCALAR, (y[1] & 1) == (key[0] & 1) ? y : p);
  return true;
}

// BearSSL's point multiplication requires 0 < scalar < n.
static bool is_scalar(const uint8_t bytes[SCALAR]) {
  static const uint8_t zero[SCALAR] = {0};
  return memcmp(bytes, zero, SCALAR) > 0 && memcmp(bytes, br_secp256r1.order, SCALAR) < 0;
}

bool trine_ecdsa_verify(const uint8_t key[TRINE_KEY], const trine_bytes *message,
                        const uint8_t signature[TRINE_ECDSA]) {
  uint8_t point[POINT], digest[TRINE_HASH];
  const br_ec_public_key signer = {BR_EC_secp256r1, point, POINT};
  trine_sha256(message, digest);
  return is_scalar(signature) && memcmp(signature + SCALAR, HALF_ORDER, SCALAR) <= 0 &&
         decompress(key, point) &&
         br_ecdsa_i15_vrfy_raw(&CURVE, digest, TRINE_HASH, &signer, signature, TRINE_ECDSA);
}

// Computes n - c, where c is hash_to_field(R || key || message) of RFC 9380, section 5.
static void negated_challenge(const uint8_t *r, const uint8_t *key, const trine_bytes *message,
                              uint8_t result[SCALAR]) {
  enum { EXPANDED = 48 };
  // The domain separation tag, followed by its length.
  static const uint8_t tag[] = "FROST-P256-SHA256-v1chal\x18";
  static const uint8_t padding[64] = {0}, length[] = {0, EXPANDED, 0}, one = 1, two = 2;
  const trine_bytes domain = {tag, sizeof tag - 1};
  uint8_t seed[TRINE_HASH], expanded[2 * TRINE_HASH];

  br_sha256_context hash;
  br_sha256_init(&hash);
  update(&hash, TRINE_MESSAGE({padding, sizeof padding}, {r, TRINE_KEY}, {key, TRINE_KEY}));
  update(&hash, message);
  update(&hash, TRINE_MESSAGE({length, sizeof length}, domain));
  br_sha256_out(&hash, seed);
  trine_sha256(TRINE_MESSAGE({seed, TRINE_HASH}, {&one, 1}, domain), expanded);
  for (int i = 0; i < TRINE_HASH; i++) seed[i] ^= expanded[i];
  trine_sha256(TRINE_MESSAGE({seed, TRINE_HASH}, {&two, 1}, domain), expanded + TRINE_HASH);

  integer n, c;
  br_i15_decode(n, br_secp256r1.order, SCALAR);
  br_i15_decode_reduce(c, expanded, EXPANDED, n);
  br_i15_sub(n, c, 1);
  br_i15_encode(result, SCALAR, n);
}

// The signature is valid if z * G - c * key = R.
bool trine_frost_verify(const uint8_t key[TRINE_KEY], const trine_bytes *message,
                        const uint8_t signature[TRINE_FROST]) {
  const uint8_t *r = signature, *z = signature + TRINE_KEY;
  uint8_t point[POINT], minus_c[SCALAR];
  negated_challenge(r, key, message, minus_c);
  return is_scalar(z) && is_scalar(minus_c) && decompress(key, point) &&
         CURVE.muladd(point, NULL, POINT, minus_c, SCALAR, z, SCALAR, BR_EC_secp256r1) &&
         r[0] == 2 + (point[POINT - 1] & 1) && memcmp(r + 1, point + 1, SCALAR) == 0;
}
