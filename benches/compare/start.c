// Usage: start PRODUCT VENDOR_ROOT
// Takes a proved seat, runs `true`, and releases the seat.
#include <spawn.h>
#include <stdio.h>
#include <sys/wait.h>
#include <trine.h>

extern char **environ;

int main(int argc, char **argv) {
  FILE *file = argc == 3 ? fopen(argv[2], "rb") : NULL;
  if (!file) {
    fputs("usage: start PRODUCT VENDOR_ROOT\n", stderr);
    return 2;
  }
  char root[4096];
  size_t size = fread(root, 1, sizeof root, file);
  fclose(file);

  trine_seat *seat;
  if (trine_acquire_pinned(argv[1], root, size, &seat) != TRINE_OK) {
    fprintf(stderr, "%s\n", trine_error_message());
    return 1;
  }
  pid_t child;
  int status = 1;
  char *command[] = {"true", NULL};
  if (posix_spawnp(&child, command[0], NULL, NULL, command, environ) == 0) {
    waitpid(child, &status, 0);
  }
  return trine_release(seat) != TRINE_OK || status != 0;
}
