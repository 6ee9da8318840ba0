// Firmware that runs only with a license of "sensor" for this chip.
#include <trine_device.h>

#include "board.h"
#include "vendor_root.h"

int main(void) {
  uint8_t id[8];
  board_read_id(id);
  board_print("device id: ");
  for (size_t i = 0; i < sizeof id; i++) board_print_number(id[i], 16, 2);
  board_print("\n");

  const trine_device device = {
      .vendor_root = TRINE_VENDOR_ROOT,
      .product = "sensor",
      .id = id,
      .id_length = sizeof id,
  };
  trine_device_result result =
      trine_device_verify_page(&device, board_license_page, sizeof board_license_page, NULL);
  if (result != TRINE_DEVICE_OK) {
    board_print("refused: ");
    board_print(trine_device_describe(result));
    board_print("\n");
    return 1;
  }
  board_print("licensed: the application runs\n");
  return 0;
}
