package trine;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;

/** Keeps held seats from being collected, and releases them when the JVM exits. */
final class Registry {
  private static final Set<TrineClient> OPEN = Collections.newSetFromMap(new WeakHashMap<>());
  private static final Set<Seat> HELD = new HashSet<>();
  private static final Set<Call> WAITS = Collections.newSetFromMap(new WeakHashMap<>());
  private static final long WAIT_AT_EXIT_MILLIS = 5000;
  private static final long EXIT_MAX_MILLIS = 60_000;

  /** The C library closes these after the JVM has ended, so they must not be collected. */
  private static final List<TrineClient> CLOSING = new ArrayList<>();

  /** Exists only while a client is open, because it keeps the class loader in memory. */
  private static Thread hook;

  private Registry() {}

  static synchronized void add(TrineClient client) {
    OPEN.add(client);
    if (hook == null) {
      hook = new Thread(Registry::beginExit, "trine-exit");
      Log.begin();
      unlessExiting(() -> Runtime.getRuntime().addShutdownHook(hook));
    }
  }

  static synchronized void add(Seat seat) {
    if (OPEN.contains(seat.client)) {
      HELD.add(seat);
    }
  }

  /** Notes a call that may wait for a seat. */
  static synchronized void add(TrineClient client, Call wait) {
    if (client.closeAtExit) {
      WAITS.add(wait);
    }
  }

  static synchronized void remove(TrineClient client) {
    OPEN.remove(client);
    HELD.removeIf(seat -> seat.client == client);
    if (OPEN.isEmpty() && hook != null) {
      unlessExiting(() -> Runtime.getRuntime().removeShutdownHook(hook));
      Log.end();
      hook = null;
    }
  }

  static synchronized void remove(Seat seat) {
    HELD.remove(seat);
  }

  private static void unlessExiting(Runnable changeHooks) {
    try {
      changeHooks.run();
    } catch (IllegalStateException exiting) {
      // Seats that a client from a shutdown hook leaves end with their TTL.
    }
  }

  /**
   * Shutdown hooks run at the same time, and another one, such as Spring's, may be finishing work
   * that needs its seat. The C runtime's exit handlers run after all of them.
   */
  private static void beginExit() {
    synchronized (Registry.class) {
      OPEN.stream().filter(client -> client.closeAtExit).forEach(CLOSING::add);
    }
    for (TrineClient client : CLOSING) {
      if (!Loader.callAtExit("trine_client_close", client.handle())) {
        client.close();
      }
    }
    Trine.THREADS.execute(Registry::cancelLongWaits);
  }

  /** A hook may join a thread that waits for a seat, or that works for as long as it has one. */
  private static void cancelLongWaits() {
    try {
      for (long waited = 0; waited < EXIT_MAX_MILLIS; waited += WAIT_AT_EXIT_MILLIS) {
        List<Call> waits;
        synchronized (Registry.class) {
          waits = new ArrayList<>(WAITS);
        }
        Thread.sleep(WAIT_AT_EXIT_MILLIS);
        waits.forEach(Call::implCloseChannel);
      }
      CLOSING.forEach(TrineClient::close);
    } catch (InterruptedException stopped) {
      Thread.currentThread().interrupt();
    }
  }
}
