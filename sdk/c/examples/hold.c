// Usage: hold [PRODUCT]
// Waits for a seat, then works on each line of input while it is licensed. Ctrl-C ends the wait.
// After a sleep or an outage, it pauses until it has a seat again.
#include <signal.h>
#include <stdio.h>
#include <trine.h>

static trine_request *request;

static void on_interrupt(int number) {
  (void)number;
  trine_request_cancel(request);
}

static void on_queue(uint32_t position, uint32_t length, void *context) {
  (void)context;
  printf("waiting: %u of %u\n", position, length);
}

static void on_lost(const char *reason, const char *message, void *context) {
  (void)context;
  printf("paused or lost: %s: %s\n", reason, message);
}

int main(int argc, char **argv) {
  setbuf(stdout, NULL);
  request = trine_request_new(argc > 1 ? argv[1] : "demo");
  trine_request_set_ttl_ms(request, 10 * 1000);
  trine_request_set_wait_ms(request, 10 * 60 * 1000);
  trine_request_on_queue(request, on_queue, NULL);

  trine_client *client;
  trine_seat *seat = NULL;
  trine_status status = trine_client_new(NULL, &client);
  signal(SIGINT, on_interrupt);
  if (status == TRINE_OK) status = trine_client_acquire(client, request, &seat);
  signal(SIGINT, SIG_DFL);
  if (status == TRINE_OK) status = trine_seat_on_lost(seat, on_lost, NULL);
  if (status == TRINE_OK) puts("licensed");

  char line[256];
  while (status == TRINE_OK && fgets(line, sizeof line, stdin)) {
    status = trine_seat_wait_usable(seat, UINT64_MAX);
    if (status == TRINE_OK) printf("done: %s", line);
  }

  if (status != TRINE_OK) fprintf(stderr, "%s\n", trine_error_message());
  trine_release(seat);
  trine_request_free(request);
  trine_client_free(client);
  return status != TRINE_OK;
}
