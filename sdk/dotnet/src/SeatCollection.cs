using System.Collections.ObjectModel;

namespace Trine;

/// <summary>One seat for each requested product, in order.</summary>
public sealed class SeatCollection : ReadOnlyCollection<Seat>, IDisposable, IAsyncDisposable
{
    internal SeatCollection(Seat[] seats) : base(seats)
    {
    }

    /// <summary>Disposes all of them at the same time.</summary>
    public void Dispose() => Task.WaitAll([.. this.Select(seat => Workers.Run(seat.Dispose))]);

    /// <inheritdoc cref="Dispose"/>
    public ValueTask DisposeAsync() => new(Workers.Run(Dispose));
}
