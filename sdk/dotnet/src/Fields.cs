using System.Runtime.InteropServices;
using System.Text;

namespace Trine;

/// <summary>Copies the fields of a C struct, in the order of trine.h. Each is aligned to its size.</summary>
internal sealed unsafe class Fields(nint start)
{
    private int _offset;

    public static T Struct<T>(nint pointer, Func<Fields, T> read, Action<nint> free)
    {
        try
        {
            return read(new Fields(pointer));
        }
        finally
        {
            free(pointer);
        }
    }

    public static IReadOnlyList<T> List<T>(
        nint list, Func<nint, nint, nint> get, Func<Fields, T> read, Action<nint> free)
    {
        List<T> ReadAll(Fields _)
        {
            List<T> items = [];
            while (get(list, items.Count) is not 0 and var item)
            {
                items.Add(read(new Fields(item)));
            }
            return items;
        }
        return Struct(list, ReadAll, free);
    }

    public static byte[] TakeBytes(nint bytes) => Struct(bytes, fields => fields.Bytes(), Lib.trine_bytes_free);

    public static string String(nint text)
    {
        var length = 0;
        while (text != 0 && ((byte*)text)[length] != 0)
        {
            length++;
        }
        return length == 0 ? "" : Encoding.UTF8.GetString((byte*)text, length);
    }

    public static long? Limit(long value, long unlimited) => value == unlimited ? null : value;

    public string Text() => String(Next<nint>());

    public string? OptionalText() => Text() is not "" and var text ? text : null;

    /// <summary>A pointer and a size.</summary>
    public byte[] Bytes()
    {
        var (source, bytes) = (Next<nint>(), new byte[Next<nint>()]);
        if (bytes.Length > 0)
        {
            Marshal.Copy(source, bytes, 0, bytes.Length);
        }
        return bytes;
    }

    public bool Bool() => Next<byte>() != 0;

    public int Int32() => Next<int>();

    public uint UInt32() => Next<uint>();

    public long Int64() => Next<long>();

    public TimeSpan Duration() => Next<ulong>() is < (ulong)(long.MaxValue / TimeSpan.TicksPerMillisecond) and var ms
        ? TimeSpan.FromTicks((long)ms * TimeSpan.TicksPerMillisecond)
        : TimeSpan.MaxValue;

    public DateTimeOffset? Time() => Int64() is not 0 and var time ? DateTimeOffset.FromUnixTimeSeconds(time) : null;

    private T Next<T>() where T : unmanaged
    {
        _offset = (_offset + sizeof(T) - 1) / sizeof(T) * sizeof(T) + sizeof(T);
        return *(T*)(start + _offset - sizeof(T));
    }

    /// <summary>Reads lines of name=value.</summary>
    public static Dictionary<string, string> Pairs(string lines) =>
        lines.Split('\n').Select(line => line.Split(['='], 2)).Where(pair => pair.Length == 2)
            .GroupBy(pair => pair[0]).ToDictionary(same => same.Key, same => same.First()[1]);
}
