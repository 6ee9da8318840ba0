package trine;

import static java.util.Objects.requireNonNull;
import static trine.Arguments.millis;
import static trine.Arguments.text;
import static trine.Arguments.textOrNull;
import static trine.Lib.LIB;

import java.io.InputStream;
import java.lang.System.Logger.Level;
import java.nio.file.Path;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A lease that is renewed until it or its client is closed, or the JVM exits. Garbage collection
 * never releases it.
 */
public class Seat implements AutoCloseable {
  /** Whether a seat may be used. */
  public enum State {
    // In the order of trine_state.
    /** Lost or released. Stop, and acquire a new seat. */
    LOST,
    /** Continue. */
    HELD,
    /** Renewal is failing, or the seat is revoked or idle. Save your work. */
    AT_RISK,
    /** Stop. The seat is held again if it is renewed or acquired again. */
    OVERDUE
  }

  final TrineClient client;
  private final Handle handle;

  /** For a fake in a unit test, which overrides the methods that are used. */
  protected Seat() {
    client = null;
    handle = null;
  }

  Seat(TrineClient client, long address) {
    this.client = client;
    handle = new Handle(address, LIB::trine_release);
    Registry.add(this);
  }

  /** Throws unless the seat may be used now. Does not block or use the network. */
  public void check() {
    TrineException.check(LIB.trine_seat_check(handle()));
  }

  /** Returns whether {@link #check} would pass. */
  public boolean isUsable() {
    return LIB.trine_seat_check(handle()) == 0;
  }

  /** Returns the current state. */
  public State state() {
    return State.values()[LIB.trine_seat_state(handle())];
  }

  /** Returns what was granted, as of now. */
  public SeatInfo info() {
    return Fields.struct(
        out -> LIB.trine_seat_get_info(handle(), out), SeatInfo::read, LIB::trine_seat_info_free);
  }

  /**
   * Says that the user is working. From the first call on, the site's idle timeout applies: the
   * seat becomes at risk and then overdue, and the next call acquires it again. Does not block.
   */
  public void reportActivity() {
    LIB.trine_seat_report_activity(handle());
  }

  /** Like {@link #check}, but waits while the seat is overdue. */
  public void waitUsable() {
    waitUsable(ChronoUnit.FOREVER.getDuration());
  }

  /** Like {@link #check}, but waits up to {@code timeout} while the seat is overdue. */
  public void waitUsable(Duration timeout) {
    long millis = millis("timeout", timeout);
    if (!isUsable()) {
      Call.get(
          call -> {
            Registry.add(client, call);
            TrineException.check(LIB.trine_seat_wait_usable(handle(), millis));
            return null;
          });
    }
  }

  /** Completes with the cause when the seat is overdue, lost or released. */
  public CompletableFuture<TrineException> whenLost() {
    return Trine.async(() -> waitLost(call -> Registry.add(client, call)));
  }

  /**
   * Calls {@code listener} on a daemon thread each time the seat becomes overdue or lost, and at
   * once if it already is; {@link #state} tells which. A release is not reported. The listener may
   * block, and close the seat.
   */
  public void onLost(Consumer<? super TrineException> listener) {
    requireNonNull(listener, "listener");
    Trine.THREADS.execute(
        () -> {
          do {
            TrineException pause = waitLost();
            if (state() == State.LOST) {
              break;
            }
            report(pause, listener);
          } while (LIB.trine_seat_wait_usable(handle(), Arguments.UNLIMITED) == 0);
          TrineException loss = waitLost();
          if (!loss.reason().equals("RELEASED")) {
            report(loss, listener);
          }
        });
  }

  /** Opens a file made by {@code trine vendor protect}. */
  public InputStream open(Path file) {
    return Call.get(
        call ->
            new ProtectedStream(
                Fields.output(
                    out -> LIB.trine_seat_open(handle(), text("file", file.toString()), out))));
  }

  /** Runs a remote function at TRINE_PORTAL, or else at the portal of the stored sign-in. */
  public byte[] call(String function, byte[] input) {
    return call(function, input, null);
  }

  /** Runs a remote function at the URL {@code portal}, unless that is null. */
  public byte[] call(String function, byte[] input, String portal) {
    requireNonNull(input, "input");
    return Call.get(
        call ->
            Fields.struct(
                out ->
                    LIB.trine_seat_call(
                        handle(),
                        textOrNull("portal", portal),
                        text("function", function),
                        input,
                        input.length,
                        out),
                Fields::bytes,
                LIB::trine_bytes_free));
  }

  /** Releases the seat, and throws if that fails. It then ends with its TTL. May be repeated. */
  public void release() {
    if (handle == null) {
      return;
    }
    try {
      Call.runUninterruptibly(() -> TrineException.check(LIB.trine_seat_release(handle())));
    } finally {
      Registry.remove(this);
    }
  }

  /** Like {@link #release}, but logs a failure, so that it does not replace a block's result. */
  @Override
  public void close() {
    try {
      release();
    } catch (TrineException failure) {
      warn("release failed; the seat ends with its TTL", failure);
    }
  }

  @Override
  public String toString() {
    if (handle == null) {
      return super.toString();
    }
    SeatInfo info = info();
    return "Seat " + info.token() + " of " + info.product() + ": " + state();
  }

  private Handle handle() {
    if (handle == null) {
      throw new UnsupportedOperationException("the fake does not override this method");
    }
    return handle;
  }

  private TrineException waitLost() {
    return waitLost(call -> {});
  }

  private TrineException waitLost(Consumer<Call> atStart) {
    try {
      Call.get(
          call -> {
            atStart.accept(call);
            TrineException.check(LIB.trine_seat_wait_lost(handle()));
            return null;
          });
      throw new AssertionError("trine_seat_wait_lost returned TRINE_OK");
    } catch (TrineException loss) {
      return loss;
    }
  }

  private static void report(TrineException loss, Consumer<? super TrineException> listener) {
    try {
      listener.accept(loss);
    } catch (Throwable failure) {
      warn("a loss listener failed", failure);
    }
    // An interrupt status that the listener left would end the next wait.
    Thread.interrupted();
  }

  private static void warn(String message, Throwable cause) {
    System.getLogger(Trine.NAME).log(Level.WARNING, message, cause);
  }
}
