// Verifies a Trine device license in firmware. See docs/factory/firmware.md.
//
// The functions use no heap, clock or global state, and read their input in place at any
// alignment. The input must not change during a call.
#ifndef TRINE_DEVICE_H
#define TRINE_DEVICE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

// The longest license, in bytes. A flash page adds 12.
#define TRINE_DEVICE_LICENSE_MAX 768

typedef enum {
  TRINE_DEVICE_OK = 0,
  // A pointer is null, or the id does not have 1 to 16 bytes.
  TRINE_DEVICE_BAD_ARGUMENT = 1,
  // The flash page holds no license.
  TRINE_DEVICE_MISSING = 2,
  // The CRC or the format is wrong.
  TRINE_DEVICE_DAMAGED = 3,
  TRINE_DEVICE_OTHER_VENDOR = 4,
  TRINE_DEVICE_BAD_SIGNATURE = 5,
  TRINE_DEVICE_OTHER_PRODUCT = 6,
  TRINE_DEVICE_OTHER_DEVICE = 7,
  // A development license, without allow_development.
  TRINE_DEVICE_DEVELOPMENT = 8,
  // A license from an offline station, with refuse_stations.
  TRINE_DEVICE_STATION = 9
} trine_device_result;

// What a license must match.
typedef struct {
  // TRINE_VENDOR_ROOT, from the file that `trine vendor header` writes.
  uint8_t vendor_root[33];
  // In any case.
  const char *product;
  // In the order of the digits of `--id`. Leading zero bytes do not matter.
  const uint8_t *id;
  size_t id_length;
  // Development licenses are not invoiced, so leave this false in released firmware.
  bool allow_development;
  bool refuse_stations;
} trine_device;

// What a valid license says.
typedef struct {
  // The vendor's 32 feature bits.
  uint32_t feature_map;
  bool development;
  bool from_station;
} trine_device_license;

// Verifies a raw license of exactly `length` bytes. `license` may be null; it is zeroed
// unless the result is TRINE_DEVICE_OK.
trine_device_result trine_device_verify(const trine_device *device, const void *bytes,
                                        size_t length, trine_device_license *license);

// The same for a flash page of `size` bytes. The padding is never read.
trine_device_result trine_device_verify_page(const trine_device *device, const void *page,
                                             size_t size, trine_device_license *license);

// A short description, such as "other device". Never null.
const char *trine_device_describe(trine_device_result result);

#ifdef __cplusplus
}
#endif

#endif
