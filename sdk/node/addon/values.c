// Converts the library's results to the JavaScript values that src/types.ts describes.

#include <math.h>
#include <string.h>

#include "addon.h"

typedef struct {
  const char *key;
  napi_value value;
} field;

#define OBJECT(...) from_fields(env, (const field[]){__VA_ARGS__, {NULL, NULL}})
#define CREATE(function, ...) \
  napi_value value;           \
  return function(env, __VA_ARGS__, &value) == napi_ok ? value : NULL

napi_value from_text(napi_env env, const char *text) {
  CREATE(napi_create_string_utf8, text ? text : "", NAPI_AUTO_LENGTH);
}

napi_value from_number(napi_env env, double number) { CREATE(napi_create_double, number); }

napi_value from_bytes(napi_env env, const void *data, size_t size) {
  CREATE(napi_create_buffer_copy, size, size > 0 ? data : "", NULL);
}

static napi_value from_bool(napi_env env, bool flag) { CREATE(napi_get_boolean, flag); }

static napi_value from_token(napi_env env, uint64_t token) {
  CREATE(napi_create_bigint_uint64, token);
}

static napi_value null(napi_env env) {
  napi_value value;
  return napi_get_null(env, &value) == napi_ok ? value : NULL;
}

static napi_value from_date(napi_env env, int64_t seconds) {
  if (seconds == 0) return null(env);
  CREATE(napi_create_date, (double)seconds * 1000);
}

static napi_value from_optional_text(napi_env env, const char *text) {
  return *text ? from_text(env, text) : null(env);
}

static napi_value from_limit(napi_env env, uint64_t limit, uint64_t unlimited) {
  return from_number(env, limit == unlimited ? INFINITY : (double)limit);
}

static napi_value from_fields(napi_env env, const field *fields) {
  napi_value object;
  if (napi_create_object(env, &object) != napi_ok) return NULL;
  for (; fields->key; fields++) {
    if (fields->value) napi_set_named_property(env, object, fields->key, fields->value);
  }
  return object;
}

// NULL, which leaves the property out, for an empty text.
static napi_value from_label(napi_env env, const char *text) {
  return *text ? from_text(env, text) : NULL;
}

static napi_value from_range(napi_env env, const char *start, const char *end) {
  CREATE(napi_create_string_utf8, start, (size_t)(end - start));
}

// The same for lines of name=value, which become an object.
static napi_value from_lines(napi_env env, const char *line) {
  napi_value object;
  if (!*line || napi_create_object(env, &object) != napi_ok) return NULL;
  const char *sign, *end;
  for (; (sign = strchr(line, '=')) && (end = strchr(sign, '\n')); line = end + 1) {
    napi_set_property(env, object, from_range(env, line, sign), from_range(env, sign + 1, end));
  }
  return object;
}

napi_value from_failure(napi_env env, const call *failed) {
  return OBJECT({"status", from_number(env, failed->status)},
                {"reason", from_text(env, failed->reason)},
                {"code", from_text(env, failed->code)},
                {"message", from_text(env, failed->message)},
                {"outcomeUnknown", from_bool(env, failed->outcome_unknown)});
}

napi_value from_seat_info(napi_env env, const trine_seat_info *info) {
  return OBJECT({"product", from_text(env, info->product)},
                {"displayName", from_text(env, info->display_name)},
                {"license", from_text(env, info->license)},
                {"count", from_number(env, info->count)},
                {"token", from_token(env, info->token)},
                {"featureMap", from_number(env, info->feature_map)},
                {"featureText", from_text(env, info->feature_text)},
                {"remaining", from_number(env, info->remaining_ms)},
                {"ends", from_date(env, info->ends)},
                {"licensee", from_label(env, info->licensee)},
                {"fields", from_lines(env, info->fields)},
                {"validThrough", from_label(env, info->valid_through)},
                {"trial", from_bool(env, info->trial)},
                {"overdraft", from_bool(env, info->overdraft)},
                {"emergency", from_bool(env, info->emergency)},
                {"borrowed", from_bool(env, info->borrowed)},
                {"inOutage", from_bool(env, info->in_outage)},
                {"risk", from_optional_text(env, info->risk)},
                {"riskCode", from_optional_text(env, info->risk_code)},
                {"proof", info->proof ? from_bytes(env, info->proof, info->proof_size) : null(env)});
}

napi_value from_proof(napi_env env, const trine_proof *proof) {
  return OBJECT({"vendor", from_text(env, proof->vendor)},
                {"license", from_text(env, proof->license)},
                {"licenseSeats", from_limit(env, proof->license_seats, 0)},
                {"subject", from_text(env, proof->subject)},
                {"token", from_token(env, proof->token)},
                {"featureMap", from_number(env, proof->feature_map)},
                {"featureText", from_text(env, proof->feature_text)});
}

napi_value from_borrowed(napi_env env, const trine_borrowed *borrowed) {
  return OBJECT({"count", from_number(env, borrowed->count)},
                {"ends", from_date(env, borrowed->ends)},
                {"remaining", from_number(env, borrowed->remaining_ms)},
                {"featureMap", from_number(env, borrowed->feature_map)},
                {"featureText", from_text(env, borrowed->feature_text)});
}

napi_value from_product(napi_env env, const trine_product *product) {
  return OBJECT({"name", from_text(env, product->name)},
                {"displayName", from_text(env, product->display_name)},
                {"state", from_text(env, product->state)},
                {"version", from_optional_text(env, product->version)},
                {"total", from_limit(env, product->seats_total, UINT64_MAX)},
                {"used", from_number(env, product->seats_used)},
                {"free", from_limit(env, product->seats_free, UINT64_MAX)},
                {"queue", from_number(env, product->queue)},
                {"unitsLeft", from_number(env, product->units_left)},
                {"borrowMax", from_number(env, product->borrow_max_ms)},
                {"ends", from_date(env, product->ends)},
                {"trial", from_bool(env, product->trial)},
                {"emergency", from_bool(env, product->emergency)});
}

napi_value from_holder(napi_env env, const trine_holder *holder) {
  return OBJECT({"user", from_text(env, holder->user)},
                {"machine", from_text(env, holder->machine)},
                {"holder", from_text(env, holder->holder)},
                {"count", from_number(env, holder->count)},
                {"held", from_number(env, holder->held_ms)},
                {"idle", from_number(env, holder->idle_ms)},
                {"borrowed", from_bool(env, holder->borrowed)},
                {"lingering", from_bool(env, holder->lingering)});
}

napi_value from_license(napi_env env, const trine_local_license *license) {
  return OBJECT({"product", from_text(env, license->product)},
                {"license", from_text(env, license->license)},
                {"vendor", from_text(env, license->vendor)},
                {"seats", from_limit(env, license->seats, UINT32_MAX)},
                {"seatsUsed", from_number(env, license->seats_used)},
                {"unitsLeft", from_number(env, license->units_left)},
                {"ends", from_date(env, license->ends)},
                {"licensee", from_label(env, license->licensee)},
                {"fields", from_lines(env, license->fields)},
                {"validThrough", from_label(env, license->valid_through)},
                {"contactDue", from_date(env, license->contact_due)},
                {"trial", from_bool(env, license->trial)},
                {"onDrive", from_bool(env, license->on_drive)},
                {"reason", from_optional_text(env, license->reason)},
                {"code", from_optional_text(env, license->code)},
                {"problem", from_optional_text(env, license->problem)});
}

napi_value from_log_record(napi_env env, const trine_log_record *record) {
  static const char *const levels[] = {"debug", "info", "warn", "error"};
  return OBJECT({"level", from_text(env, levels[record->level])},
                {"message", from_text(env, record->message)});
}
