package trine;

import java.util.OptionalLong;

/**
 * What a verified proof states.
 *
 * @param vendor the vendor's name
 * @param license the license id
 * @param subject the identity that was granted the seat
 * @param featureText the vendor's feature text
 * @param featureMap the vendor's feature bits
 * @param licenseSeats the seats of the whole license; empty for unlimited
 * @param token the fencing token
 */
public record Proof(
    String vendor,
    String license,
    String subject,
    String featureText,
    int featureMap,
    OptionalLong licenseSeats,
    long token) {
  static Proof read(Fields f) {
    return new Proof(
        f.text(), f.text(), f.text(), f.text(), f.int32(), Fields.limit(f.uint32(), 0), f.int64());
  }
}
