// The table of library functions that JavaScript can call.

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "addon.h"

// Each defines NAME_result and NAME_discard for the outputs of one type.
#define RESULT(name, release, conversion)                    \
  static void name##_discard(void *it) { (void)release(it); } \
  static napi_value name##_result(napi_env env, call *c) { return conversion; }
#define VALUE(name, release) RESULT(name, release, from_##name(env, c->outputs[0]))
#define OBJECT(name, letter, release, blocks, end)                          \
  static void name##_discard(void *it);                                     \
  const kind name##_kind = {letter, name##_discard, blocks, end};           \
  RESULT(name, release, wrap(env, c->session, &name##_kind, &c->outputs[0]))
#define LIST(name, convert)                                                              \
  static napi_value from_##name(napi_env env, const trine_##name *list) {                \
    napi_value array = NULL;                                                             \
    napi_create_array(env, &array);                                                      \
    for (uint32_t i = 0; trine_##name##_get(list, i); i++)                               \
      napi_set_element(env, array, i, convert(env, trine_##name##_get(list, i)));        \
    return array;                                                                        \
  }                                                                                      \
  VALUE(name, trine_##name##_free)

static void close_client(void *client) { trine_client_close(client); }
static void trigger_cancel(void *cancel) { trine_cancel_trigger(cancel); }
static void free_cancel(void *cancel) { trine_cancel_free(cancel); }
static void seats_discard(void *seat) { trine_release(seat); }

const kind cancel_kind = {'X', free_cancel, false, trigger_cancel};
static const kind seat_kind = {'S', seats_discard, true, NULL};
OBJECT(client, 'C', trine_client_free, true, close_client)
OBJECT(options, 'O', trine_options_free, false, NULL)
OBJECT(request, 'Q', trine_request_free, false, NULL)
OBJECT(reader, 'R', trine_reader_free, false, NULL)
OBJECT(local, 'L', trine_local_free, false, NULL)
VALUE(seat_info, trine_seat_info_free)
VALUE(proof, trine_proof_free)
VALUE(borrowed, trine_borrowed_free)
VALUE(log_record, trine_log_record_free)
LIST(products, from_product)
LIST(holders, from_holder)
LIST(local_licenses, from_license)
RESULT(number, (void), from_number(env, (double)c->number))
RESULT(chunk, free, from_bytes(env, c->outputs[0], c->number))

static napi_value from_file(napi_env env, const trine_bytes *file) {
  return from_bytes(env, file->data, file->size);
}
VALUE(file, trine_bytes_free)

static napi_value seats_result(napi_env env, call *c) {
  napi_value array = NULL;
  napi_create_array(env, &array);
  for (uint32_t i = 0; i < SEATS_MAX && c->outputs[i]; i++)
    napi_set_element(env, array, i, wrap(env, c->session, &seat_kind, &c->outputs[i]));
  return array;
}

// The first output is only a flag: it is set if the charge was proved.
static trine_status consume_with_proof(call *c, trine_client *client, const char *product,
                                       uint64_t units, const char *id, bool required) {
  bool proved;
  trine_status status =
      trine_client_consume_with_proof(client, product, units, id, required, &c->number, &proved);
  c->outputs[0] = proved ? c : NULL;
  return status;
}

static napi_value from_consumed(napi_env env, const call *c) {
  napi_value pair = NULL;
  napi_create_array(env, &pair);
  napi_set_element(env, pair, 0, from_number(env, (double)c->number));
  napi_set_element(env, pair, 1, from_number(env, c->outputs[0] != NULL));
  return pair;
}
RESULT(consumed, (void), from_consumed(env, c))

#define none_result NULL
#define none_discard NULL

static void on_queue(uint32_t position, uint32_t length, void *c) {
  char texts[2][16];
  snprintf(texts[0], sizeof texts[0], "%" PRIu32, position);
  snprintf(texts[1], sizeof texts[1], "%" PRIu32, length);
  report(c, texts[0], texts[1]);
}

static void on_approval(const char *url, const char *code, void *c) { report(c, url, code); }

// The request belongs to this call alone.
static trine_status acquire(call *c, trine_client *client, trine_request *request, bool reports) {
  if (reports) trine_request_on_queue(request, on_queue, c);
  return trine_client_acquire_all(client, request, (trine_seat **)c->outputs, SEATS_MAX);
}

static trine_status read_chunk(call *c, trine_reader *reader) {
  enum { SIZE = 64 << 10 };
  size_t count;
  c->outputs[0] = malloc(SIZE);
  trine_status status = trine_reader_read(reader, c->outputs[0], SIZE, &count);
  c->number = count;
  return status;
}

#define P(i) c->arguments[i].pointer
#define N(i) c->arguments[i].number
#define B(i) P(i), c->arguments[i].size
#define OUT (void *)c->outputs
#define ALWAYS(expression) ((void)(expression), TRINE_OK)

// Name, parameters, result and call.
#define OPERATIONS(X)                                                                           \
  X(cancel, "X", none, ALWAYS(trine_cancel_trigger(P(0))))                                      \
  X(nextLog, "", log_record, trine_log_next(true, OUT))                                         \
  X(newOptions, "", options, ALWAYS(c->outputs[0] = trine_options_new()))                       \
  X(setOption, "Oss", none, trine_options_set(P(0), P(1), P(2)))                                \
  X(setTimeout, "On", none, trine_options_set_timeout_ms(P(0), N(1)))                           \
  X(addVendorRoot, "Ob", none, trine_options_add_vendor_root(P(0), B(1)))                       \
  X(newClient, "O", client, trine_client_new(P(0), OUT))                                        \
  X(close, "C", none, ALWAYS(trine_client_close(P(0))))                                         \
  X(acquire, "CQn", seats, acquire(c, P(0), P(1), N(2)))                                        \
  X(consume, "Csn", number, trine_client_consume(P(0), P(1), N(2), &c->number))                 \
  X(consumeWithId, "Csns", number,                                                              \
    trine_client_consume_with_id(P(0), P(1), N(2), P(3), &c->number))                           \
  X(consumeWithProof, "Csnsn", consumed, consume_with_proof(c, P(0), P(1), N(2), P(3), N(4)))   \
  X(products, "C", products, trine_client_products(P(0), OUT))                                  \
  X(holders, "Cs", holders, trine_client_holders(P(0), P(1), OUT))                              \
  X(borrow, "CQn", none, trine_client_borrow(P(0), P(1), N(2)))                                 \
  X(extendBorrowed, "Csn", none, trine_client_extend_borrowed(P(0), P(1), N(2)))                \
  X(returnBorrowed, "Cs", none, trine_client_return_borrowed(P(0), P(1)))                       \
  X(checkBorrowed, "sb", borrowed, trine_borrowed_check(P(0), B(1), OUT))                       \
  X(verifyProof, "bbss", proof, trine_proof_verify(B(0), B(1), P(2), P(3), OUT))                \
  X(newRequest, "s", request, ALWAYS(c->outputs[0] = trine_request_new(P(0))))                  \
  X(addProduct, "Qsnsn", none,                                                                  \
    trine_request_add_product_with_features(P(0), P(1), N(2), P(3), N(4)))                      \
  X(addAlternative, "Qsnsn", none,                                                              \
    trine_request_add_alternative_with_features(P(0), P(1), N(2), P(3), N(4)))                  \
  X(setCount, "Qn", none, trine_request_set_count(P(0), N(1)))                                  \
  X(setVersion, "Qs", none, trine_request_set_version(P(0), P(1)))                              \
  X(setFeatures, "Qn", none, trine_request_set_features(P(0), N(1)))                            \
  X(setTtl, "Qn", none, trine_request_set_ttl_ms(P(0), N(1)))                                   \
  X(setWait, "Qn", none, trine_request_set_wait_ms(P(0), N(1)))                                 \
  X(setReacquire, "Qn", none, trine_request_set_reacquire(P(0), N(1)))                          \
  X(setPauseLimit, "Qn", none, trine_request_set_pause_limit_ms(P(0), N(1)))                    \
  X(setHolder, "Qs", none, trine_request_set_holder(P(0), P(1)))                                \
  X(setUser, "Qs", none, trine_request_set_user(P(0), P(1)))                                    \
  X(setMachine, "Qs", none, trine_request_set_machine(P(0), P(1)))                              \
  X(setProject, "Qs", none, trine_request_set_project(P(0), P(1)))                              \
  X(setReleaseDate, "Qn", none, trine_request_set_release_date(P(0), N(1)))                     \
  X(check, "S", none, trine_seat_check(P(0)))                                                   \
  X(state, "S", number, ALWAYS(c->number = trine_seat_state(P(0))))                             \
  X(info, "S", seat_info, trine_seat_get_info(P(0), OUT))                                       \
  X(reportActivity, "S", none, ALWAYS(trine_seat_report_activity(P(0))))                        \
  X(waitUsable, "S", none, trine_seat_wait_usable(P(0), UINT64_MAX))                            \
  X(waitLost, "S", none, trine_seat_wait_lost(P(0)))                                            \
  X(release, "S", none, trine_seat_release(P(0)))                                               \
  X(callFunction, "Sssb", file, trine_seat_call(P(0), P(1), P(2), B(3), OUT))                   \
  X(open, "Ss", reader, trine_seat_open(P(0), P(1), OUT))                                       \
  X(read, "R", chunk, read_chunk(c, P(0)))                                                      \
  X(newLocal, "", local, ALWAYS(c->outputs[0] = trine_local_new()))                             \
  X(setLocal, "Lss", none, trine_local_set(P(0), P(1), P(2)))                                   \
  X(pinLocal, "Lb", none, trine_local_add_vendor_root(P(0), B(1)))                              \
  X(activate, "Ls", none, trine_local_activate(P(0), P(1)))                                     \
  X(replaceMachine, "Lss", none, trine_local_replace_machine(P(0), P(1), P(2)))                 \
  X(startTrial, "Lss", none, trine_local_start_trial(P(0), P(1), P(2)))                         \
  X(sync, "Ls", none, trine_local_sync(P(0), P(1)))                                             \
  X(deactivate, "Ls", none, trine_local_deactivate(P(0), P(1)))                                 \
  X(request, "Lb", file, trine_local_request(P(0), B(1), OUT))                                  \
  X(install, "Lb", none, trine_local_install(P(0), B(1)))                                       \
  X(deactivateOffline, "Ls", file, trine_local_deactivate_offline(P(0), P(1), OUT))             \
  X(status, "L", local_licenses, trine_local_status(P(0), OUT))                                 \
  X(signIn, "Ls", none, trine_local_sign_in(P(0), P(1), on_approval, c))                        \
  X(join, "Ls", none, trine_local_join(P(0), P(1), 0))                                          \
  X(joinForAll, "Ls", none, trine_local_join(P(0), P(1), 1))                                    \
  X(signOut, "L", none, trine_local_sign_out(P(0)))

#define DEFINE(name, parameters, output, expression) \
  static trine_status run_##name(call *c) { return expression; }
OPERATIONS(DEFINE)

#define ROW(name, parameters, output, expression) \
  {#name, parameters, run_##name, output##_result, output##_discard},
const operation operations[] = {OPERATIONS(ROW){0}};
