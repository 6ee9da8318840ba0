// Threads for blocking calls. A call can wait for hours, so it never queues behind another one
// and does not use libuv's pool, which the application needs for files and name lookups.

#include <pthread.h>
#include <stdlib.h>

#include "addon.h"

enum { IDLE_MAX = 4 };

typedef struct {
  void (*run)(void *context);
  void *context;
} job;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t job_added = PTHREAD_COND_INITIALIZER;
// Invariant: pending <= idle <= IDLE_MAX, so each pending job has a thread.
static job jobs[IDLE_MAX];
static int pending, idle;

static void *work(void *first) {
  job next = *(job *)first;
  free(first);
  for (;;) {
    next.run(next.context);
    pthread_mutex_lock(&lock);
    if (idle == IDLE_MAX) {
      pthread_mutex_unlock(&lock);
      return NULL;
    }
    idle++;
    while (pending == 0) pthread_cond_wait(&job_added, &lock);
    idle--;
    next = jobs[--pending];
    pthread_mutex_unlock(&lock);
  }
}

bool run_in_background(void (*run)(void *context), void *context) {
  pthread_mutex_lock(&lock);
  bool has_thread = pending < idle;
  if (has_thread) jobs[pending++] = (job){run, context};
  pthread_mutex_unlock(&lock);
  if (has_thread) {
    pthread_cond_signal(&job_added);
    return true;
  }

  job *first = malloc(sizeof *first);
  if (!first) return false;
  *first = (job){run, context};
  pthread_t thread;
  if (pthread_create(&thread, NULL, work, first) != 0) {
    free(first);
    return false;
  }
  pthread_detach(thread);
  return true;
}
