import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.LocalDate;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import trine.Seat;
import trine.SeatRequest;
import trine.Trine;
import trine.TrineClient;
import trine.TrineException;

/** What the conformance suite cannot express. Run by sdk/tests/e2e/test_sdk_managed.py. */
public final class HostChecks {
  private static final SeatRequest WAITING = SeatRequest.of("single").withWait(Duration.ofHours(1));

  private HostChecks() {}

  /** Takes the paths of the vendor root and of a protected file. */
  public static void main(String[] args) throws Exception {
    byte[] root = Files.readAllBytes(Path.of(args[0]));
    try (var client = TrineClient.builder().vendorRoot(root).user("Zoë 😀").build()) {
      rejectsWhatTheLibraryWouldMisread(client);
      copiesEveryStruct(client, root);
      Seat seat = client.acquire("single");
      endsQueuedRequests(client);

      var stream = seat.open(Path.of(args[1]));
      expect(stream.read(), 255);
      stream.close();
      stream.close();
      fails(IOException.class, stream::read);

      final CompletableFuture<TrineException> lost = seat.whenLost();
      Thread.currentThread().interrupt();
      seat.release();
      expect(Thread.interrupted(), true);
      expect(lost.get().reason(), "RELEASED");
      expect(seat.state(), Seat.State.LOST);
      closesLateSeats(client);
    }
    leavesClientToApplicationHook();
  }

  /** A hook can use a client that is not closed at exit, on all platforms. */
  private static void leavesClientToApplicationHook() {
    TrineClient.builder().build().acquire("suite");
    var kept = TrineClient.builder().closeAtExit(false).build();
    Runnable hook =
        () -> {
          try (kept) {
            kept.acquire(WAITING).check();
            System.out.println("passed");
          }
        };
    Runtime.getRuntime().addShutdownHook(new Thread(hook));
  }

  private static void rejectsWhatTheLibraryWouldMisread(TrineClient client) {
    fails(NullPointerException.class, () -> client.acquire((String) null));
    fails(IllegalArgumentException.class, () -> client.acquire("single\0x"));
    fails(IllegalArgumentException.class, () -> client.acquire(WAITING.and("suite")));
    fails(
        IllegalArgumentException.class,
        () -> client.acquire(WAITING.withWait(Duration.ofSeconds(Long.MAX_VALUE))));
    fails(
        IllegalArgumentException.class,
        () -> TrineClient.builder().vendorRoot(new byte[0]).build());
  }

  private static void copiesEveryStruct(TrineClient client, byte[] root) {
    var request =
        SeatRequest.of("suite").withVersion("3").withReleaseDate(LocalDate.of(2019, 12, 31));
    var late = request.withReleaseDate(LocalDate.of(2020, 1, 1));
    expect(
        fails(TrineException.class, () -> client.acquire(late)).kind(),
        TrineException.Kind.REFUSED);
    try (var seat = client.acquire(request.withCount(3))) {
      var info = seat.info();
      expect(
          info.displayName() + info.trial() + info.overdraft() + info.inOutage(),
          "Suitetruetruefalse");
      expect(info.risk(), Optional.empty());
      var proof = Trine.verifyProof(info.proof(), root, "suite");
      expect(proof.licenseSeats(), OptionalLong.of(2));
      expect(proof.token(), info.token());
      var product =
          client.products().stream()
              .filter(it -> it.name().equals("suite"))
              .findAny()
              .orElseThrow();
      expect(product.version(), Optional.of("3.1"));
      expect(product.seatsUsed() + " " + product.unitsLeft() + " " + product.trial(), "3 10 true");
    }
    try (var seat = client.acquire(SeatRequest.of("single").withHolder("job").withMachine("pc"))) {
      var holder = client.holders(seat.info().product()).get(0);
      expect(holder.user() + holder.machine() + holder.label() + holder.count(), "Zoë 😀pcjob1");
    }
  }

  private static void endsQueuedRequests(TrineClient client) throws Exception {
    fails(
        ArithmeticException.class,
        () ->
            client.acquire(
                WAITING.withQueueListener(
                    (position, length) -> {
                      throw new ArithmeticException();
                    })));

    // The listener's own call must not make the outer one deaf to interrupts.
    var queued = new CompletableFuture<Void>();
    var nested =
        WAITING.withQueueListener(
            (position, length) -> {
              client.products();
              System.gc();
              queued.complete(null);
            });
    queued.thenRunAsync(Thread.currentThread()::interrupt);
    fails(CancellationException.class, () -> client.acquire(nested));
    expect(Thread.interrupted(), true);

    var timed = client.acquireAsync(WAITING).orTimeout(50, TimeUnit.MILLISECONDS);
    expect(timed.handle((seat, failure) -> failure.getClass()).get(), TimeoutException.class);
  }

  /** The last acquire would wait for an hour if the seat of the canceled future were kept. */
  private static void closesLateSeats(TrineClient client) {
    var granted = new CompletableFuture<Seat>();
    var canceled = new CompletableFuture<Void>();
    var future =
        Trine.async(
            () -> {
              granted.complete(client.acquire(WAITING));
              canceled.join();
              return granted.join();
            });
    granted.join();
    future.cancel(true);
    canceled.complete(null);
    client.acquire(WAITING).release();
  }

  private static void expect(Object actual, Object expected) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }

  private static <T> T fails(Class<T> expected, Callable<?> call) {
    try {
      throw new AssertionError("expected " + expected + ", got " + call.call());
    } catch (Exception failure) {
      if (failure.getClass() != expected) {
        throw new AssertionError("expected " + expected, failure);
      }
      return expected.cast(failure);
    }
  }
}
