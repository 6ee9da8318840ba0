// Usage: scenarios NAME. Exercises both headers; test_sdk_c.py prepares the licenses.
#include <atomic>
#include <cstdlib>
#include <ctime>
#include <future>
#include <iostream>
#include <map>
#include <thread>
#include <trine.hpp>
#ifndef _WIN32
#include <signal.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>
#endif

using namespace std::literals;
using trine::Client, trine::make, trine::Options, trine::Request, trine::Seat;

#define EXPECT(condition) expect(condition, #condition, __LINE__)
#define THROWS(status, call) EXPECT(thrown([&] { (void)(call); }) == status)

static void expect(bool holds, const char *condition, int line) {
  if (holds) return;
  std::cerr << line << ": " << condition << "; last error: " << trine_error_message() << '\n';
  std::_Exit(1);
}

static trine_status thrown(const std::function<void()> &call) try {
  call();
  return TRINE_OK;
} catch (const trine::Error &error) {
  return error.status;
}

static void arguments() {
  Client client;
  auto *seat = reinterpret_cast<trine_seat *>(&client);
  EXPECT(trine_acquire(nullptr, &seat) == TRINE_INVALID && !seat);
  EXPECT(trine_acquire("demo", nullptr) == TRINE_INVALID);
  THROWS(TRINE_INVALID, Seat("demo", nullptr, 0));
  THROWS(TRINE_INVALID, Seat("demo", "", 0));
  THROWS(TRINE_INVALID, trine::Local().vendor_root("", 0));
  EXPECT(!trine::next_log(false));
  EXPECT(trine_acquire("d\xfcmo", &seat) == TRINE_INVALID);
  EXPECT(trine_error_message() == "product is not valid UTF-8"s);
  std::thread([] { EXPECT(trine_error_message() == ""s); }).join();
  EXPECT(trine_client_acquire(nullptr, Request("demo").get(), &seat) == TRINE_INVALID);
  EXPECT(trine_client_acquire(client.get(), nullptr, &seat) == TRINE_INVALID);
  EXPECT(trine_client_acquire_all(client.get(), Request("demo").get(), nullptr, 1) == TRINE_INVALID);
  EXPECT(trine_seat_check(nullptr) == TRINE_INVALID);
  EXPECT(trine_seat_state(nullptr) == TRINE_STATE_LOST);
  EXPECT(trine_release(nullptr) == TRINE_OK);
  EXPECT(trine_seat_release(nullptr) == TRINE_INVALID);
  EXPECT(trine_local_sync(nullptr, nullptr) == TRINE_INVALID);
  EXPECT(trine_local_sign_in(trine::Local().get(), nullptr, nullptr, nullptr) == TRINE_INVALID);
  trine_seat_report_activity(nullptr);
  trine_client_close(nullptr);
  trine_cancel_trigger(nullptr);
  THROWS(TRINE_INVALID, trine::Local().set("host", ""));
  THROWS(TRINE_INVALID, trine::Local().activate("no portal is set"));
  THROWS(TRINE_INVALID, Seat(std::string(1 << 20, 'x')));
  THROWS(TRINE_INVALID, Seat("demo\0x"s));
  THROWS(TRINE_INVALID, client.acquire(Request("demo").wait(-1s)));
  THROWS(TRINE_INVALID, client.acquire(Request("demo").ttl(0s)));
  THROWS(TRINE_INVALID, client.acquire(Request("demo").release_date(INT64_MAX)));
  THROWS(TRINE_INVALID, client.acquire(Request("demo").add("single")));
  THROWS(TRINE_INVALID, Options().set("hots", "x"));
  THROWS(TRINE_INVALID, Options().vendor_root("x", SIZE_MAX));
  THROWS(TRINE_CONFIG, Client(Options().set("ca", "missing.pem")));
  THROWS(TRINE_CONFIG, Client(Options().set("proxy", "not a URL")));
  THROWS(TRINE_REFUSED, Seat("unsold"));
  EXPECT(trine_error_reason() == "UNKNOWN_PRODUCT"s && !trine_error_outcome_unknown());

  // Ignoring this error must not give a client that skips verification.
  Options options;
  trine_options_add_vendor_root(options.get(), "junk", 4);
  THROWS(TRINE_INVALID, Client(options));
}

static void ownership() {
  Seat seat = Client().acquire(Request("single"));
  seat.on_lost([](const trine::Error &) { EXPECT(!"a release is not a loss"); });
  THROWS(TRINE_INVALID, seat.on_lost([](const trine::Error &) {}));
  seat.wait_usable();
  EXPECT(seat.state() == TRINE_STATE_HELD);
  THROWS(TRINE_NO_SEAT, Seat("single"));
  seat = Seat("demo");
  static Seat released_at_exit("single");
}

static void threads() {
  Client client;
  Request request("single");
  request.wait(1min);
  std::atomic<int> holders{0};
  std::vector<std::thread> workers;
  for (int i = 0; i < 8; i++) {
    workers.emplace_back([&] {
      Seat seat = client.acquire(request);
      EXPECT(++holders == 1);
      std::this_thread::sleep_for(20ms);
      --holders;
    });
  }
  for (auto &worker : workers) worker.join();
}

static void cancel() {
  Seat taken("single");
  Request request("single");
  static std::promise<uint32_t> position;
  auto report = [](uint32_t at, uint32_t, void *) { position.set_value(at); };
  trine_request_on_queue(request.wait(1h).ttl(1h).get(), report, nullptr);
  std::thread waiter([&] { THROWS(TRINE_CANCELED, Client().acquire(request)); });
  EXPECT(position.get_future().get() == 1);
  request.cancel();
  waiter.join();
}

// Other threads are using the handles meanwhile.
static void closing() {
  Client client;
  Seat seat = client.acquire(Request("single"));
  auto cancel = std::make_unique<trine::Cancel>();
  cancel->attach();
  std::thread([&] { cancel->trigger(); }).join();
  cancel.reset();
  EXPECT(trine_seat_wait_lost(seat.get()) == TRINE_CANCELED);
  THROWS(TRINE_CANCELED, client.consume("single", 1));
  EXPECT(!trine_error_outcome_unknown());
  trine::Cancel::detach();

  std::thread watcher([&] {
    EXPECT(trine_seat_wait_lost(seat.get()) == TRINE_SEAT_LOST);
    EXPECT(trine_error_reason() == "RELEASED"s);
  });
  std::thread waiter([&] { THROWS(TRINE_CANCELED, client.acquire(Request("single").wait(1h))); });
  client.close();
  watcher.join();
  waiter.join();
  EXPECT(trine_seat_release(seat.get()) == TRINE_OK);
}

static void release_in_callback() {
  trine_seat *seat;
  trine::check(trine_client_acquire(Client().get(), Request("single").ttl(4s).get(), &seat));
  static std::promise<trine_status> released;
  auto release = [](const char *, const char *, void *lost) {
    EXPECT(trine_seat_check(static_cast<trine_seat *>(lost)) == TRINE_SEAT_LOST);
    EXPECT(trine_seat_wait_usable(static_cast<trine_seat *>(lost), UINT64_MAX) == TRINE_SEAT_LOST);
    released.set_value(trine_release(static_cast<trine_seat *>(lost)));
  };
  trine::check(trine_seat_on_lost(seat, release, seat));
  std::cout << "licensed" << std::endl;
  EXPECT(released.get_future().get() == TRINE_OK);
}

static void models() {
  Client client;
  THROWS(TRINE_REFUSED, client.acquire(Request("suite").release_date(1700000000)));
  THROWS(TRINE_REFUSED, client.acquire(Request("suite").version("4")));
  auto seats = client.acquire_all(Request("suite").count(2).release_date(1500000000).add("single"));
  auto info = seats.at(0).info();
  EXPECT(info->count == 2 && info->display_name == "Suite"s && info->trial && !info->overdraft);
  EXPECT(info->ends > std::time(nullptr) && seats.at(1).info()->product == "single"s);
  THROWS(TRINE_NO_SEAT, client.acquire_all(Request("demo").add("single")));
  EXPECT(Seat("suite").info()->overdraft);
  EXPECT(client.consume("suite", 7) == 3);
  THROWS(TRINE_REFUSED, client.consume("suite", 4));
  EXPECT(client.consume("suite", 1, "job 1") == 2 && Client().consume("suite", 1, "job 1") == 2);
  EXPECT(client.consume("suite", 1, "job 2") == 1);
  THROWS(TRINE_INVALID, client.consume("suite", 1, ""));
  auto unproved = Client().consume_with_proof("suite", 1, "job 2", false);
  EXPECT(unproved.units_left == 1 && !unproved.proved);
  THROWS(TRINE_INVALID, Client().consume_with_proof("suite", 1, "", true));
  EXPECT(trine_client_consume_with_id(client.get(), "suite", 1, nullptr, nullptr) == TRINE_INVALID);

  auto products = make<trine_products>(trine_client_products, client.get());
  std::map<std::string, uint64_t> totals;
  for (size_t i = 0; auto *product = trine_products_get(products.get(), i); i++) {
    totals[product->name] = product->seats_total;
  }
  EXPECT(totals["demo"] == 50 && totals["suite"] == 2);
}

#ifndef _WIN32
static void unix_fork() {
  auto client = std::make_unique<Client>();
  Seat seat = client->acquire(Request("single"));
  seat.on_lost([](const trine::Error &) { EXPECT(!"the parent keeps its seat"); });
  std::atomic<bool> done{false};
  std::thread busy([&] {
    while (!done) client->acquire(Request("demo")).check();
  });
  for (int i = 0; i < 20; i++) {
    if (fork() == 0) {
      alarm(60);
      seat.check();
      seat.wait_usable();
      THROWS(TRINE_FORKED, client->acquire(Request("demo")));
      seat.release();
      client.reset();
      THROWS(TRINE_NO_SEAT, Seat("single"));
      Seat("demo").check();
      std::_Exit(0);
    }
    int status;
    EXPECT(wait(&status) > 0 && status == 0);
  }
  done = true;
  busy.join();
  seat.check();
}

// A daemon closes what it inherits, and its own sockets then get the same numbers.
static void unix_daemon() {
  Seat("single").release();
  for (size_t pairs : {0u, 16u}) {
    if (fork() == 0) {
      alarm(60);
      for (int descriptor = 3; descriptor < 1024; descriptor++) close(descriptor);
      std::vector<int> sockets(2 * pairs);
      for (size_t i = 0; i < pairs; i++) {
        EXPECT(socketpair(AF_UNIX, SOCK_STREAM, 0, &sockets[2 * i]) == 0);
      }
      for (int end : sockets) EXPECT(write(end, "data", 4) == 4);
      Seat("single").release();
      char data[8];
      for (int end : sockets) EXPECT(recv(end, data, sizeof data, MSG_DONTWAIT) == 4);
      std::_Exit(0);
    }
    int status;
    EXPECT(wait(&status) > 0 && status == 0);
  }
}

// The process would die if the library's thread accepted the signal.
static void unix_signals() {
  Seat seat("single");
  sigset_t set, before;
  sigemptyset(&set);
  sigaddset(&set, SIGPIPE);
  pthread_sigmask(SIG_BLOCK, &set, &before);
  EXPECT(!sigismember(&before, SIGPIPE));
  kill(getpid(), SIGPIPE);
  int received;
  EXPECT(sigwait(&set, &received) == 0);
}
#endif

int main(int, char **argv) {
#define SCENARIO(name) {#name, name}
  const std::map<std::string, void (*)()> scenarios = {
      SCENARIO(arguments), SCENARIO(ownership), SCENARIO(threads), SCENARIO(cancel),
      SCENARIO(closing), SCENARIO(models), SCENARIO(release_in_callback),
#ifndef _WIN32
      SCENARIO(unix_fork), SCENARIO(unix_daemon), SCENARIO(unix_signals),
#endif
  };
  scenarios.at(argv[1])();
}
