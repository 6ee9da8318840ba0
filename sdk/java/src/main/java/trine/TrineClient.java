package trine;

import static java.util.Objects.requireNonNull;
import static trine.Arguments.millis;
import static trine.Arguments.text;
import static trine.Arguments.unsigned;
import static trine.Lib.LIB;
import static trine.TrineException.check;

import com.sun.jna.Pointer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.ToIntFunction;

/** A client of one cluster. It connects on first use, and a native thread renews its seats. */
public class TrineClient implements AutoCloseable {
  final boolean closeAtExit;
  private final Handle handle;

  /** For a fake in a unit test, which overrides the methods that are used. */
  protected TrineClient() {
    closeAtExit = false;
    handle = null;
  }

  private TrineClient(long address, boolean closeAtExit) {
    this.closeAtExit = closeAtExit;
    handle = new Handle(address, LIB::trine_client_free);
    Registry.add(this);
  }

  /** Returns a builder. Settings that it is not given come from the environment. */
  public static Builder builder() {
    return new Builder();
  }

  /** Acquires one seat without waiting. */
  public Seat acquire(String product) {
    return acquire(SeatRequest.of(product));
  }

  /** Acquires the request's one product. */
  public Seat acquire(SeatRequest request) {
    if (request.products > 1) {
      throw new IllegalArgumentException("the request has several products; use acquireAll");
    }
    return acquireAll(request).get(0);
  }

  /** Acquires all of the request's products or none. */
  public Seats acquireAll(SeatRequest request) {
    return Call.get(
        call -> {
          Registry.add(this, call);
          long[] addresses = new long[request.products];
          request.send(
              call, it -> LIB.trine_client_acquire_all(handle(), it, addresses, addresses.length));
          var seats = new ArrayList<Seat>();
          for (long address : addresses) {
            seats.add(new Seat(this, address));
          }
          return new Seats(seats);
        });
  }

  /** Like {@link #acquire(SeatRequest)}. Canceling the future leaves the queue. */
  public CompletableFuture<Seat> acquireAsync(SeatRequest request) {
    return Trine.async(() -> acquire(request));
  }

  /** Like {@link #acquireAll}. Canceling the future leaves the queue. */
  public CompletableFuture<Seats> acquireAllAsync(SeatRequest request) {
    return Trine.async(() -> acquireAll(request));
  }

  /** Consumes pay-per-use units exactly once, and returns the number left. */
  public long consume(String product, long units) {
    return Call.get(
        call ->
            Fields.output(
                left ->
                    LIB.trine_client_consume(
                        handle(), text("product", product), unsigned("units", units), left)));
  }

  /** Consumes nothing more if it is repeated with the same {@code id} within 24 h. */
  public long consume(String product, long units, String id) {
    return Call.get(
        call ->
            Fields.output(
                left ->
                    LIB.trine_client_consume_with_id(
                        handle(),
                        text("product", product),
                        unsigned("units", units),
                        text("id", id),
                        left)));
  }

  /**
   * Like {@link #consume(String, long, String)}, but {@code id} may be null. Feature levels
   * below 6 give no proof. If one is {@code required}, it charges nothing.
   */
  public Consumed consumeWithProof(String product, long units, String id, boolean required) {
    byte[] proved = new byte[1];
    long unitsLeft =
        Call.get(
            call ->
                Fields.output(
                    left ->
                        LIB.trine_client_consume_with_proof(
                            handle(),
                            text("product", product),
                            unsigned("units", units),
                            id == null ? null : text("id", id),
                            (byte) (required ? 1 : 0),
                            left,
                            proved)));
    return new Consumed(unitsLeft, proved[0] != 0);
  }

  /** Lists the licensed products by name. */
  public List<Product> products() {
    return Call.get(
        call ->
            Fields.list(
                out -> LIB.trine_client_products(handle(), out),
                LIB::trine_products_get,
                Product::read,
                LIB::trine_products_free));
  }

  /** Lists up to 1,000 leases of a product, oldest first, if the site policy allows it. */
  public List<Holder> holders(String product) {
    return Call.get(
        call ->
            Fields.list(
                out -> LIB.trine_client_holders(handle(), text("product", product), out),
                LIB::trine_holders_get,
                Holder::read,
                LIB::trine_holders_free));
  }

  /** Borrows one seat for offline use on this machine. */
  public void borrow(String product, Duration period) {
    borrow(SeatRequest.of(product), period);
  }

  /** Borrows the request's one product, with its count, version, features, user and project. */
  public void borrow(SeatRequest request, Duration period) {
    Call.get(
        call -> {
          request.send(call, it -> LIB.trine_client_borrow(handle(), it, millis("period", period)));
          return null;
        });
  }

  /** Makes this machine's borrow last at least {@code period} from now. */
  public void extendBorrowed(String product, Duration period) {
    Call.run(
        () ->
            LIB.trine_client_extend_borrowed(
                handle(), text("product", product), millis("period", period)));
  }

  /** Returns a borrowed seat early. */
  public void returnBorrowed(String product) {
    Call.run(() -> LIB.trine_client_return_borrowed(handle(), text("product", product)));
  }

  /** Ends all calls and releases all seats. Takes up to 5 s if the cluster is unreachable. */
  @Override
  public void close() {
    if (handle != null) {
      Call.runUninterruptibly(() -> LIB.trine_client_close(handle));
      Registry.remove(this);
    }
  }

  Handle handle() {
    if (handle == null) {
      throw new UnsupportedOperationException("the fake does not override this method");
    }
    return handle;
  }

  /** Client settings, each in place of its variable. A builder is not thread-safe. */
  public static final class Builder {
    private final List<ToIntFunction<Pointer>> setters = new ArrayList<>();
    private boolean closeAtExit = true;

    private Builder() {}

    /** Pins the contents of a vendor.root file. Each grant and renewal then needs a proof. */
    public Builder vendorRoot(byte[] root) {
      byte[] copy = requireNonNull(root, "root").clone();
      setters.add(options -> LIB.trine_options_add_vendor_root(options, copy, copy.length));
      return this;
    }

    /** Sets how long calls retry without a definite answer: up to 24 h, 10 s by default. */
    public Builder timeout(Duration timeout) {
      long millis = millis("timeout", timeout);
      setters.add(options -> LIB.trine_options_set_timeout_ms(options, millis));
      return this;
    }

    /**
     * Sets whether the client is closed when the JVM exits. That follows all shutdown hooks, except
     * on Windows; there, pass false if a hook uses the client.
     */
    public Builder closeAtExit(boolean closeAtExit) {
      this.closeAtExit = closeAtExit;
      return this;
    }

    /** Replaces TRINE_CREDENTIALS. */
    public Builder credentials(Path file) {
      return set("credentials", file.toString());
    }

    /** Replaces TRINE_HOST. */
    public Builder host(String host) {
      return set("host", host);
    }

    /** Replaces TRINE_CA. */
    public Builder ca(Path file) {
      return set("ca", file.toString());
    }

    /** Replaces TRINE_CERT. */
    public Builder cert(Path file) {
      return set("cert", file.toString());
    }

    /** Replaces TRINE_KEY. */
    public Builder key(Path file) {
      return set("key", file.toString());
    }

    /** Replaces TRINE_TOKEN_FILE. */
    public Builder tokenFile(Path file) {
      return set("token_file", file.toString());
    }

    /** Replaces TRINE_USER. */
    public Builder user(String user) {
      return set("user", user);
    }

    /** Replaces TRINE_MACHINE. */
    public Builder machine(String machine) {
      return set("machine", machine);
    }

    /** Replaces TRINE_PROJECT. */
    public Builder project(String project) {
      return set("project", project);
    }

    /** Replaces TRINE_PROXY. */
    public Builder proxy(String proxy) {
      return set("proxy", proxy);
    }

    /** Sets whether a client with a vendor root finds the server by DNS. */
    public Builder discover(boolean discover) {
      return set("discover", discover ? "1" : "0");
    }

    /** Sets whether the client syncs node-locked licenses. Replaces TRINE_AUTO_SYNC. */
    public Builder autoSync(boolean autoSync) {
      return set("auto_sync", autoSync ? "1" : "0");
    }

    /** Sets whether the client looks for licenses on removable drives. Replaces TRINE_DRIVES. */
    public Builder drives(boolean drives) {
      return set("drives", drives ? "1" : "0");
    }

    /** Reads the credentials and starts the client. Does not use the network. */
    public TrineClient build() {
      Pointer options = LIB.trine_options_new();
      try {
        setters.forEach(setter -> check(setter.applyAsInt(options)));
        return new TrineClient(
            Fields.output(out -> LIB.trine_client_new(options, out)), closeAtExit);
      } finally {
        LIB.trine_options_free(options);
      }
    }

    private Builder set(String name, String value) {
      byte[] text = text(name, value);
      setters.add(options -> LIB.trine_options_set(options, text("name", name), text));
      return this;
    }
  }
}
