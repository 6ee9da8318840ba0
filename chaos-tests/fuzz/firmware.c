// Fuzzes the firmware verifier. The input is one byte of options, then a license or a flash page.
#include <assert.h>
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "trine_crypto.h"
#include "trine_device.h"

#define VECTORS "sdk/firmware/tests/vectors/"

enum { SKIP_ECDSA = 1, SKIP_FROST = 2, IS_PAGE = 4, ADD_PAGE = 8, DEVELOPMENT = 16, NO_STATIONS = 32 };

typedef struct {
  uint8_t bytes[1024];
  size_t length;
} file;

static uint8_t options;
static trine_device device = {.product = "sensor", .id_length = 16};
static file genuine[4];

// The linker redirects the verifier's calls here. Skipping a signature lets changed input reach
// the code behind it. The message is still read, for the sanitizers to check its bounds.
#define WRAP(verify, skip)                                                                        \
  bool __real_##verify(const uint8_t *, const trine_bytes *, const uint8_t *);                    \
  bool __wrap_##verify(const uint8_t *key, const trine_bytes *message, const uint8_t *signature) { \
    if (!(options & skip)) return __real_##verify(key, message, signature);                       \
    trine_sha256(message, (uint8_t[TRINE_HASH]){0});                                              \
    return true;                                                                                  \
  }
WRAP(trine_ecdsa_verify, SKIP_ECDSA)
WRAP(trine_frost_verify, SKIP_FROST)

static file read_file(const char *path) {
  file result;
  FILE *input = fopen(path, "rb");
  assert(input);
  result.length = fread(result.bytes, 1, sizeof result.bytes, input);
  fclose(input);
  return result;
}

static void put_little_endian(uint8_t *bytes, uint32_t value) {
  for (int i = 0; i < 4; i++) bytes[i] = (uint8_t)(value >> 8 * i);
}

static trine_device_result verify_in_page(const uint8_t *license, size_t length) {
  uint8_t *page = malloc(length + 12);
  memcpy(page, "TRNP", 4);
  put_little_endian(page + 4, (uint32_t)length);
  memcpy(page + 8, license, length);
  uint32_t crc = 0xffffffff;
  for (size_t bit = 0; bit < 8 * (length + 8); bit++) {
    crc = crc >> 1 ^ ((crc ^ page[bit / 8] >> bit % 8) & 1 ? 0xedb88320 : 0);
  }
  put_little_endian(page + 8 + length, ~crc);
  trine_device_result result = trine_device_verify_page(&device, page, length + 12, NULL);
  free(page);
  return result;
}

static bool is_genuine(const uint8_t *data, size_t size) {
  for (const file *it = genuine; it < genuine + 4; it++) {
    if (size == it->length && memcmp(data, it->bytes, size) == 0) return true;
  }
  return false;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
  if (size == 0) return 0;
  options = *data++;
  size--;
  device.allow_development = options & DEVELOPMENT;
  device.refuse_stations = options & NO_STATIONS;
  // The device is the one that the license names, so any forgery would be accepted.
  device.id = size >= 27 ? data + 11 : device.vendor_root;
  trine_device_license license;
  if (options & IS_PAGE) {
    trine_device_verify_page(&device, data, size, &license);
    return 0;
  }
  trine_device_result result = trine_device_verify(&device, data, size, &license);
  assert(strcmp(trine_device_describe(result), "unknown result") != 0);
  if (options & ADD_PAGE) assert(verify_in_page(data, size) == result);
  if (result != TRINE_DEVICE_OK) {
    assert(!license.feature_map && !license.development && !license.from_station);
  } else if (!(options & (SKIP_ECDSA | SKIP_FROST))) {
    assert(is_genuine(data, size));
  }
  return 0;
}

// Reads the test vectors, and writes them as seeds to the directory FUZZ_CORPUS.
int LLVMFuzzerInitialize(int *argc, char ***argv) {
  (void)argc, (void)argv;
  file root = read_file(VECTORS "vendor.root");
  memcpy(device.vendor_root, root.bytes + root.length - TRINE_ECDSA - TRINE_KEY, TRINE_KEY);
  const char *names[] = {VECTORS "single.license", VECTORS "batch.license",
                         VECTORS "station.license", VECTORS "development.license"};
  for (int i = 0; i < 4; i++) {
    genuine[i] = read_file(names[i]);
    device.id = genuine[i].bytes + 11;
    device.allow_development = true;
    assert(verify_in_page(genuine[i].bytes, genuine[i].length) == TRINE_DEVICE_OK);
  }
  glob_t vectors;
  assert(glob(VECTORS "*.[lp]*e", 0, NULL, &vectors) == 0);
  for (size_t i = 0; i < 4 * vectors.gl_pathc; i++) {
    char path[4096];
    snprintf(path, sizeof path, "%s/seed-%zu", getenv("FUZZ_CORPUS"), i);
    file vector = read_file(vectors.gl_pathv[i / 4]);
    FILE *seed = fopen(path, "wb");
    assert(seed);
    fputc((int)(i % 4) | (memcmp(vector.bytes, "TRNP", 4) ? DEVELOPMENT : IS_PAGE), seed);
    fwrite(vector.bytes, 1, vector.length, seed);
    fclose(seed);
  }
  globfree(&vectors);
  return 0;
}
