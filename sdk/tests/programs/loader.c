// Usage: loader PLUGIN. Loads, uses and unloads it 60 times, and checks that nothing is left.
#define _GNU_SOURCE
#include <assert.h>
#include <dirent.h>
#include <dlfcn.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

// With -rdynamic, this tries to take the place of the plug-in's license check.
int trine_acquire(void) { abort(); }

static int entries(const char *path) {
  DIR *directory = opendir(path);
  int count = 0;
  while (readdir(directory)) count++;
  closedir(directory);
  return count;
}

static void call(void *plugin, const char *name) {
  int (*function)(void);
  *(void **)&function = dlsym(plugin, name);
  assert(function() == 0);
}

static void *start(void *path) {
  void *plugin = dlopen(path, RTLD_NOW);
  assert(plugin);
  call(plugin, "plugin_start");
  return plugin;
}

// This thread exits after the plug-in is unloaded.
static void *stop(void *plugin) {
  call(plugin, "plugin_stop");
  assert(dlclose(plugin) == 0);
  return NULL;
}

static void *in_thread(void *(*function)(void *), void *argument) {
  pthread_t thread;
  assert(pthread_create(&thread, NULL, function, argument) == 0);
  assert(pthread_join(thread, &argument) == 0);
  return argument;
}

int main(int argc, char **argv) {
  assert(argc == 2);
  int descriptors = entries("/proc/self/fd"), threads = entries("/proc/self/task");
  for (int i = 0; i < 60; i++) in_thread(stop, in_thread(start, argv[1]));
  assert(entries("/proc/self/fd") == descriptors);
  // The kernel lists a joined thread for a moment longer.
  alarm(30);
  while (entries("/proc/self/task") != threads) usleep(1000);
  return 0;
}
