// C++17 wrappers that own the handles of trine.h and throw trine::Error.
// get() returns the handle, for the functions that have no wrapper.

#ifndef TRINE_HPP
#define TRINE_HPP

#include <chrono>
#include <functional>
#include <memory>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "trine.h"

namespace trine {

struct Error : std::runtime_error {
  Error(trine_status kind, const char *name, const char *message, bool unknown = false,
        const char *cause = nullptr)
      : std::runtime_error(message), status(kind), reason(name), outcome_unknown(unknown),
        code(cause ? cause : name) {}

  trine_status status;
  std::string reason;
  bool outcome_unknown;
  // The specific cause, or else the reason.
  std::string code;
};

// Throws if a C function failed.
inline void check(trine_status status) {
  if (status != TRINE_OK) {
    throw Error(status, trine_error_reason(), trine_error_message(), trine_error_outcome_unknown(),
                trine_error_code());
  }
}

struct Deleter {
  void operator()(trine_borrowed *p) const { trine_borrowed_free(p); }
  void operator()(trine_bytes *p) const { trine_bytes_free(p); }
  void operator()(trine_cancel *p) const { trine_cancel_free(p); }
  void operator()(trine_client *p) const { trine_client_free(p); }
  void operator()(trine_holders *p) const { trine_holders_free(p); }
  void operator()(trine_local *p) const { trine_local_free(p); }
  void operator()(trine_local_licenses *p) const { trine_local_licenses_free(p); }
  void operator()(trine_log_record *p) const { trine_log_record_free(p); }
  void operator()(trine_options *p) const { trine_options_free(p); }
  void operator()(trine_products *p) const { trine_products_free(p); }
  void operator()(trine_proof *p) const { trine_proof_free(p); }
  void operator()(trine_reader *p) const { trine_reader_free(p); }
  void operator()(trine_request *p) const { trine_request_free(p); }
  void operator()(trine_seat *p) const { trine_release(p); }
  void operator()(trine_seat_info *p) const { trine_seat_info_free(p); }
};

template <class T>
using Owned = std::unique_ptr<T, Deleter>;

// Calls a C function whose last parameter receives a T, and owns the result.
template <class T, class Function, class... Args>
Owned<T> make(Function function, Args... args) {
  T *result = nullptr;
  check(function(args..., &result));
  return Owned<T>(result);
}

namespace detail {

// A negative duration becomes a huge one, which the library rejects.
inline uint64_t ms(std::chrono::milliseconds time) { return static_cast<uint64_t>(time.count()); }

inline const char *text(const std::string &value) {
  if (value.find('\0') != std::string::npos) {
    throw Error(TRINE_INVALID, "INVALID", "a string must not contain NUL");
  }
  return value.c_str();
}

inline std::string copy(const Owned<trine_bytes> &bytes) {
  return std::string(reinterpret_cast<const char *>(bytes->data), bytes->size);
}

}  // namespace detail

// Takes the oldest log record. Without `wait`, the result is null if there is none.
inline Owned<trine_log_record> next_log(bool wait = true) {
  return make<trine_log_record>(trine_log_next, wait);
}

// Ends the blocking calls of the threads that it is attached to. They throw TRINE_CANCELED.
class Cancel {
 public:
  // Applies to the calling thread until detach() or the next attach().
  void attach() const noexcept { trine_cancel_attach(get()); }
  static void detach() noexcept { trine_cancel_attach(nullptr); }
  void trigger() const noexcept { trine_cancel_trigger(get()); }
  trine_cancel *get() const { return handle_.get(); }

 private:
  Owned<trine_cancel> handle_{trine_cancel_new()};
};

class Options {
 public:
  Options &set(const std::string &name, const std::string &value) {
    check(trine_options_set(get(), detail::text(name), detail::text(value)));
    return *this;
  }
  Options &timeout(std::chrono::milliseconds time) {
    check(trine_options_set_timeout_ms(get(), detail::ms(time)));
    return *this;
  }
  Options &vendor_root(const void *root, size_t size) {
    check(trine_options_add_vendor_root(get(), root, size));
    return *this;
  }
  Options &auto_sync(bool on) { return set("auto_sync", on ? "1" : "0"); }
  Options &drives(bool on) { return set("drives", on ? "1" : "0"); }
  Options &discover(bool on) { return set("discover", on ? "1" : "0"); }
  trine_options *get() const { return handle_.get(); }

 private:
  Owned<trine_options> handle_{trine_options_new()};
};

class Request {
 public:
  explicit Request(const std::string &product)
      : handle_(trine_request_new(detail::text(product))) {}

  Request &add(const std::string &product, uint32_t seats = 1, const std::string &ver = "",
               uint32_t bits = 0) {
    ++products_;
    return set(trine_request_add_product_with_features, detail::text(product), seats,
               detail::text(ver), bits);
  }
  Request &alternative(const std::string &product, uint32_t seats = 1,
                       const std::string &ver = "", uint32_t bits = 0) {
    return set(trine_request_add_alternative_with_features, detail::text(product), seats,
               detail::text(ver), bits);
  }
  Request &count(uint32_t seats) { return set(trine_request_set_count, seats); }
  Request &version(const std::string &v) { return set(trine_request_set_version, detail::text(v)); }
  Request &features(uint32_t bits) { return set(trine_request_set_features, bits); }
  Request &holder(const std::string &v) { return set(trine_request_set_holder, detail::text(v)); }
  Request &user(const std::string &v) { return set(trine_request_set_user, detail::text(v)); }
  Request &machine(const std::string &v) { return set(trine_request_set_machine, detail::text(v)); }
  Request &project(const std::string &v) { return set(trine_request_set_project, detail::text(v)); }
  Request &ttl(std::chrono::milliseconds v) { return set(trine_request_set_ttl_ms, detail::ms(v)); }
  Request &wait(std::chrono::milliseconds v) {
    return set(trine_request_set_wait_ms, detail::ms(v));
  }
  Request &reacquire(bool on = true) { return set(trine_request_set_reacquire, on); }
  Request &pause_limit(std::chrono::milliseconds v) {
    return set(trine_request_set_pause_limit_ms, detail::ms(v));
  }
  Request &release_date(int64_t unix_seconds) {
    return set(trine_request_set_release_date, unix_seconds);
  }
  void cancel() const noexcept { trine_request_cancel(get()); }
  trine_request *get() const { return handle_.get(); }

 private:
  friend class Client;

  template <class Setter, class... Args>
  Request &set(Setter setter, Args... args) {
    check(setter(get(), args...));
    return *this;
  }

  Owned<trine_request> handle_;
  size_t products_ = 1;
};

// Releases its seat when destroyed. It may outlive its Client.
class [[nodiscard]] Seat {
 public:
  using Callback = std::function<void(const Error &)>;

  // Acquires one seat with the settings in the environment.
  explicit Seat(const std::string &product)
      : handle_(make<trine_seat>(trine_acquire, detail::text(product))) {}
  // The same, but only under this vendor root.
  Seat(const std::string &product, const void *root, size_t size)
      : handle_(make<trine_seat>(trine_acquire_pinned, detail::text(product), root, size)) {}
  explicit Seat(Owned<trine_seat> handle) : handle_(std::move(handle)) {}
  Seat(Seat &&) = default;
  Seat &operator=(Seat &&other) noexcept {
    if (this != &other) {
      close();
      handle_ = std::move(other.handle_);
      callback_ = std::move(other.callback_);
    }
    return *this;
  }
  ~Seat() { close(); }

  bool usable() const { return trine_seat_check(get()) == TRINE_OK; }
  void check() const { trine::check(trine_seat_check(get())); }
  // Like check(), but waits while the seat is overdue.
  void wait_usable(std::chrono::milliseconds timeout = (std::chrono::milliseconds::max)()) const {
    trine::check(trine_seat_wait_usable(get(), timeout.count() < 0 ? 0 : detail::ms(timeout)));
  }
  void report_activity() const noexcept { trine_seat_report_activity(get()); }
  trine_state state() const { return trine_seat_state(get()); }
  Owned<trine_seat_info> info() const { return make<trine_seat_info>(trine_seat_get_info, get()); }
  // Calls a remote function. Without `portal`, TRINE_PORTAL or the stored sign-in names it.
  std::string call(const std::string &function, const std::string &input,
                   const std::string &portal = "") const {
    const char *url = portal.empty() ? nullptr : detail::text(portal);
    return detail::copy(make<trine_bytes>(trine_seat_call, get(), url, detail::text(function),
                                          input.data(), input.size()));
  }

  // The callback runs on its own thread. It must not throw, nor release or destroy this object.
  void on_lost(Callback callback) {
    auto owned = std::make_unique<Callback>(std::move(callback));
    trine::check(trine_seat_on_lost(get(), *owned ? notify : nullptr, owned.get()));
    callback_ = std::move(owned);
  }

  // Unlike the destructor, reports a failure.
  void release() { trine::check(close()); }
  trine_seat *get() const { return handle_.get(); }

 private:
  // A running callback may read this object until trine_release returns.
  trine_status close() noexcept {
    trine_status status = trine_release(get());
    (void)handle_.release();
    return status;
  }

  static void notify(const char *reason, const char *message, void *callback) noexcept {
    Error loss(TRINE_SEAT_LOST, reason, message, false, trine_error_code());
    (*static_cast<Callback *>(callback))(loss);
  }

  Owned<trine_seat> handle_;
  std::unique_ptr<Callback> callback_;
};

class Client {
 public:
  explicit Client(const Options &options = Options())
      : handle_(make<trine_client>(trine_client_new, options.get())) {}

  Seat acquire(const Request &request) const {
    return Seat(make<trine_seat>(trine_client_acquire, get(), request.get()));
  }
  [[nodiscard]] std::vector<Seat> acquire_all(const Request &request) const {
    std::vector<trine_seat *> handles(request.products_);
    std::vector<Seat> seats;
    seats.reserve(handles.size());
    check(trine_client_acquire_all(get(), request.get(), handles.data(), handles.size()));
    for (trine_seat *handle : handles) seats.emplace_back(Owned<trine_seat>(handle));
    return seats;
  }
  // Read it with trine_holders_get().
  Owned<trine_holders> holders(const std::string &product) const {
    return make<trine_holders>(trine_client_holders, get(), detail::text(product));
  }
  // Returns the units left.
  uint64_t consume(const std::string &product, uint64_t units) const {
    uint64_t left = 0;
    check(trine_client_consume(get(), detail::text(product), units, &left));
    return left;
  }
  // Repeating it with the same id consumes nothing more.
  uint64_t consume(const std::string &product, uint64_t units, const std::string &id) const {
    uint64_t left = 0;
    check(
        trine_client_consume_with_id(get(), detail::text(product), units, detail::text(id), &left));
    return left;
  }
  struct Consumed {
    uint64_t units_left;
    bool proved;
  };
  // See trine_client_consume_with_proof(). The id may be empty.
  Consumed consume_with_proof(const std::string &product, uint64_t units, const std::string &id,
                              bool is_required) const {
    Consumed consumed{};
    check(trine_client_consume_with_proof(get(), detail::text(product), units,
                                          id.empty() ? nullptr : detail::text(id), is_required,
                                          &consumed.units_left, &consumed.proved));
    return consumed;
  }
  void borrow(const Request &request, std::chrono::milliseconds period) const {
    check(trine_client_borrow(get(), request.get(), detail::ms(period)));
  }
  void extend_borrowed(const std::string &product, std::chrono::milliseconds period) const {
    check(trine_client_extend_borrowed(get(), detail::text(product), detail::ms(period)));
  }
  void return_borrowed(const std::string &product) const {
    check(trine_client_return_borrowed(get(), detail::text(product)));
  }
  // Ends all calls and releases all seats.
  void close() const noexcept { trine_client_close(get()); }
  trine_client *get() const { return handle_.get(); }

 private:
  Owned<trine_client> handle_;
};

// Manages node-locked licenses and sign-ins. Seats come from Client and Seat, as always.
class Local {
 public:
  using OnApproval = std::function<void(const std::string &url, const std::string &code)>;

  Local &set(const std::string &name, const std::string &value) {
    check(trine_local_set(get(), detail::text(name), detail::text(value)));
    return *this;
  }
  // Limits the calls to the licenses of the pinned vendors.
  Local &vendor_root(const void *root, size_t size) {
    check(trine_local_add_vendor_root(get(), root, size));
    return *this;
  }
  void activate(const std::string &ticket) const {
    check(trine_local_activate(get(), detail::text(ticket)));
  }
  void replace_machine(const std::string &ticket, const std::string &lost = "") const {
    check(trine_local_replace_machine(get(), detail::text(ticket), detail::text(lost)));
  }
  void start_trial(const std::string &product, const std::string &email = "") const {
    check(trine_local_start_trial(get(), detail::text(product), detail::text(email)));
  }
  // Contacts the vendor of this product, or all vendors.
  void sync(const std::string &product = "") const {
    check(trine_local_sync(get(), detail::text(product)));
  }
  void deactivate(const std::string &product) const {
    check(trine_local_deactivate(get(), detail::text(product)));
  }
  // Read it with trine_local_licenses_get().
  Owned<trine_local_licenses> status() const {
    return make<trine_local_licenses>(trine_local_status, get());
  }
  std::string request(const void *root, size_t size) const {
    return detail::copy(make<trine_bytes>(trine_local_request, get(), root, size));
  }
  void install(const std::string &file) const {
    check(trine_local_install(get(), file.data(), file.size()));
  }
  // Returns the receipt.
  std::string deactivate_offline(const std::string &product) const {
    return detail::copy(
        make<trine_bytes>(trine_local_deactivate_offline, get(), detail::text(product)));
  }
  void sign_in(const std::string &ticket) const {
    check(trine_local_sign_in(get(), detail::text(ticket), nullptr, nullptr));
  }
  // Waits until the user has approved this device. `show` runs on this thread and must not throw.
  void sign_in(OnApproval show) const {
    check(trine_local_sign_in(get(), nullptr, show ? notify : nullptr, &show));
  }
  void sign_out() const { check(trine_local_sign_out(get())); }
  void join(const std::string &code, bool all_users = false) const {
    check(trine_local_join(get(), detail::text(code), all_users ? 1 : 0));
  }
  trine_local *get() const { return handle_.get(); }

 private:
  static void notify(const char *url, const char *code, void *show) noexcept {
    (*static_cast<OnApproval *>(show))(url, code);
  }

  Owned<trine_local> handle_{trine_local_new()};
};

}  // namespace trine

#endif
