// Usage: driver PRODUCT ID OPTIONS
// Verifies one hexadecimal license for each line of input, and prints the result.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <trine_device.h>

#include "vendor_root.h"

// Allocates the exact size, so that AddressSanitizer sees any read past the end.
static uint8_t *decode(const char *hex, size_t *length) {
  *length = strlen(hex) / 2;
  uint8_t *bytes = malloc(*length);
  for (size_t i = 0; i < *length; i++) {
    bytes[i] = (uint8_t)strtoul((const char[]){hex[2 * i], hex[2 * i + 1], 0}, NULL, 16);
  }
  return bytes;
}

int main(int argc, char **argv) {
  if (argc != 4) return 2;
  size_t length;
  uint8_t *id = decode(argv[2], &length);
  const trine_device device = {
      .vendor_root = TRINE_VENDOR_ROOT,
      .product = argv[1],
      .id = id,
      .id_length = length,
      .allow_development = strstr(argv[3], "allow_development"),
      .refuse_stations = strstr(argv[3], "refuse_stations"),
  };
  for (char line[16384]; fgets(line, sizeof line, stdin);) {
    uint8_t *bytes = decode(line, &length);
    trine_device_license license = {1, true, true};
    trine_device_result result = strstr(argv[3], "page")
                                     ? trine_device_verify_page(&device, bytes, length, &license)
                                     : trine_device_verify(&device, bytes, length, &license);
    printf("%s%s%s", trine_device_describe(result), license.development ? " development" : "",
           license.from_station ? " station" : "");
    if (license.feature_map) printf(" %#x", license.feature_map);
    puts("");
    free(bytes);
  }
  free(id);
  return 0;
}
