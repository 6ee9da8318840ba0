package trine;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import java.time.Duration;

/** Converts arguments for C, and rejects what C cannot represent. The library checks the rest. */
final class Arguments {
  /** UINT64_MAX. */
  static final long UNLIMITED = -1;

  private static final Duration LONGEST = Duration.ofMillis(Long.MAX_VALUE);

  private Arguments() {}

  static byte[] text(String name, String value) {
    if (requireNonNull(value, name).indexOf('\0') >= 0) {
      throw new IllegalArgumentException(name + " must not contain a NUL character");
    }
    return (value + '\0').getBytes(UTF_8);
  }

  static byte[] textOrNull(String name, String value) {
    return value == null ? null : text(name, value);
  }

  static long unsigned(String name, long value) {
    if (value < 0) {
      throw new IllegalArgumentException(name + " must not be negative");
    }
    return value;
  }

  static long millis(String name, Duration value) {
    unsigned(name, requireNonNull(value, name).getSeconds());
    return value.compareTo(LONGEST) < 0 ? value.toMillis() : UNLIMITED;
  }
}
