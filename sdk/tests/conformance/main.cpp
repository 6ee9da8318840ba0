// The conformance program of the C library. README.md describes the protocol.
#include <fstream>
#include <iostream>
#include <map>
#include <mutex>
#include <optional>
#include <thread>
#include <trine.hpp>

using std::string, std::to_string, trine::check, trine::make;
using Words = std::vector<string>;

static Words split(const string &text, char separator) {
  Words words(1);
  for (char c : text) {
    if (c == separator) words.emplace_back();
    else words.back() += c;
  }
  return words;
}

static void say(const string &kind, const Words &fields = {}) {
  static std::mutex mutex;
  std::lock_guard<std::mutex> lock(mutex);
  std::cout << kind;
  for (auto &field : fields) std::cout << '\t' << field;
  std::cout << std::endl;
}

static string contents(const string &path) {
  std::ifstream file(path, std::ios::binary);
  return {std::istreambuf_iterator<char>(file), {}};
}

static std::map<string, string> options(const Words &words) {
  std::map<string, string> named;
  for (auto &word : words) {
    if (Words pair = split(word, '='); pair.size() == 2) named[pair[0]] = pair[1];
  }
  return named;
}

static std::chrono::milliseconds ms(const string &text) {
  return std::chrono::milliseconds(std::stoll(text));
}

static uint32_t bits(const string &text) { return static_cast<uint32_t>(std::stoul("0" + text)); }

// Never destroyed, so that nothing is released at exit.
static struct State {
  std::optional<trine::Client> client;
  std::vector<trine::Seat> seats;
  Words roots;
} *app = new State;

static void connect(const Words &words) {
  trine::Options settings;
  for (auto &[name, value] : options(words)) {
    if (name == "root") settings.vendor_root(contents(value).data(), contents(value).size());
    else if (name == "timeout") settings.timeout(ms(value));
    else if (name == "discover") settings.discover(true);
    else if (name == "auto_sync") settings.auto_sync(value == "1");
    else settings.set(name, value);
  }
  app->client = trine::Client(settings);
}

static Words acquire(const Words &words) {
  Words products = split(words.at(1), ',');
  trine::Request request(products[0]);
  uint32_t others = bits(options(words)["others"]);
  for (size_t i = 1; i < products.size(); i++) request.add(products[i], 1, "", others);
  for (auto &[name, value] : options(words)) {
    if (name == "wait") request.wait(ms(value));
    if (name == "ttl") request.ttl(ms(value));
    if (name == "count") request.count(static_cast<uint32_t>(std::stoi(value)));
    if (name == "version") request.version(value);
    if (name == "features") request.features(bits(value));
    if (name == "or") request.alternative(value, 1, "", others);
    if (name == "pause") request.pause_limit(ms(value));
    if (name == "reacquire") request.reacquire();
  }
  auto queued = [](uint32_t position, uint32_t length, void *) {
    say("queued", {to_string(position), to_string(length)});
  };
  trine_request_on_queue(request.get(), queued, nullptr);
  app->seats = app->client->acquire_all(request);
  app->seats[0].on_lost([](const trine::Error &error) { say("lost", {error.reason, error.code}); });
  products.clear();
  for (auto &seat : app->seats) products.push_back(seat.info()->product);
  return products;
}

static void decrypt(const string &path, const string &out) {
  auto reader = make<trine_reader>(trine_seat_open, app->seats.at(0).get(), path.c_str());
  std::ofstream file(out, std::ios::binary);
  char buffer[5000];
  size_t count;
  do {
    check(trine_reader_read(reader.get(), buffer, sizeof buffer, &count));
    file.write(buffer, static_cast<std::streamsize>(count));
  } while (count);
}

static Words bench(const string &product, int rounds) {
  Words times;
  while (rounds--) {
    auto start = std::chrono::steady_clock::now();
    trine::Seat seat = app->client->acquire(trine::Request(product));
    times.push_back(to_string((std::chrono::steady_clock::now() - start) / std::chrono::microseconds(1)));
    seat.release();
  }
  return times;
}

static trine::Cancel stop_logging;
static std::thread logger;

static void print_log() try {
  const char *levels[] = {"debug", "info", "warning", "error"};
  stop_logging.attach();
  while (auto record = trine::next_log()) say("log", {levels[record->level], record->message});
} catch (const trine::Error &error) {
  if (error.status != TRINE_CANCELED) throw;
}

static Words run(const Words &w) {
  const string &command = w[0];
  auto &client = app->client;
  auto seat = []() -> trine::Seat & { return app->seats.at(0); };
  trine::Local local;
  for (auto &root : app->roots) local.vendor_root(root.data(), root.size());
  Words fields;

  if (command == "client") connect(w);
  else if (command == "close") client->close();
  else if (command == "acquire") return acquire(w);
  else if (command == "info") {
    auto info = seat().info();
    return {info->product, to_string(info->count), to_string(info->token),
            to_string(info->feature_map), info->feature_text, to_string(int{info->borrowed})};
  } else if (command == "labels") {
    auto info = seat().info();
    string rest = info->fields;
    rest.erase(0, rest.find(w[1] + "=") + w[1].size() + 1);
    return {info->licensee, rest.substr(0, rest.find('\n')), info->valid_through};
  } else if (command == "risk") {
    auto info = seat().info();
    return {info->risk, info->risk_code};
  } else if (command == "check") seat().check();
  else if (command == "wait-usable") seat().wait_usable();
  else if (command == "activity") seat().report_activity();
  else if (command == "release") {
    for (auto &each : app->seats) check(trine_seat_release(each.get()));
  } else if (command == "forget") app = new State;
  else if (command == "verify") {
    auto info = seat().info();
    string root = contents(w[1]);
    auto proof = make<trine_proof>(trine_proof_verify, info->proof, info->proof_size, root.data(),
                                   root.size(), w[2].c_str(), nullptr);
    return {to_string(proof->token)};
  } else if (command == "open") decrypt(w[1], w[2]);
  else if (command == "call") return {seat().call(w[1], w[2], w.size() > 3 ? w[3] : "")};
  else if (command == "consume") {
    uint64_t units = std::stoull(w[2]);
    return {to_string(w.size() > 3 ? client->consume(w[1], units, w[3]) : client->consume(w[1], units))};
  } else if (command == "products") {
    auto list = make<trine_products>(trine_client_products, client->get());
    while (auto *product = trine_products_get(list.get(), fields.size())) {
      fields.push_back(product->name + ("=" + to_string(product->seats_total)));
    }
  } else if (command == "holders") {
    auto list = client->holders(w[1]);
    while (auto *holder = trine_holders_get(list.get(), fields.size())) fields.push_back(holder->user);
  } else if (command == "borrow") client->borrow(trine::Request(w[1]).features(bits(w[3])), ms(w[2]));
  else if (command == "extend") client->extend_borrowed(w[1], ms(w[2]));
  else if (command == "return") client->return_borrowed(w[1]);
  else if (command == "borrowed") {
    string root = contents(w[1]);
    auto borrowed = make<trine_borrowed>(trine_borrowed_check, w[2].c_str(), root.data(), root.size());
    return {to_string(borrowed->count)};
  } else if (command == "activate") local.set("portal", w[1]).activate(w[2]);
  else if (command == "trial") local.set("portal", w[1]).start_trial(w[2], w[3]);
  else if (command == "replace") local.set("portal", w[1]).replace_machine(w[2]);
  else if (command == "sync") local.sync();
  else if (command == "deactivate") local.deactivate(w[1]);
  else if (command == "request") {
    string root = contents(w[1]);
    std::ofstream(w[2], std::ios::binary) << local.request(root.data(), root.size());
  } else if (command == "install") local.install(contents(w[1]));
  else if (command == "receipt") std::ofstream(w[2], std::ios::binary) << local.deactivate_offline(w[1]);
  else if (command == "pin") app->roots.push_back(contents(w[1]));
  else if (command == "log") logger = std::thread(print_log);
  else if (command == "licenses" || command == "problems") {
    auto list = local.status();
    while (auto *license = trine_local_licenses_get(list.get(), fields.size())) {
      string problem = license->reason + ("/" + string(license->code));
      fields.push_back(command == "licenses" ? license->product : problem);
    }
  } else if (command == "sign-in" && w.size() > 2) local.set("portal", w[1]).sign_in(w[2]);
  else if (command == "sign-in") {
    local.set("portal", w[1]).sign_in([](auto &url, auto &code) { say("approve", {url, code}); });
  } else if (command == "sign-out") local.set("portal", w[1]).sign_out();
  else if (command == "join") local.join(w[1], w.size() > 2);
  else if (command == "bench") return bench(w[1], std::stoi(w[2]));
  else throw std::logic_error("unknown command " + command);
  return fields;
}

int main() {
  std::cin.tie(nullptr);
  trine::Cancel cancel;
  std::thread worker([] {});
  for (string line; std::getline(std::cin, line);) {
    if (line == "ping") say("pong");
    else if (line == "cancel") cancel.trigger();
    else {
      worker.join();
      cancel = trine::Cancel();
      worker = std::thread([&cancel, line] {
        cancel.attach();
        try {
          say("ok", run(split(line, '\t')));
        } catch (const trine::Error &error) {
          say("error", {error.reason, error.code, error.what()});
        }
      });
    }
  }
  worker.join();
  stop_logging.trigger();
  if (logger.joinable()) logger.join();
}
