/**
 * Client for the Trine floating-license server. Start with {@link trine.TrineClient}.
 *
 * <p>All classes are thread-safe. An interrupt ends a blocking call with a {@link
 * java.util.concurrent.CancellationException}, and leaves the thread's interrupt status set.
 */
package trine;
