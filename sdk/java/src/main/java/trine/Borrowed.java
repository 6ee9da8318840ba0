package trine;

import java.time.Duration;
import java.time.Instant;

/**
 * A valid borrowed seat on this machine.
 *
 * @param ends when it ends
 * @param remaining the time left
 * @param count the number of seats
 * @param featureMap the vendor's feature bits
 * @param featureText the vendor's feature text
 */
public record Borrowed(
    Instant ends, Duration remaining, int count, int featureMap, String featureText) {
  static Borrowed read(Fields f) {
    return new Borrowed(
        Instant.ofEpochSecond(f.int64()), f.duration(), f.int32(), f.int32(), f.text());
  }
}
