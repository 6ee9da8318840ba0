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
  puts("licensed");  // A short job. hold.c has a loop of work that pauses during an outage.
  trine_release(seat);
}
