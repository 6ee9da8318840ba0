// Checks that a program with the static library still calls the system's math functions.
#include <assert.h>
#include <errno.h>
#include <math.h>
#include <trine.h>

int main(void) {
  assert(trine_seat_check(NULL) == TRINE_INVALID);
  volatile double negative = -1;
  errno = 0;
  assert(isnan(sqrt(negative)) && errno == EDOM);
  return 0;
}
