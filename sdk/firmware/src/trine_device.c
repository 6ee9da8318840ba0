// Parses a device license and checks its chain of trust.
#include "trine_device.h"

#include <string.h>

#include "trine_crypto.h"

enum { ID = 16, SERIAL = 4, STEP = 1 + TRINE_HASH, DEPTH_MAX = 8, PAGE_HEADER = 8, PAGE_CRC = 4 };
// Offsets in the vendor's quota statement, which begins with the cluster's group key.
enum { QUOTA_FIRM = 33, QUOTA_FEATURES = 69, QUOTA_FLAGS = 73, QUOTA_PRODUCT = 74 };
// Offsets in a station's draw, and its size.
enum { DRAW_COUNT = 2, DRAW_KEY = 4, DRAW = DRAW_KEY + TRINE_KEY };

// A domain tag includes its terminating zero.
#define TAG(text) {(const uint8_t *)(text), sizeof(text)}

// Pointers into a license.
typedef struct {
  bool from_station;
  trine_bytes entry;  // The id and the serial number.
  trine_bytes chain, firm, quota;
  const uint8_t *firm_key, *root_hash, *root_signature, *firm_signature, *group_signature;
  trine_bytes path;                         // Only from the cluster.
  const uint8_t *draw, *station_signature;  // Only from a station.
} fields;

static uint32_t big_endian(const uint8_t *bytes, size_t length) {
  uint32_t value = 0;
  while (length--) value = value << 8 | *bytes++;
  return value;
}

// Reading past the end leaves the input's data null, and so does every later read.
static trine_bytes take(trine_bytes *input, size_t length) {
  if (!input->data || length > input->length) return *input = (trine_bytes){NULL, 0};
  trine_bytes taken = {input->data, length};
  input->data += length;
  input->length -= length;
  return taken;
}

static uint32_t take_number(trine_bytes *input, size_t length) {
  trine_bytes bytes = take(input, length);
  return big_endian(bytes.data, bytes.length);
}

static bool is_consumed(trine_bytes input) { return input.data && input.length == 0; }

// The firm certificate begins with the quota's firm code, in LEB128.
static bool parse_firm(fields *license) {
  trine_bytes input = license->firm;
  uint32_t code = big_endian(license->quota.data + QUOTA_FIRM, 4);
  do {
    if (take_number(&input, 1) != (code > 0x7f ? (code & 0x7f) | 0x80 : code)) return false;
  } while (code >>= 7);
  take(&input, take_number(&input, 1));  // The vendor's name.
  license->firm_key = take(&input, TRINE_KEY).data;
  license->root_hash = take(&input, TRINE_HASH).data;
  return is_consumed(input);
}

static bool parse(trine_bytes input, fields *license) {
  size_t length = input.length;
  const uint8_t *magic = take(&input, 8).data;
  if (!magic || memcmp(magic, "TRINED\1\0", 8) != 0) return false;
  if (take_number(&input, 2) != length || length > TRINE_DEVICE_LICENSE_MAX) return false;
  uint32_t kind = take_number(&input, 1);
  license->from_station = kind == 1;
  license->entry = take(&input, ID + SERIAL);

  license->chain = input;
  license->firm = take(&input, take_number(&input, 1));
  license->root_signature = take(&input, TRINE_ECDSA).data;
  license->quota = take(&input, take_number(&input, 1));
  license->firm_signature = take(&input, TRINE_ECDSA).data;
  license->chain.length -= input.length;

  license->group_signature = take(&input, TRINE_FROST).data;
  if (license->from_station) {
    license->draw = take(&input, DRAW).data;
    license->station_signature = take(&input, TRINE_ECDSA).data;
  } else {
    license->path = take(&input, take_number(&input, 1) * STEP);
  }
  return is_consumed(input) && kind <= 1 && license->path.length <= DEPTH_MAX * STEP &&
         license->quota.length > QUOTA_PRODUCT && license->quota.data[QUOTA_FLAGS] <= 1 &&
         parse_firm(license);
}

static bool vendor_signed(const fields *license, const uint8_t *root) {
  return trine_ecdsa_verify(root, TRINE_MESSAGE(TAG("trine firm v1"), license->firm),
                            license->root_signature) &&
         trine_ecdsa_verify(license->firm_key,
                            TRINE_MESSAGE(TAG("trine device quota v1"), license->quota),
                            license->firm_signature);
}

// The cluster signs the Merkle root of a batch of devices.
static bool cluster_signed(const fields *license, trine_bytes chain_hash) {
  static const uint8_t leaf = 0, branch = 1;
  uint8_t hash[TRINE_HASH];
  const trine_bytes node = {hash, TRINE_HASH};
  trine_sha256(TRINE_MESSAGE({&leaf, 1}, license->entry), hash);
  for (trine_bytes path = license->path; path.length > 0;) {
    uint32_t side = take_number(&path, 1);
    trine_bytes sibling = take(&path, TRINE_HASH);
    if (side > 1) return false;
    trine_sha256(TRINE_MESSAGE({&branch, 1}, side ? node : sibling, side ? sibling : node), hash);
  }
  return trine_frost_verify(license->quota.data,
                            TRINE_MESSAGE(TAG("trine device batch v1"), chain_hash, node),
                            license->group_signature);
}

// The cluster signs a draw with the station's key, and the station signs the device.
static bool station_signed(const fields *license, trine_bytes chain_hash) {
  const trine_bytes draw = {license->draw, DRAW};
  uint32_t serial = big_endian(license->entry.data + ID, SERIAL);
  return serial >= 1 && serial <= big_endian(draw.data + DRAW_COUNT, 2) &&
         trine_frost_verify(license->quota.data,
                            TRINE_MESSAGE(TAG("trine device draw v1"), chain_hash, draw),
                            license->group_signature) &&
         trine_ecdsa_verify(draw.data + DRAW_KEY,
                            TRINE_MESSAGE(TAG("trine device station v1"), license->entry),
                            license->station_signature);
}

static bool issuer_signed(const fields *license) {
  uint8_t hash[TRINE_HASH];
  const trine_bytes chain_hash = {hash, TRINE_HASH};
  trine_sha256(TRINE_MESSAGE(license->chain), hash);
  return license->from_station ? station_signed(license, chain_hash)
                               : cluster_signed(license, chain_hash);
}

static bool names_product(trine_bytes quota, const char *product) {
  for (size_t i = QUOTA_PRODUCT; i < quota.length; i++, product++) {
    int lowercase = *product >= 'A' && *product <= 'Z' ? *product - 'A' + 'a' : *product;
    if (lowercase == 0 || lowercase != quota.data[i]) return false;
  }
  return *product == 0;
}

trine_device_result trine_device_verify(const trine_device *device, const void *bytes,
                                        size_t length, trine_device_license *license) {
  if (license) *license = (trine_device_license){0};
  if (!bytes || !device || !device->product || !device->id || device->id_length < 1 ||
      device->id_length > ID) {
    return TRINE_DEVICE_BAD_ARGUMENT;
  }
  fields parsed = {0};
  if (!parse((trine_bytes){bytes, length}, &parsed)) return TRINE_DEVICE_DAMAGED;

  uint8_t root_hash[TRINE_HASH];
  trine_sha256(TRINE_MESSAGE({device->vendor_root, TRINE_KEY}), root_hash);
  if (memcmp(root_hash, parsed.root_hash, TRINE_HASH) != 0) return TRINE_DEVICE_OTHER_VENDOR;
  if (!vendor_signed(&parsed, device->vendor_root) || !issuer_signed(&parsed)) {
    return TRINE_DEVICE_BAD_SIGNATURE;
  }

  uint8_t id[ID] = {0};
  memcpy(id + ID - device->id_length, device->id, device->id_length);
  const trine_device_license terms = {
      .feature_map = big_endian(parsed.quota.data + QUOTA_FEATURES, 4),
      .development = parsed.quota.data[QUOTA_FLAGS] == 1,
      .from_station = parsed.from_station,
  };
  if (!names_product(parsed.quota, device->product)) return TRINE_DEVICE_OTHER_PRODUCT;
  if (memcmp(id, parsed.entry.data, ID) != 0) return TRINE_DEVICE_OTHER_DEVICE;
  if (terms.development && !device->allow_development) return TRINE_DEVICE_DEVELOPMENT;
  if (terms.from_station && device->refuse_stations) return TRINE_DEVICE_STATION;
  if (license) *license = terms;
  return TRINE_DEVICE_OK;
}

static uint32_t little_endian(const uint8_t *bytes) {
  return big_endian((const uint8_t[]){bytes[3], bytes[2], bytes[1], bytes[0]}, 4);
}

// zlib's CRC-32, without a table to save flash.
static uint32_t crc32(const uint8_t *bytes, size_t length) {
  uint32_t crc = 0xffffffff;
  while (length--) {
    crc ^= *bytes++;
    for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0xedb88320 : 0);
  }
  return ~crc;
}

trine_device_result trine_device_verify_page(const trine_device *device, const void *page,
                                             size_t size, trine_device_license *license) {
  const uint8_t *bytes = page;
  if (license) *license = (trine_device_license){0};
  if (!bytes) return TRINE_DEVICE_BAD_ARGUMENT;
  if (size < PAGE_HEADER + PAGE_CRC || memcmp(bytes, "TRNP", 4) != 0) return TRINE_DEVICE_MISSING;
  uint32_t length = little_endian(bytes + 4);
  if (length > size - PAGE_HEADER - PAGE_CRC ||
      crc32(bytes, PAGE_HEADER + length) != little_endian(bytes + PAGE_HEADER + length)) {
    return TRINE_DEVICE_DAMAGED;
  }
  return trine_device_verify(device, bytes + PAGE_HEADER, length, license);
}

const char *trine_device_describe(trine_device_result result) {
  switch (result) {
    case TRINE_DEVICE_OK: return "licensed";
    case TRINE_DEVICE_BAD_ARGUMENT: return "bad argument";
    case TRINE_DEVICE_MISSING: return "no license";
    case TRINE_DEVICE_DAMAGED: return "damaged";
    case TRINE_DEVICE_OTHER_VENDOR: return "other vendor";
    case TRINE_DEVICE_BAD_SIGNATURE: return "bad signature";
    case TRINE_DEVICE_OTHER_PRODUCT: return "other product";
    case TRINE_DEVICE_OTHER_DEVICE: return "other device";
    case TRINE_DEVICE_DEVELOPMENT: return "development license";
    case TRINE_DEVICE_STATION: return "station license";
  }
  return "unknown result";
}
