package trine;

import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.Map;
import java.util.Optional;

/**
 * A snapshot of a seat.
 *
 * @param product the product, in lower case
 * @param displayName the product in the vendor's spelling
 * @param license the license id
 * @param featureText the vendor's feature text
 * @param featureMap the vendor's feature bits
 * @param count the number of seats
 * @param token the fencing token, which also names the seat to operators
 * @param remaining how long the seat stays usable without another renewal
 * @param ends when the license ends; empty for never
 * @param proof the latest verified proof; empty unless a vendor root is pinned
 * @param trial whether the license is a trial
 * @param overdraft whether the seat exceeds the purchased number
 * @param emergency whether the license is in emergency mode
 * @param borrowed whether the seat is borrowed
 * @param inOutage whether the seat is running on the vendor's outage tolerance
 * @param risk why the seat is at risk, such as SEAT_IDLE; empty in other states
 * @param riskCode the specific cause of the risk, or else the same as {@code risk}
 * @param licensee the customer's name; may be empty
 * @param fields the vendor's custom fields
 */
public record SeatInfo(
    String product,
    String displayName,
    String license,
    String featureText,
    int featureMap,
    int count,
    long token,
    Duration remaining,
    Optional<Instant> ends,
    byte[] proof,
    boolean trial,
    boolean overdraft,
    boolean emergency,
    boolean borrowed,
    boolean inOutage,
    Optional<String> risk,
    Optional<String> riskCode,
    String licensee,
    Map<String, String> fields) {
  /** Creates one whose {@code riskCode} is its {@code risk}. */
  public SeatInfo(
      String product,
      String displayName,
      String license,
      String featureText,
      int featureMap,
      int count,
      long token,
      Duration remaining,
      Optional<Instant> ends,
      byte[] proof,
      boolean trial,
      boolean overdraft,
      boolean emergency,
      boolean borrowed,
      boolean inOutage,
      Optional<String> risk) {
    this(
        product,
        displayName,
        license,
        featureText,
        featureMap,
        count,
        token,
        remaining,
        ends,
        proof,
        trial,
        overdraft,
        emergency,
        borrowed,
        inOutage,
        risk,
        risk,
        "",
        Map.of());
  }

  /** Returns the last valid day in UTC; empty for never. */
  public Optional<LocalDate> validThrough() {
    return ends.map(end -> LocalDate.ofInstant(end.minusSeconds(1), ZoneOffset.UTC));
  }

  static SeatInfo read(Fields f) {
    return new SeatInfo(
        f.text(),
        f.text(),
        f.text(),
        f.text(),
        f.int32(),
        f.int32(),
        f.int64(),
        f.duration(),
        f.time(),
        f.bytes(),
        f.bool(),
        f.bool(),
        f.bool(),
        f.bool(),
        f.bool(),
        f.optionalText(),
        f.optionalText(),
        f.text(),
        f.pairs());
  }
}
