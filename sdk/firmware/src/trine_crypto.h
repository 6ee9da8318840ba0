// The cryptography that the verifier needs. Implement it to use a library other than BearSSL.
#ifndef TRINE_CRYPTO_H
#define TRINE_CRYPTO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// Sizes in bytes. A key is a compressed P-256 point.
enum { TRINE_HASH = 32, TRINE_KEY = 33, TRINE_ECDSA = 64, TRINE_FROST = 65 };

typedef struct {
  const uint8_t *data;
  size_t length;
} trine_bytes;

// A message is the concatenation of its parts, up to the first with null data.
#define TRINE_MESSAGE(...) ((const trine_bytes[]){__VA_ARGS__, {NULL, 0}})

// `digest` may overlap the message.
void trine_sha256(const trine_bytes *message, uint8_t digest[TRINE_HASH]);

// ECDSA with SHA-256. The signature is r || s, and s must be low.
bool trine_ecdsa_verify(const uint8_t key[TRINE_KEY], const trine_bytes *message,
                        const uint8_t signature[TRINE_ECDSA]);

// FROST(P-256, SHA-256) of RFC 9591. The signature is R || z.
bool trine_frost_verify(const uint8_t key[TRINE_KEY], const trine_bytes *message,
                        const uint8_t signature[TRINE_FROST]);

#endif
