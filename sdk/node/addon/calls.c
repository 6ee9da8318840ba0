// Runs operations for JavaScript, and keeps their objects alive. src/native.ts has the interface.
//
// A background thread can outlive the worker that started it. It therefore owns all that it uses,
// and reaches JavaScript only through post().

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "addon.h"

struct handle {
  const kind *kind;
  void *object;
  size_t users;
  // Links of the session's list; `link` is NULL outside the list.
  handle *next, **link;
};

struct session {
  // NULL after the shutdown. Node frees it at teardown even if a thread still uses it.
  napi_threadsafe_function events;
  // The objects to end at the shutdown.
  handle *open;
  size_t users;
  session *next_exiting;
};

// The end of a background call, or else its progress.
typedef struct {
  int64_t id;
  call *ended;
  char *texts[2];
} event;

// Guards all counts and lists, and each session's `events`.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void retain(size_t *users) {
  pthread_mutex_lock(&lock);
  ++*users;
  pthread_mutex_unlock(&lock);
}

static void release_session(session *self) {
  pthread_mutex_lock(&lock);
  bool last = --self->users == 0;
  pthread_mutex_unlock(&lock);
  if (last) free(self);
}

// Needs the lock.
static void unlink_handle(handle *self) {
  if (!self->link) return;
  *self->link = self->next;
  if (self->next) self->next->link = self->link;
  self->link = NULL;
}

static void release_handle(handle *self) {
  pthread_mutex_lock(&lock);
  bool last = --self->users == 0;
  if (last) unlink_handle(self);
  pthread_mutex_unlock(&lock);
  if (!last) return;
  if (!self->kind->free_blocks || !run_in_background(self->kind->free, self->object))
    self->kind->free(self->object);
  free(self);
}

// The data of a JavaScript value: its share of a handle, or NULL once that is disposed.
typedef handle *share;

static void drop_share(share *self) {
  if (*self) release_handle(*self);
  *self = NULL;
}

static void finalize(napi_env env, void *data, void *hint) {
  drop_share(data);
  free(data);
}

static handle *unwrap(napi_env env, napi_value value) {
  void *data;
  return napi_get_value_external(env, value, &data) == napi_ok ? *(share *)data : NULL;
}

napi_value wrap(napi_env env, session *owner, const kind *type, void **object) {
  handle *self = malloc(sizeof *self);
  share *data = malloc(sizeof *data);
  napi_value value;
  if (!self || !data || napi_create_external(env, data, finalize, NULL, &value) != napi_ok) {
    free(self);
    free(data);
    return NULL;
  }
  *self = (handle){.kind = type, .object = *object, .users = 1};
  *data = self;
  *object = NULL;
  pthread_mutex_lock(&lock);
  if (type->end && owner->events) {
    self->link = &owner->open;
    self->next = owner->open;
    if (self->next) self->next->link = &self->next;
    owner->open = self;
  }
  pthread_mutex_unlock(&lock);
  return value;
}

static void free_call(call *self) {
  for (size_t i = 0; i < SEATS_MAX; i++)
    if (self->outputs[i]) self->operation->discard(self->outputs[i]);
  for (size_t i = 0; i < ARGUMENTS_MAX; i++) {
    if (self->arguments[i].handle) release_handle(self->arguments[i].handle);
    else free(self->arguments[i].pointer);
  }
  if (self->cancel) release_handle(self->cancel);
  release_session(self->session);
  free(self->reason);
  free(self->code);
  free(self->message);
  free(self);
}

static bool read_argument(napi_env env, char letter, napi_value value, argument *out) {
  napi_valuetype type;
  void *data;
  switch (letter) {
    case 'n':
      return napi_get_value_int64(env, value, &out->number) == napi_ok;
    case 's':
      if (napi_typeof(env, value, &type) == napi_ok && type == napi_undefined) return true;
      return napi_get_value_string_utf8(env, value, NULL, 0, &out->size) == napi_ok &&
             (out->pointer = malloc(out->size + 1)) &&
             napi_get_value_string_utf8(env, value, out->pointer, out->size + 1, NULL) == napi_ok;
    case 'b':
      if (napi_get_typedarray_info(env, value, NULL, &out->size, &data, NULL, NULL) != napi_ok ||
          !(out->pointer = malloc(out->size + 1)))
        return false;
      if (out->size > 0) memcpy(out->pointer, data, out->size);
      return true;
    default: {
      handle *given = unwrap(env, value);
      if (!given || given->kind->letter != letter) return false;
      retain(&given->users);
      *out = (argument){.pointer = given->object, .handle = given};
      return true;
    }
  }
}

// Reads (name, arguments, id). Throws and returns NULL if they do not fit the operation.
static call *new_call(napi_env env, napi_callback_info info) {
  napi_value given[3] = {0};
  size_t count = 3;
  void *owner;
  char name[40] = "";
  if (napi_get_cb_info(env, info, &count, given, NULL, &owner) != napi_ok) return NULL;
  napi_get_value_string_utf8(env, given[0], name, sizeof name, NULL);
  const operation *found = operations;
  while (found->name && strcmp(found->name, name) != 0) found++;

  call *self = found->name ? calloc(1, sizeof *self) : NULL;
  bool valid = self != NULL;
  if (valid) {
    self->operation = found;
    self->session = owner;
    retain(&self->session->users);
    napi_get_value_int64(env, given[2], &self->id);
  }
  for (uint32_t i = 0; valid && found->parameters[i]; i++) {
    napi_value value;
    valid = napi_get_element(env, given[1], i, &value) == napi_ok &&
            read_argument(env, found->parameters[i], value, &self->arguments[i]);
  }
  if (valid) return self;
  if (self) free_call(self);
  napi_throw_type_error(env, "INVALID", "an argument has the wrong type or is too large");
  return NULL;
}

// The library keeps an error for each thread, so this copies it at once.
static void execute(call *self) {
  self->status = self->operation->run(self);
  if (self->status == TRINE_OK) return;
  self->reason = strdup(trine_error_reason());
  self->code = strdup(trine_error_code());
  self->message = strdup(trine_error_message());
  self->outcome_unknown = trine_error_outcome_unknown();
}

// Gives {value} or {status, reason, code, message, outcomeUnknown}, and frees the call.
static napi_value finish(napi_env env, call *self) {
  napi_value outcome = NULL;
  if (self->status != TRINE_OK) outcome = from_failure(env, self);
  else if (napi_create_object(env, &outcome) == napi_ok && self->operation->result)
    napi_set_named_property(env, outcome, "value", self->operation->result(env, self));
  free_call(self);
  return outcome;
}

static void free_event(event *self) {
  if (self->ended) free_call(self->ended);
  free(self->texts[0]);
  free(self->texts[1]);
}

static void post(session *owner, event contents) {
  event *copy = malloc(sizeof *copy);
  if (copy) *copy = contents;
  pthread_mutex_lock(&lock);
  bool posted = copy && owner->events &&
                napi_call_threadsafe_function(owner->events, copy, napi_tsfn_nonblocking) == napi_ok;
  pthread_mutex_unlock(&lock);
  if (posted) return;
  free_event(&contents);
  free(copy);
}

// `env` is NULL for the events that remain at teardown.
static void deliver(napi_env env, napi_value listener, void *context, void *data) {
  event *self = data;
  napi_value receiver;
  if (env && napi_get_undefined(env, &receiver) == napi_ok) {
    napi_value values[] = {
        from_number(env, (double)self->id),
        self->ended ? finish(env, self->ended) : from_text(env, self->texts[0]),
        self->ended ? receiver : from_text(env, self->texts[1]),
    };
    self->ended = NULL;
    if (values[0] && values[1] && values[2])
      napi_call_function(env, receiver, listener, 3, values, NULL);
  }
  free_event(self);
  free(self);
}

void report(call *self, const char *first, const char *second) {
  post(self->session, (event){.id = self->id, .texts = {strdup(first), strdup(second)}});
}

static void execute_and_post(void *context) {
  call *self = context;
  trine_cancel_attach(self->cancel->object);
  execute(self);
  trine_cancel_attach(NULL);
  post(self->session, (event){.id = self->id, .ended = self});
}

// Cancels the session's calls and closes its clients, which releases their seats.
static void shut_down(session *self) {
  pthread_mutex_lock(&lock);
  self->events = NULL;
  while (self->open) {
    handle *first = self->open;
    unlink_handle(first);
    first->users++;
    pthread_mutex_unlock(&lock);
    first->kind->end(first->object);
    release_handle(first);
    pthread_mutex_lock(&lock);
  }
  pthread_mutex_unlock(&lock);
}

static void tear_down(void *self) {
  shut_down(self);
  release_session(self);
}

static napi_value first_argument(napi_env env, napi_callback_info info, session **owner) {
  napi_value value = NULL;
  size_t count = 1;
  void *data = NULL;
  napi_get_cb_info(env, info, &count, &value, NULL, &data);
  if (owner) *owner = data;
  return value;
}

static napi_value js_run(napi_env env, napi_callback_info info) {
  call *self = new_call(env, info);
  if (!self) return NULL;
  execute(self);
  return finish(env, self);
}

static napi_value js_start(napi_env env, napi_callback_info info) {
  call *self = new_call(env, info);
  if (!self) return NULL;
  void *cancel = trine_cancel_new();
  napi_value value = wrap(env, self->session, &cancel_kind, &cancel);
  trine_cancel_free(cancel);
  if ((self->cancel = unwrap(env, value))) {
    retain(&self->cancel->users);
    if (run_in_background(execute_and_post, self)) return value;
  }
  free_call(self);
  return NULL;
}

static napi_value js_dispose(napi_env env, napi_callback_info info) {
  void *data;
  if (napi_get_value_external(env, first_argument(env, info, NULL), &data) == napi_ok)
    drop_share(data);
  return NULL;
}

static napi_value js_keep_alive(napi_env env, napi_callback_info info) {
  session *self;
  bool keep;
  if (napi_get_value_bool(env, first_argument(env, info, &self), &keep) == napi_ok && self->events)
    (keep ? napi_ref_threadsafe_function : napi_unref_threadsafe_function)(env, self->events);
  return NULL;
}

// Only the main thread uses this list.
static session *exiting;

static void shut_down_exiting(void) {
  for (; exiting; exiting = exiting->next_exiting) shut_down(exiting);
}

// The application's later listeners of 'exit' may still need their seats.
static napi_value js_shut_down_at_exit(napi_env env, napi_callback_info info) {
  session *self;
  first_argument(env, info, &self);
  if (!self || !self->events) return NULL;
  napi_unref_threadsafe_function(env, self->events);
  retain(&self->users);
  self->next_exiting = exiting;
  exiting = self;
#ifndef _WIN32
  // Windows ends all threads before it runs the exit handlers of a DLL.
  if (atexit(shut_down_exiting) == 0) return NULL;
#endif
  shut_down_exiting();
  return NULL;
}

// A test runner can evaluate the package several times in one thread, so each gets a session.
static napi_value js_open(napi_env env, napi_callback_info info) {
  napi_value listener = first_argument(env, info, NULL), methods;
  session *self = calloc(1, sizeof *self);
  if (!self || napi_create_object(env, &methods) != napi_ok ||
      napi_create_threadsafe_function(env, listener, NULL, from_text(env, "trine"), 0, 1, NULL,
                                      NULL, NULL, deliver, &self->events) != napi_ok) {
    free(self);
    return NULL;
  }
  self->users = 1;
  napi_unref_threadsafe_function(env, self->events);
  // Hooks run in reverse order, so this one runs before Node frees `events`.
  napi_add_env_cleanup_hook(env, tear_down, self);
  const napi_property_descriptor properties[] = {
      {.utf8name = "run", .method = js_run, .data = self},
      {.utf8name = "start", .method = js_start, .data = self},
      {.utf8name = "dispose", .method = js_dispose},
      {.utf8name = "keepAlive", .method = js_keep_alive, .data = self},
      {.utf8name = "shutDownAtExit", .method = js_shut_down_at_exit, .data = self},
  };
  napi_define_properties(env, methods, sizeof properties / sizeof *properties, properties);
  return methods;
}

NAPI_MODULE_INIT() {
#ifdef _WIN32
  if (!link_to_host()) return NULL;
#endif
  const napi_property_descriptor open = {.utf8name = "open", .method = js_open};
  napi_define_properties(env, exports, 1, &open);
  return exports;
}
