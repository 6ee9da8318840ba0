/* A node whose client listener hangs. Loaded with LD_PRELOAD, it holds the threads named
 * "clients" in epoll_wait while the file that HANG names exists. Other threads go on. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int millis) {
    int ready = epoll_pwait(epoll, events, events_max, millis, NULL);
    int error = errno;
    const char *path = getenv("HANG");
    char name[16] = {0};
    if (path && prctl(PR_GET_NAME, name) == 0 && strcmp(name, "clients") == 0) {
        while (access(path, F_OK) == 0) {
            (void)usleep(10000);
        }
    }
    errno = error;
    return ready;
}
