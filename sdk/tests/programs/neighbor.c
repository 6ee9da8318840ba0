// Uses Trine and neighbor.rs in one program.
#include <assert.h>
#include <trine.h>

bool neighbor_catches_a_panic(void);

int main(void) {
  trine_seat *seat;
  assert(trine_acquire("demo", &seat) == TRINE_OK);
  assert(neighbor_catches_a_panic());
  return trine_release(seat);
}
