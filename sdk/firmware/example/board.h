// The little that the example needs from a BBC micro:bit.
#ifndef BOARD_H
#define BOARD_H

#include <stdint.h>

extern const uint8_t board_license_page[4096];

// The chip's factory-programmed id.
void board_read_id(uint8_t id[8]);

void board_print(const char *text);

// Pads with zeros to `width` digits, at most 10. `base` is 10 or 16.
void board_print_number(uint32_t value, uint32_t base, int width);

#endif
