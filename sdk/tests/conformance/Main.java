import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Level;
import java.util.logging.Logger;
import trine.Local;
import trine.Seat;
import trine.SeatRequest;
import trine.Seats;
import trine.Trine;
import trine.TrineClient;
import trine.TrineException;

/** The conformance program for Java: one command on each line of input, one reply for each. */
public final class Main {
  private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
  private static final Logger LOGGER = Logger.getLogger("trine");
  private static volatile Local local = new Local();
  private static volatile TrineClient client;
  private static volatile Seats seats;

  private Main() {}

  /** Returns at the end of the input without closing anything. */
  public static void main(String[] args) throws IOException {
    // System.in asks how much is available, which Wine cannot tell for a Unix pipe.
    var stdin =
        new FileInputStream(FileDescriptor.in) {
          @Override
          public int available() {
            return 0;
          }
        };
    var input = new BufferedReader(new InputStreamReader(stdin, UTF_8));
    CompletableFuture<List<?>> running = new CompletableFuture<>();
    for (String line; (line = input.readLine()) != null; ) {
      String[] words = line.split("\t", -1);
      switch (words[0]) {
        case "cancel" -> running.cancel(true);
        case "ping" -> print("pong", List.of());
        default -> {
          running = Trine.async(() -> run(words));
          running.whenComplete(Main::reply);
        }
      }
    }
  }

  private static List<?> run(String[] words) {
    try {
      return switch (words[0]) {
        case "acquire" -> acquire(words);
        case "labels" -> {
          var info = seat().info();
          yield List.of(info.licensee(), info.fields().get(words[1]), info.validThrough().get());
        }
        case "info" -> {
          var info = seat().info();
          yield List.of(
              info.product(),
              info.count(),
              info.token(),
              Integer.toUnsignedLong(info.featureMap()),
              info.featureText(),
              info.borrowed() ? 1 : 0);
        }
        case "risk" -> {
          var info = seat().info();
          yield List.of(info.risk().orElse(""), info.riskCode().orElse(""));
        }
        case "verify" ->
            List.of(Trine.verifyProof(seat().info().proof(), read(words[1]), words[2]).token());
        case "call" -> {
          String portal = words.length > 3 ? words[3] : null;
          yield List.of(new String(seat().call(words[1], words[2].getBytes(UTF_8), portal), UTF_8));
        }
        case "consume" ->
            List.of(
                words.length > 3
                    ? client.consume(words[1], Long.parseLong(words[2]), words[3])
                    : client.consume(words[1], Long.parseLong(words[2])));
        case "products" ->
            client.products().stream()
                .map(it -> it.name() + "=" + Long.toUnsignedString(it.seatsTotal().orElse(-1)))
                .toList();
        case "holders" -> client.holders(words[1]).stream().map(it -> it.user()).toList();
        case "borrowed" -> List.of(Trine.checkBorrowed(words[2], read(words[1])).count());
        case "licenses" -> local.licenses().stream().map(it -> it.product()).toList();
        case "problems" ->
            local.licenses().stream()
                .map(it -> it.reason().orElse("") + "/" + it.code().orElse(""))
                .toList();
        case "bench" -> bench(words[1], Integer.parseInt(words[2]));
        default -> {
          perform(words);
          yield List.of();
        }
      };
    } catch (IOException failure) {
      throw new UncheckedIOException(failure);
    }
  }

  private static void perform(String[] words) throws IOException {
    switch (words[0]) {
      case "client" -> connect(words);
      case "close" -> client.close();
      case "check" -> seat().check();
      case "wait-usable" -> seat().waitUsable();
      case "activity" -> seat().reportActivity();
      case "release" -> seats.forEach(Seat::release);
      case "forget" -> {
        client = null;
        seats = null;
        System.gc();
      }
      case "open" -> {
        try (var stream = seat().open(Path.of(words[1]))) {
          Files.copy(stream, Path.of(words[2]), StandardCopyOption.REPLACE_EXISTING);
        }
      }
      case "borrow" ->
          client.borrow(SeatRequest.of(words[1]).withFeatures(bits(words[3])), millis(words[2]));
      case "extend" -> client.extendBorrowed(words[1], millis(words[2]));
      case "return" -> client.returnBorrowed(words[1]);
      case "activate" -> local.withPortal(words[1]).activate(words[2]);
      case "trial" -> local.withPortal(words[1]).startTrial(words[2], words[3]);
      case "replace" -> local.withPortal(words[1]).replaceMachine(words[2], null);
      case "sync" -> local.sync();
      case "deactivate" -> local.deactivate(words[1]);
      case "request" -> Files.write(Path.of(words[2]), local.request(read(words[1])));
      case "install" -> local.install(read(words[1]));
      case "receipt" -> Files.write(Path.of(words[2]), local.deactivateOffline(words[1]));
      case "pin" -> local = local.withVendorRoot(read(words[1]));
      case "log" -> {
        LOGGER.setLevel(Level.FINE);
        LOGGER.setFilter(
            record -> {
              print("log", List.of(record.getLevel(), record.getMessage()));
              return false;
            });
      }
      case "sign-in" -> {
        if (words.length > 2) {
          local.withPortal(words[1]).signIn(words[2]);
        } else {
          local.withPortal(words[1]).signIn((url, code) -> print("approve", List.of(url, code)));
        }
      }
      case "join" -> local.join(words[1], words.length > 2);
      case "sign-out" -> local.withPortal(words[1]).signOut();
      default -> throw new UnsupportedOperationException(words[0]);
    }
  }

  private static void connect(String[] words) throws IOException {
    var builder = TrineClient.builder();
    for (String[] option : options(words, 1)) {
      switch (option[0]) {
        case "root" -> builder.vendorRoot(read(option[1]));
        case "timeout" -> builder.timeout(millis(option[1]));
        case "user" -> builder.user(option[1]);
        case "discover" -> builder.discover(true);
        case "auto_sync" -> builder.autoSync(option[1].equals("1"));
        default -> throw new UnsupportedOperationException(option[0]);
      }
    }
    client = builder.build();
  }

  private static List<?> acquire(String[] words) {
    String[] products = words[1].split(",", -1);
    var request =
        SeatRequest.of(products[0])
            .withQueueListener((position, length) -> print("queued", List.of(position, length)));
    int others = 0;
    for (String[] option : options(words, 2)) {
      others = option[0].equals("others") ? bits(option[1]) : others;
    }
    for (int i = 1; i < products.length; i++) {
      request = request.and(products[i], 1, null, others);
    }
    for (String[] option : options(words, 2)) {
      request = with(request, option[0], option[1], others);
    }
    seats = client.acquireAll(request);
    seat().onLost(loss -> print("lost", List.of(cause(loss))));
    return seats.stream().map(seat -> seat.info().product()).toList();
  }

  private static SeatRequest with(SeatRequest request, String name, String value, int others) {
    return switch (name) {
      case "wait" -> request.withWait(millis(value));
      case "ttl" -> request.withTtl(millis(value));
      case "count" -> request.withCount(Integer.parseInt(value));
      case "version" -> request.withVersion(value);
      case "features" -> request.withFeatures(bits(value));
      case "others" -> request;
      case "or" -> request.or(value, 1, null, others);
      case "reacquire" -> request.withReacquire(true);
      case "pause" -> request.withPauseLimit(millis(value));
      default -> throw new UnsupportedOperationException(name);
    };
  }

  private static List<?> bench(String product, int rounds) {
    var micros = new ArrayList<Long>();
    while (micros.size() < rounds) {
      long start = System.nanoTime();
      Seat seat = client.acquire(product);
      micros.add((System.nanoTime() - start) / 1000);
      seat.release();
    }
    return micros;
  }

  private static void reply(List<?> fields, Throwable failure) {
    if (failure == null) {
      print("ok", fields);
    } else {
      print("error", List.of(cause(failure), String.valueOf(failure).replace('\n', ' ')));
    }
  }

  /** The reason and the code. */
  private static String cause(Throwable failure) {
    if (failure instanceof IllegalArgumentException) {
      return "INVALID\tINVALID";
    }
    // This includes CancellationException.
    if (failure instanceof IllegalStateException) {
      return "CANCELED\tCANCELED";
    }
    if (failure instanceof TrineException error) {
      return error.reason() + "\t" + error.code();
    }
    return failure.getCause() == null ? "UNEXPECTED" : cause(failure.getCause());
  }

  private static void print(String first, List<?> fields) {
    var line = new StringBuilder(first);
    fields.forEach(field -> line.append('\t').append(field));
    OUT.print(line.append('\n'));
  }

  private static List<String[]> options(String[] words, int first) {
    return Arrays.stream(words).skip(first).map(word -> word.split("=", 2)).toList();
  }

  private static Seat seat() {
    return seats.get(0);
  }

  private static int bits(String text) {
    return Integer.parseUnsignedInt(text);
  }

  private static Duration millis(String text) {
    return Duration.ofMillis(Long.parseLong(text));
  }

  private static byte[] read(String file) throws IOException {
    return Files.readAllBytes(Path.of(file));
  }
}
