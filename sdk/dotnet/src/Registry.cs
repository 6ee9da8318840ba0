using System.Runtime.CompilerServices;

namespace Trine;

/// <summary>Keeps held seats from being collected, and releases them when the process exits.</summary>
internal static class Registry
{
    private static readonly ConditionalWeakTable<TrineClient, object?> Open = [];
    private static readonly HashSet<Seat> Held = [];

    // In parallel, because each client waits up to 5 s for an unreachable cluster.
    static Registry() => AppDomain.CurrentDomain.ProcessExit +=
        (_, _) => Task.WaitAll([.. Open.Select(entry => entry.Key.DisposeAsync().AsTask())]);

    public static void Add(TrineClient client) => Open.Add(client, null);

    public static void Add(Seat seat)
    {
        lock (Held)
        {
            if (Open.TryGetValue(seat.Client, out _))
            {
                Held.Add(seat);
            }
        }
    }

    public static void Remove(TrineClient client)
    {
        lock (Held)
        {
            Open.Remove(client);
            Held.RemoveWhere(seat => seat.Client == client);
        }
    }

    public static void Remove(Seat seat)
    {
        lock (Held)
        {
            Held.Remove(seat);
        }
    }
}
