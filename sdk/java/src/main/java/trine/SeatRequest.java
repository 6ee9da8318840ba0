package trine;

import static java.util.Objects.requireNonNull;
import static trine.Arguments.millis;
import static trine.Arguments.text;
import static trine.Arguments.textOrNull;
import static trine.Arguments.unsigned;
import static trine.Lib.LIB;
import static trine.TrineException.check;

import com.sun.jna.Pointer;
import java.time.Duration;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.List;
import java.util.function.ToIntBiFunction;
import java.util.function.ToIntFunction;

/** An immutable request for seats. Each method returns a changed copy. */
public final class SeatRequest {
  final int products;
  private final byte[] first;
  private final List<ToIntBiFunction<Pointer, Call>> setters;

  /** Receives queue positions on the acquiring thread. An exception ends the request. */
  @FunctionalInterface
  public interface QueueListener {
    /** Reports a new position, counted from 1. */
    void queued(int position, int length);
  }

  private SeatRequest(byte[] first, int products, List<ToIntBiFunction<Pointer, Call>> setters) {
    this.first = first;
    this.products = products;
    this.setters = setters;
  }

  /** Requests one seat of a product. */
  public static SeatRequest of(String product) {
    return new SeatRequest(text("product", product), 1, List.of());
  }

  /** Adds one seat of another product. A request has up to 64 products. */
  public SeatRequest and(String product) {
    return and(product, 1, null);
  }

  /** Adds seats of another product. {@code version} may be null. */
  public SeatRequest and(String product, int count, String version) {
    return and(product, count, version, 0);
  }

  /** Adds seats of another product, whose license must have these feature bits. */
  public SeatRequest and(String product, int count, String version, int features) {
    byte[] name = text("product", product);
    byte[] release = textOrNull("version", version);
    unsigned("count", count);
    return add(
        1,
        (it, call) ->
            LIB.trine_request_add_product_with_features(it, name, count, release, features));
  }

  /** Adds a product to take if none before it is free, up to 7. */
  public SeatRequest or(String product) {
    return or(product, 1, null);
  }

  /** Adds an alternative of several seats. {@code version} may be null. */
  public SeatRequest or(String product, int count, String version) {
    return or(product, count, version, 0);
  }

  /** Adds an alternative whose license must have these feature bits. */
  public SeatRequest or(String product, int count, String version, int features) {
    byte[] name = text("product", product);
    byte[] release = textOrNull("version", version);
    unsigned("count", count);
    return add(
        0,
        (it, call) ->
            LIB.trine_request_add_alternative_with_features(it, name, count, release, features));
  }

  /** Sets the number of seats of the first product. */
  public SeatRequest withCount(int count) {
    unsigned("count", count);
    return with(LIB::trine_request_set_count, count);
  }

  /** Sets the version of the first product, such as 2.1 or 2.1.4. */
  public SeatRequest withVersion(String version) {
    return with(LIB::trine_request_set_version, text("version", version));
  }

  /** Sets the feature bits that the first product's license must have. */
  public SeatRequest withFeatures(int features) {
    return with(LIB::trine_request_set_features, features);
  }

  /** Sets how long to queue: under 24 h, zero by default. */
  public SeatRequest withWait(Duration wait) {
    return with(LIB::trine_request_set_wait_ms, millis("wait", wait));
  }

  /** Sets how long a seat stays taken after a crash: 1 s to 24 h, 30 s by default. */
  public SeatRequest withTtl(Duration ttl) {
    return with(LIB::trine_request_set_ttl_ms, millis("ttl", ttl));
  }

  /** Sets whether a seat may come back from a pause with other features. */
  public SeatRequest withReacquire(boolean reacquire) {
    return with(LIB::trine_request_set_reacquire, (byte) (reacquire ? 1 : 0));
  }

  /** Sets how long a seat may be overdue before it is lost. There is no limit by default. */
  public SeatRequest withPauseLimit(Duration limit) {
    return with(LIB::trine_request_set_pause_limit_ms, millis("pauseLimit", limit));
  }

  /** Sets the label that operators see: up to 128 bytes. */
  public SeatRequest withHolder(String holder) {
    return with(LIB::trine_request_set_holder, text("holder", holder));
  }

  /** Sets the claimed user, in place of the client's. */
  public SeatRequest withUser(String user) {
    return with(LIB::trine_request_set_user, text("user", user));
  }

  /** Sets the claimed machine, in place of the client's. */
  public SeatRequest withMachine(String machine) {
    return with(LIB::trine_request_set_machine, text("machine", machine));
  }

  /** Sets the project that the use is charged to, in place of the client's. */
  public SeatRequest withProject(String project) {
    return with(LIB::trine_request_set_project, text("project", project));
  }

  /** Sets this build's release date, which the license's maintenance period must cover. */
  public SeatRequest withReleaseDate(LocalDate date) {
    return with(
        LIB::trine_request_set_release_date, date.atStartOfDay().toEpochSecond(ZoneOffset.UTC));
  }

  /** Reports each new queue position. */
  public SeatRequest withQueueListener(QueueListener listener) {
    requireNonNull(listener, "listener");
    return add(
        0,
        (it, call) -> {
          Lib.QueueCallback callback =
              (position, length, context) -> call.report(() -> listener.queued(position, length));
          return LIB.trine_request_on_queue(it, call.keep(callback), null);
        });
  }

  /** Builds the C request and passes it to {@code function}. */
  void send(Call call, ToIntFunction<Pointer> function) {
    Pointer request = LIB.trine_request_new(first);
    try {
      setters.forEach(setter -> check(setter.applyAsInt(request, call)));
      check(function.applyAsInt(request));
    } finally {
      LIB.trine_request_free(request);
    }
  }

  private <T> SeatRequest with(ToIntBiFunction<Pointer, T> setter, T value) {
    return add(0, (it, call) -> setter.applyAsInt(it, value));
  }

  private SeatRequest add(int newProducts, ToIntBiFunction<Pointer, Call> setter) {
    var all = new ArrayList<>(setters);
    all.add(setter);
    return new SeatRequest(first, products + newProducts, all);
  }
}
