package trine;

import static java.util.stream.Collectors.toUnmodifiableMap;

import com.sun.jna.Pointer;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.ToIntFunction;

/** Copies the fields of a C struct, in the order of trine.h. Each is aligned to its size. */
final class Fields {
  private final Pointer struct;
  private long offset;

  private Fields(Pointer struct) {
    this.struct = struct;
  }

  /** Calls a function with one output, and returns that. */
  static long output(ToIntFunction<long[]> function) {
    long[] output = new long[1];
    TrineException.check(function.applyAsInt(output));
    return output[0];
  }

  static <T> T struct(
      ToIntFunction<long[]> function, Function<Fields, T> read, Consumer<Pointer> free) {
    return take(output(function), read, free);
  }

  static <T> T take(long address, Function<Fields, T> read, Consumer<Pointer> free) {
    var struct = new Pointer(address);
    try {
      return read.apply(new Fields(struct));
    } finally {
      free.accept(struct);
    }
  }

  static <T> List<T> list(
      ToIntFunction<long[]> function,
      BiFunction<Pointer, Integer, Pointer> get,
      Function<Fields, T> read,
      Consumer<Pointer> free) {
    Function<Fields, List<T>> readAll =
        list -> {
          var items = new ArrayList<T>();
          for (Pointer item; (item = get.apply(list.struct, items.size())) != null; ) {
            items.add(read.apply(new Fields(item)));
          }
          return List.copyOf(items);
        };
    return struct(function, readAll, free);
  }

  static String string(Pointer text) {
    return text.getString(0, "UTF-8");
  }

  String text() {
    return string(struct.getPointer(next(8)));
  }

  Optional<String> optionalText() {
    return Optional.of(text()).filter(text -> !text.isEmpty());
  }

  /** A pointer and a size. */
  byte[] bytes() {
    Pointer data = struct.getPointer(next(8));
    int size = Math.toIntExact(int64());
    return size == 0 ? new byte[0] : data.getByteArray(0, size);
  }

  boolean bool() {
    return struct.getByte(next(1)) != 0;
  }

  int int32() {
    return struct.getInt(next(4));
  }

  long uint32() {
    return Integer.toUnsignedLong(int32());
  }

  long int64() {
    return struct.getLong(next(8));
  }

  Duration duration() {
    return Duration.ofMillis(int64());
  }

  Optional<Instant> time() {
    return Optional.of(int64()).filter(seconds -> seconds != 0).map(Instant::ofEpochSecond);
  }

  static OptionalLong limit(long value, long unlimited) {
    return value == unlimited ? OptionalLong.empty() : OptionalLong.of(value);
  }

  private long next(int size) {
    offset = (offset + size - 1) / size * size + size;
    return offset - size;
  }

  /** Reads lines of name=value. */
  Map<String, String> pairs() {
    var pairs = text().lines().map(line -> line.split("=", 2)).filter(it -> it.length == 2);
    return pairs.collect(toUnmodifiableMap(it -> it[0], it -> it[1], (first, other) -> first));
  }
}
