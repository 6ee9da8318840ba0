package trine;

import java.time.Duration;

/**
 * One lease. Names that are unknown are empty.
 *
 * @param user the user
 * @param machine the machine
 * @param label the holder's own label
 * @param held the time since the grant
 * @param idle zero unless the seat is idle
 * @param count the number of seats
 * @param borrowed whether the seats are borrowed
 * @param lingering whether the seats are released, but still kept for their user and machine
 */
public record Holder(
    String user,
    String machine,
    String label,
    Duration held,
    Duration idle,
    int count,
    boolean borrowed,
    boolean lingering) {
  static Holder read(Fields f) {
    return new Holder(
        f.text(), f.text(), f.text(), f.duration(), f.duration(), f.int32(), f.bool(), f.bool());
  }
}
