package trine;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.sun.jna.Function;
import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.NativeLibrary;
import com.sun.jna.Platform;
import com.sun.jna.Pointer;
import java.io.File;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;

/** Loads the C library from the jar. It does not search, so another version cannot replace it. */
final class Loader {
  private static final int RTLD_LAZY = 1;
  private static final int RTLD_NODELETE = Platform.isMac() ? 0x80 : 0x1000;

  /** JNA's default has RTLD_GLOBAL, which would expose this copy to plug-ins. */
  private static final Map<String, ?> OPTIONS =
      Platform.isWindows()
          ? Map.of()
          : Map.of(Library.OPTION_OPEN_FLAGS, RTLD_LAZY | RTLD_NODELETE);

  private static final Map<String, Function> FUNCTIONS = new HashMap<>();

  private Loader() {}

  /**
   * Implements an interface with the library's functions. JNA's own mappings would keep the class
   * loader in memory: native methods by global references, and an open library by a cleaner thread.
   * So JNA's object is closed, and the library stays in the process.
   */
  @SuppressWarnings("deprecation") // A host may provide a JNA before 5.12, which lacks close().
  static <T> T bind(Class<T> type) {
    NativeLibrary library = load();
    for (var method : type.getMethods()) {
      FUNCTIONS.put(method.getName(), Function.getFunction(library.getFunction(method.getName())));
    }
    boolean stays = true;
    if (Platform.isWindows()) {
      // The unusual option keeps other users of JNA from sharing the object that is closed.
      var system = NativeLibrary.getInstance("kernel32", Map.of(Trine.NAME, type));
      Object[] path = {(library.getFile() + "\0").toCharArray()};
      stays = system.getFunction("LoadLibraryW").invokePointer(path) != null;
      system.dispose();
    }
    if (stays) {
      library.dispose();
    }
    InvocationHandler call =
        (proxy, method, arguments) ->
            FUNCTIONS.get(method.getName()).invoke(method.getReturnType(), arguments);
    return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, call));
  }

  /**
   * Has the process call a library function when it exits. Returns false on Windows, whose exit
   * handlers take no argument.
   */
  static boolean callAtExit(String function, Pointer argument) {
    Object[] arguments = {FUNCTIONS.get(function), argument, null};
    return !Platform.isWindows()
        && NativeLibrary.getProcess().getFunction("__cxa_atexit").invokeInt(arguments) == 0;
  }

  private static NativeLibrary load() {
    if (Native.SIZE_T_SIZE != Long.BYTES) {
      throw new UnsatisfiedLinkError("Trine needs a 64-bit JVM");
    }
    String path = System.getProperty(Trine.NAME + ".library");
    if (path != null) {
      return open(new File(path));
    }
    String platform = Platform.RESOURCE_PREFIX + (usesMusl() ? "-musl" : "");
    String directory = "/" + Loader.class.getPackageName().replace('.', '/') + "/native/";
    String name = directory + platform + "/" + System.mapLibraryName(Trine.NAME);
    URL resource = Loader.class.getResource(name);
    if (resource == null) {
      throw new UnsatisfiedLinkError(
          "the Trine jar has no library for "
              + platform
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

  private static boolean usesMusl() {
    try {
      return Platform.isLinux()
          && Files.readString(Path.of("/proc/self/maps"), ISO_8859_1).contains("/ld-musl-");
    } catch (IOException withoutProc) {
      return false;
    }
  }

  private static NativeLibrary open(File file) {
    return NativeLibrary.getInstance(file.getAbsolutePath(), OPTIONS);
  }
}
