// Takes a seat of "demo" with the settings in the environment, if this vendor has sold it.
#include <stdio.h>
#include <trine.h>

#include "vendor_root.h"  // xxd -i vendor.root > vendor_root.h

int main(void) {
  trine_seat *seat;
  if (trine_acquire_pinned("demo", vendor_root, sizeof vendor_root, &seat) != TRINE_OK) {
    fprintf(stderr, "%s\n", trine_error_message());
    return 1;
  }
  // Before each unit of work; waits during an outage.
  if (trine_seat_wait_usable(seat, UINT64_MAX) == TRINE_OK) puts("licensed");
  return trine_release(seat) != TRINE_OK;
}
