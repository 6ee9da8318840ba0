package trine;

import static java.util.Objects.requireNonNull;
import static trine.Arguments.text;
import static trine.Lib.LIB;
import static trine.TrineException.check;

import com.sun.jna.Pointer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import java.util.function.ToIntBiFunction;
import java.util.function.ToIntFunction;

/**
 * Manages this machine's sign-in and node-locked licenses. Seats come from a {@link TrineClient},
 * as always. It is immutable, and each {@code with} method returns a changed copy.
 */
public final class Local {
  private final Map<String, byte[]> settings;
  private final List<byte[]> roots;

  /** Shows the user where to approve a sign-in. An exception ends the sign-in. */
  @FunctionalInterface
  public interface ApprovalListener {
    /** Shows the page and the code, and returns without waiting for the user. */
    void show(String url, String code);
  }

  /** Uses this machine, and the portals that earlier calls saved. */
  public Local() {
    this(Map.of(), List.of());
  }

  private Local(Map<String, byte[]> settings, List<byte[]> roots) {
    this.settings = settings;
    this.roots = roots;
  }

  /** Adds the contents of a vendor.root file. Calls see and change only such vendors' licenses. */
  public Local withVendorRoot(byte[] root) {
    var changed = new ArrayList<>(roots);
    changed.add(requireNonNull(root, "root").clone());
    return new Local(settings, changed);
  }

  /** Sets the vendor's URL, for {@link #activate} and for signing in and out. */
  public Local withPortal(String url) {
    return with("portal", url);
  }

  /** Sets a PEM file that replaces the system's CAs. */
  public Local withPortalCa(Path file) {
    return with("portal_ca", file.toString());
  }

  /** Sets a removable drive to use instead of this machine. */
  public Local withDrive(Path mountPoint) {
    return with("drive", mountPoint.toString());
  }

  /** Signs in with a ticket. Clients built afterwards need no other configuration. */
  public void signIn(String ticket) {
    run(local -> LIB.trine_local_sign_in(local, text("ticket", ticket), null, null));
  }

  /** Signs in through the browser, and waits until the user has approved. */
  public void signIn(ApprovalListener listener) {
    requireNonNull(listener, "listener");
    get(
        (local, call) -> {
          Lib.ApprovalCallback callback =
              (url, code, context) ->
                  call.report(() -> listener.show(Fields.string(url), Fields.string(code)));
          check(LIB.trine_local_sign_in(local, null, call.keep(callback), null));
          return null;
        });
  }

  /** Joins a site's server with a code. For all users, that needs an administrator's rights. */
  public void join(String code, boolean allUsers) {
    run(local -> LIB.trine_local_join(local, text("code", code), allUsers ? 1 : 0));
  }

  /** Ends the stored sign-in at the portal. */
  public void signOut() {
    run(LIB::trine_local_sign_out);
  }

  /** Redeems a ticket, installs its licenses, and saves the portal's address. */
  public void activate(String ticket) {
    run(local -> LIB.trine_local_activate(local, text("ticket", ticket)));
  }

  /** Activates, and uses a move to free the named machine, or with null the only one. */
  public void replaceMachine(String ticket, String lost) {
    byte[] given = lost == null ? null : text("lost", lost);
    run(local -> LIB.trine_local_replace_machine(local, text("ticket", ticket), given));
  }

  /** Installs or continues a product's public trial. The email address may be null. */
  public void startTrial(String product, String email) {
    byte[] given = email == null ? null : text("email", email);
    run(local -> LIB.trine_local_start_trial(local, text("product", product), given));
  }

  /** Lists the installed licenses by product, valid or not. */
  public List<LocalLicense> licenses() {
    return get(
        (local, call) ->
            Fields.list(
                out -> LIB.trine_local_status(local, out),
                LIB::trine_local_licenses_get,
                LocalLicense::read,
                LIB::trine_local_licenses_free));
  }

  /** Fetches renewals and revocations from all vendors. */
  public void sync() {
    run(local -> LIB.trine_local_sync(local, null));
  }

  /** Fetches renewals and revocations from the vendor of one product. */
  public void sync(String product) {
    run(local -> LIB.trine_local_sync(local, text("product", product)));
  }

  /** Ends a license that is not in use, and frees its activation for another machine. */
  public void deactivate(String product) {
    run(local -> LIB.trine_local_deactivate(local, text("product", product)));
  }

  /** Returns the request to send to the vendor from a machine without a network. */
  public byte[] request(byte[] vendorRoot) {
    requireNonNull(vendorRoot, "vendorRoot");
    return bytes(
        (local, out) -> LIB.trine_local_request(local, vendorRoot, vendorRoot.length, out));
  }

  /** Installs the vendor's answer to a request. */
  public void install(byte[] answer) {
    requireNonNull(answer, "answer");
    run(local -> LIB.trine_local_install(local, answer, answer.length));
  }

  /** Ends a license that is not in use, and returns the receipt to send to the vendor. */
  public byte[] deactivateOffline(String product) {
    return bytes(
        (local, out) -> LIB.trine_local_deactivate_offline(local, text("product", product), out));
  }

  private Local with(String name, String value) {
    var changed = new HashMap<>(settings);
    changed.put(name, text(name, value));
    return new Local(changed, roots);
  }

  private void run(ToIntFunction<Pointer> function) {
    get(
        (local, call) -> {
          check(function.applyAsInt(local));
          return null;
        });
  }

  private byte[] bytes(ToIntBiFunction<Pointer, long[]> function) {
    return get(
        (local, call) ->
            Fields.struct(
                out -> function.applyAsInt(local, out), Fields::bytes, LIB::trine_bytes_free));
  }

  private <T> T get(BiFunction<Pointer, Call, T> body) {
    return Call.get(
        call -> {
          Pointer local = LIB.trine_local_new();
          Log.begin();
          try {
            settings.forEach(
                (name, value) -> check(LIB.trine_local_set(local, text("name", name), value)));
            roots.forEach(root -> check(LIB.trine_local_add_vendor_root(local, root, root.length)));
            return body.apply(local, call);
          } finally {
            LIB.trine_local_free(local);
            Log.end();
          }
        });
  }
}
