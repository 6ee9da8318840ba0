package trine;

import com.sun.jna.Pointer;
import java.lang.ref.Cleaner;
import java.util.function.Consumer;

/**
 * A C object that is freed when it becomes unreachable. The argument of a running native method is
 * reachable, so no call can use a freed object.
 */
final class Handle extends Pointer {
  private static final Cleaner CLEANER = Cleaner.create();

  private final Cleaner.Cleanable cleanable;

  Handle(long address, Consumer<Pointer> free) {
    super(address);
    cleanable = CLEANER.register(this, () -> free.accept(new Pointer(address)));
  }

  /** Frees the object now. The caller must exclude all other use. */
  void free() {
    cleanable.clean();
  }
}
