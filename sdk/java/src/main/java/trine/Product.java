package trine;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * The sum of one product's licenses.
 *
 * @param name the name, in lower case
 * @param displayName the name in the vendor's spelling
 * @param state "serving", or why the product is not served, such as "expired"
 * @param version the highest licensed version; empty for any
 * @param seatsTotal licensed seats; empty for unlimited
 * @param seatsUsed seats in use
 * @param seatsFree seats not in use, including reserved ones; empty for unlimited
 * @param unitsLeft pay-per-use units left; 0 without a counter
 * @param borrowMax the longest borrow; zero if seats cannot be borrowed
 * @param ends the end date; empty for never
 * @param queue the number of waiting requests
 * @param trial whether the license is a trial
 * @param emergency whether the license is in emergency mode
 */
public record Product(
    String name,
    String displayName,
    String state,
    Optional<String> version,
    OptionalLong seatsTotal,
    long seatsUsed,
    OptionalLong seatsFree,
    long unitsLeft,
    Duration borrowMax,
    Optional<Instant> ends,
    int queue,
    boolean trial,
    boolean emergency) {
  static Product read(Fields f) {
    return new Product(
        f.text(),
        f.text(),
        f.text(),
        f.optionalText(),
        Fields.limit(f.int64(), -1),
        f.int64(),
        Fields.limit(f.int64(), -1),
        f.int64(),
        f.duration(),
        f.time(),
        f.int32(),
        f.bool(),
        f.bool());
  }
}
