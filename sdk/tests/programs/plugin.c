// A vendor's plug-in, for loader.c.
#include <trine.h>

static trine_seat *seat;

int plugin_start(void) { return trine_acquire("single", &seat); }

int plugin_stop(void) { return trine_release(seat); }
