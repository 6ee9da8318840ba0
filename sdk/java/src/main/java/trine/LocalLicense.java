package trine;

import java.time.Instant;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A node-locked license, for display.
 *
 * @param product the product, in lower case; empty for a damaged file
 * @param license the license id
 * @param vendor the vendor's name
 * @param reason why it does not serve, such as CONTACT_OVERDUE; empty if it does
 * @param problem the same for people
 * @param unitsLeft pay-per-use units left; 0 without a counter
 * @param ends the end date; empty for never
 * @param contactDue when it stops serving without a sync; empty for never
 * @param seats how many instances may run at once; empty for unlimited
 * @param seatsUsed how many run now
 * @param trial whether the license is a trial
 * @param onDrive whether it is bound to a drive instead of this machine
 * @param code the specific cause of the problem, or else its reason
 * @param licensee the customer's name; may be empty
 * @param fields the vendor's custom fields
 */
public record LocalLicense(
    String product,
    String license,
    String vendor,
    Optional<String> reason,
    Optional<String> problem,
    long unitsLeft,
    Optional<Instant> ends,
    Optional<Instant> contactDue,
    OptionalLong seats,
    int seatsUsed,
    boolean trial,
    boolean onDrive,
    Optional<String> code,
    String licensee,
    Map<String, String> fields) {
  /** Creates one whose {@code code} is its {@code reason}. */
  public LocalLicense(
      String product,
      String license,
      String vendor,
      Optional<String> reason,
      Optional<String> problem,
      long unitsLeft,
      Optional<Instant> ends,
      Optional<Instant> contactDue,
      OptionalLong seats,
      int seatsUsed,
      boolean trial,
      boolean onDrive) {
    this(
        product,
        license,
        vendor,
        reason,
        problem,
        unitsLeft,
        ends,
        contactDue,
        seats,
        seatsUsed,
        trial,
        onDrive,
        reason,
        "",
        Map.of());
  }

  /** Returns the last valid day in UTC; empty for never. */
  public Optional<LocalDate> validThrough() {
    return ends.map(end -> LocalDate.ofInstant(end.minusSeconds(1), ZoneOffset.UTC));
  }

  static LocalLicense read(Fields f) {
    return new LocalLicense(
        f.text(),
        f.text(),
        f.text(),
        f.optionalText(),
        f.optionalText(),
        f.int64(),
        f.time(),
        f.time(),
        Fields.limit(f.uint32(), 0xffff_ffffL),
        f.int32(),
        f.bool(),
        f.bool(),
        f.optionalText(),
        f.text(),
        f.pairs());
  }
}
