// Usage: scenarios NAME [FILE...]. Exercises both headers; test_sdk_c.py prepares the licenses.
#include <atomic>
#include <cstdlib>
#include <ctime>
#include <fstream>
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

static char **files;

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

static std::string contents(const char *path) {
  std::ifstream file(path, std::ios::binary);
  return {std::istreambuf_iterator<char>(file), {}};
}

static void sharing() {
  Client client;
  Request request("shared");
  request.alternative("demo", 2).project("bridge").user("ann").ttl(1h);
  Seat seat = client.acquire(request);
  EXPECT(seat.info()->product == "shared"s && seat.info()->risk == ""s);
  EXPECT(client.acquire(request).info()->product == "demo"s);
  auto holders = client.holders("shared");
  EXPECT(trine_holders_get(holders.get(), 0)->user == "ann"s);
  EXPECT(!trine_holders_get(holders.get(), 1));
  THROWS(TRINE_REFUSED, client.holders("demo"));

  uint64_t token = seat.info()->token;
  trine_seat_report_activity(nullptr);
  seat.report_activity();
  client.acquire(Request("shared").wait(1min)).release();
  EXPECT(!seat.usable() && trine_error_reason() == "SEAT_IDLE"s);
  seat.report_activity();
  seat.wait_usable(1min);
  EXPECT(seat.info()->token > token && seat.info()->product == "shared"s);
}

static void arguments() {
  Client client;
  auto *seat = reinterpret_cast<trine_seat *>(&client);
  EXPECT(trine_acquire(nullptr, &seat) == TRINE_INVALID && !seat);
  EXPECT(trine_acquire("demo", nullptr) == TRINE_INVALID);
  EXPECT(trine_acquire("d\xfcmo", &seat) == TRINE_INVALID);
  EXPECT(trine_error_message() == "product is not valid UTF-8"s);
  std::thread([] { EXPECT(trine_error_message() == ""s); }).join();
  EXPECT(trine_client_acquire(nullptr, Request("demo").get(), &seat) == TRINE_INVALID);
  EXPECT(trine_client_acquire(client.get(), nullptr, &seat) == TRINE_INVALID);
  EXPECT(trine_client_acquire_all(client.get(), Request("demo").get(), nullptr, 1) == TRINE_INVALID);
  EXPECT(trine_seat_check(nullptr) == TRINE_INVALID);
  EXPECT(trine_seat_state(nullptr) == TRINE_STATE_LOST);
  EXPECT(trine_release(nullptr) == TRINE_OK);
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

// Files: the vendor's root and another vendor's.
static void proofs() {
  auto root = contents(files[0]), other = contents(files[1]);
  EXPECT(!Seat("single").info()->proof);
  Client pinned(Options().vendor_root(root.data(), root.size()));
  auto info = pinned.acquire(Request("single")).info();
  auto verify = [&](const std::string &under, const char *product) {
    return make<trine_proof>(trine_proof_verify, info->proof, info->proof_size, under.data(),
                             under.size(), product, nullptr);
  };
  auto proof = verify(root, "single");
  EXPECT(proof->token == info->token && proof->license_seats == 1);
  EXPECT(proof->feature_map == 5 && proof->feature_text == "Büro"s);
  THROWS(TRINE_BAD_PROOF, verify(root, "demo"));
  THROWS(TRINE_BAD_PROOF, verify(other, "single"));
  Client foreign(Options().vendor_root(other.data(), other.size()));
  THROWS(TRINE_BAD_PROOF, foreign.acquire(Request("single")));
}

// Files: a plain file and its protected form.
static void content() {
  Seat seat("single");
  THROWS(TRINE_BAD_CONTENT, make<trine_reader>(trine_seat_open, seat.get(), files[0]));
  auto reader = make<trine_reader>(trine_seat_open, seat.get(), files[1]);
  std::string plain;
  char buffer[5000];
  size_t count;
  do {
    trine::check(trine_reader_read(reader.get(), buffer, sizeof buffer, &count));
    plain.append(buffer, count);
  } while (count);
  EXPECT(plain == contents(files[0]));
}

// Files: the vendor's root, and a path for the request.
static void local_request() {
  std::string root = contents(files[0]);
  THROWS(TRINE_INVALID, trine::Local().request("root", 4));
  THROWS(TRINE_INVALID, trine::Local().set("host", ""));
  EXPECT(trine_local_sync(nullptr, nullptr) == TRINE_INVALID);
  THROWS(TRINE_CONFIG, Client());
  std::ofstream(files[1], std::ios::binary) << trine::Local().request(root.data(), root.size());
}

// Files: a plain file, its protected form, the vendor's root and its answer.
static void local_install() {
  trine::Local local;
  std::string root = contents(files[2]), answer = contents(files[3]);
  THROWS(TRINE_REFUSED, local.install(answer.substr(0, answer.size() - 1)));
  local.install(answer);
  content();
  Client client(Options().vendor_root(root.data(), root.size()));
  Seat seat = client.acquire(Request("single"));
  EXPECT(seat.info()->feature_map == 5 && seat.info()->proof_size > 0);
  THROWS(TRINE_NO_SEAT, Seat("single"));
  EXPECT(client.consume("single", 3) == 7);
  auto licenses = local.status();
  auto *license = trine_local_licenses_get(licenses.get(), 0);
  EXPECT(license->product == "single"s && license->reason == ""s && license->units_left == 7);
  EXPECT(license->seats == 1 && license->seats_used == 1 && license->ends == 0);
  EXPECT(!trine_local_licenses_get(licenses.get(), 1));
  THROWS(TRINE_REFUSED, local.deactivate_offline("single"));
  seat.release();
  EXPECT(!local.deactivate_offline("single").empty());
  THROWS(TRINE_REFUSED, Seat("single"));
  EXPECT(trine_error_reason() == "DEACTIVATED"s);
}

// Arguments: the portal, a ticket and its product.
static void local_portal() {
  THROWS(TRINE_INVALID, trine::Local().activate(files[1]));
  THROWS(TRINE_REFUSED, trine::Local().set("portal", files[0]).activate("WRONG"));
  trine::Local().set("portal", files[0]).activate(files[1]);
  EXPECT(Seat(files[2]).usable());
  // Another vendor's license is installed too.
  trine::Local().set("portal", files[0]).sync();
  trine::Local().deactivate(files[2]);
  THROWS(TRINE_REFUSED, Seat(files[2]));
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
  EXPECT(trine_client_consume_with_id(client.get(), "suite", 1, nullptr, nullptr) == TRINE_INVALID);

  auto products = make<trine_products>(trine_client_products, client.get());
  std::map<std::string, uint64_t> totals;
  for (size_t i = 0; auto *product = trine_products_get(products.get(), i); i++) {
    totals[product->name] = product->seats_total;
  }
  EXPECT(totals["demo"] == 50 && totals["suite"] == 2);
}

// Files: the vendor's root.
static void borrow() {
  auto root = contents(files[0]);
  auto check = [&] {
    return make<trine_borrowed>(trine_borrowed_check, "field", root.data(), root.size());
  };
  THROWS(TRINE_NOT_BORROWED, check());
  THROWS(TRINE_REFUSED, Client().borrow(Request("field"), 48h));
  Client().borrow(Request("field").count(2), 1h);
  EXPECT(check()->count == 2 && check()->ends > std::time(nullptr));
  Client().extend_borrowed("field", 3h);
  EXPECT(check()->count == 2 && check()->ends > std::time(nullptr) + 2 * 3600);
  Client().return_borrowed("field");
  THROWS(TRINE_NOT_BORROWED, check());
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
      THROWS(TRINE_FORKED, seat.check());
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

// The test suspends this program until its lease has ended.
static void unix_reacquire() {
  std::promise<void> lost;
  Seat seat = Client().acquire(Request("single").ttl(4s).reacquire());
  uint64_t token = seat.info()->token;
  seat.on_lost([&](const trine::Error &) { lost.set_value(); });
  std::cout << "licensed" << std::endl;
  lost.get_future().get();
  seat.wait_usable();
  EXPECT(seat.info()->token > token);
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
      SCENARIO(arguments), SCENARIO(ownership),    SCENARIO(threads),
      SCENARIO(cancel),    SCENARIO(proofs),       SCENARIO(content),
      SCENARIO(models),    SCENARIO(borrow),       SCENARIO(release_in_callback),
      SCENARIO(local_request), SCENARIO(local_install), SCENARIO(local_portal), SCENARIO(sharing),
#ifndef _WIN32
      SCENARIO(unix_fork), SCENARIO(unix_daemon), SCENARIO(unix_signals), SCENARIO(unix_reacquire),
#endif
  };
  files = argv + 2;
  scenarios.at(argv[1])();
}
