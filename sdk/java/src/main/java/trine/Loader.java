package trine;

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.NativeLibrary;
import com.sun.jna.Platform;
import java.io.File;
import java.io.IOException;
import java.net.URL;
import java.util.Map;

/** Loads the C library from the jar. It does not search, so another version cannot replace it. */
final class Loader {
  /** RTLD_LAZY. JNA's default also has RTLD_GLOBAL, which would expose this copy to plug-ins. */
  private static final Map<String, ?> OPTIONS =
      Platform.isWindows() ? Map.of() : Map.of(Library.OPTION_OPEN_FLAGS, 1);

  private Loader() {}

  static NativeLibrary load() {
    if (Native.SIZE_T_SIZE != Long.BYTES) {
      throw new UnsatisfiedLinkError("Trine needs a 64-bit JVM");
    }
    String path = System.getProperty("trine.library");
    if (path != null) {
      return open(new File(path));
    }
    String name =
        "/trine/native/" + Platform.RESOURCE_PREFIX + "/" + System.mapLibraryName("trine");
    URL resource = Loader.class.getResource(name);
    if (resource == null) {
      throw new UnsatisfiedLinkError(
          "the Trine jar has no library for "
              + Platform.RESOURCE_PREFIX
              + "; set the system property trine.library to the path of one");
    }
    try {
      File file = Native.extractFromResourcePath(name, Loader.class.getClassLoader());
      try {
        return open(file);
      } finally {
        // Windows cannot delete a loaded library. JNA's next start deletes a file with this marker.
        if (!resource.getProtocol().equals("file") && !file.delete()) {
          new File(file + ".x").createNewFile();
        }
      }
    } catch (IOException cause) {
      var error =
          new UnsatisfiedLinkError(
              "cannot extract the Trine library; set the system property jna.tmpdir to a writable"
                  + " directory");
      error.initCause(cause);
      throw error;
    }
  }

  private static NativeLibrary open(File file) {
    return NativeLibrary.getInstance(file.getAbsolutePath(), OPTIONS);
  }
}
