using System.Diagnostics;
using static Trine.Arguments;

namespace Trine;

/// <summary>Whether a seat may be used.</summary>
public enum SeatState
{
    /// <summary>Lost or released. Stop, and acquire a new seat.</summary>
    Lost,
    /// <summary>Continue.</summary>
    Held,
    /// <summary>Renewal is failing, or the seat is revoked or idle. Save your work.</summary>
    AtRisk,
    /// <summary>Stop. The seat is held again if it is renewed or acquired again.</summary>
    Overdue,
}

/// <summary>
/// A thread-safe lease that is renewed until it or its client is disposed, or the process exits.
/// Garbage collection never releases it.
/// </summary>
public sealed class Seat : IDisposable, IAsyncDisposable
{
    private readonly Handle _handle;

    internal Seat(TrineClient client, nint seat)
    {
        Client = client;
        _handle = new Handle(seat, pointer => _ = Lib.trine_release(pointer));
        Registry.Add(this);
    }

    /// <summary>The current state.</summary>
    public SeatState State => Lib.trine_seat_state(_handle);

    /// <summary>Whether <see cref="Check"/> would pass.</summary>
    public bool IsUsable => Lib.trine_seat_check(_handle) == 0;

    /// <summary>What was granted, as of now.</summary>
    public SeatInfo Info
    {
        get
        {
            TrineException.Check(Lib.trine_seat_get_info(_handle, out var info));
            return Fields.Struct(info, SeatInfo.Read, Lib.trine_seat_info_free);
        }
    }

    internal TrineClient Client { get; }

    /// <summary>Throws unless the seat may be used now. Does not block or use the network.</summary>
    public void Check() => TrineException.Check(Lib.trine_seat_check(_handle));

    /// <summary>
    /// Says that the user is working. From the first call on, the site's idle timeout applies: the seat
    /// becomes at risk and then overdue, and the next call acquires it again. Does not block.
    /// </summary>
    public void ReportActivity() => Lib.trine_seat_report_activity(_handle);

    /// <summary>Like <see cref="Check"/>, but waits while the seat is overdue.</summary>
    public Task WaitUsableAsync(CancellationToken cancellationToken = default) =>
        WaitUsableAsync(Timeout.InfiniteTimeSpan, cancellationToken);

    /// <summary>Like <see cref="Check"/>, but waits up to the timeout while the seat is overdue.</summary>
    public Task WaitUsableAsync(TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        var millis = timeout == Timeout.InfiniteTimeSpan ? ulong.MaxValue : Millis(timeout);
        return IsUsable && !cancellationToken.IsCancellationRequested
            ? Task.CompletedTask
            : Call.RunAsync(() => Lib.trine_seat_wait_usable(_handle, millis), cancellationToken);
    }

    /// <summary>Waits until the seat is overdue, lost or released, and returns the cause.</summary>
    public Task<TrineException> WaitLostAsync(CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ => WaitLost(), cancellationToken);

    /// <summary>
    /// Runs a callback on a background thread each time the seat becomes overdue or lost, and at once if
    /// it already is. A release is not reported. The callback may block, and dispose the seat.
    /// </summary>
    public void OnLost(Action<TrineException> callback)
    {
        ArgumentNullException.ThrowIfNull(callback);
        Workers.Run(() =>
        {
            while (WaitLost() is { Reason: not "RELEASED" } loss)
            {
                try
                {
                    callback(loss);
                }
                catch (Exception failure)
                {
                    Trace.TraceError($"Trine: a loss callback failed: {failure}");
                }
                if (Lib.trine_seat_wait_usable(_handle, ulong.MaxValue) != 0 && WaitLost().Reason == loss.Reason)
                {
                    return;
                }
            }
        });
    }

    /// <inheritdoc cref="OnLost(Action{TrineException})"/>
    public void OnLost(Func<TrineException, Task> callback)
    {
        // Without this overload, an async lambda would be async void, whose exception ends the process.
        ArgumentNullException.ThrowIfNull(callback);
        OnLost(loss => callback(loss).GetAwaiter().GetResult());
    }

    /// <summary>Opens a file made by <c>trine vendor protect</c>. The stream cannot seek.</summary>
    public Task<Stream> OpenAsync(string path, CancellationToken cancellationToken = default) =>
        Call.GetAsync<Stream>(_ =>
        {
            TrineException.Check(Lib.trine_seat_open(_handle, Text(path), out var reader));
            return new ProtectedStream(reader);
        }, cancellationToken);

    /// <summary>Runs a remote function. The default portal is TRINE_PORTAL, then the stored sign-in's.</summary>
    public Task<byte[]> CallAsync(
        string function, ReadOnlyMemory<byte> input, string? portal = null,
        CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            TrineException.Check(Lib.trine_seat_call(
                _handle, TextOrNull(portal), Text(function), input.Span, input.Length, out var output));
            return Fields.TakeBytes(output);
        }, cancellationToken);

    /// <summary>Releases the seat, and throws if that fails. It then ends with its TTL. May be repeated.</summary>
    public Task ReleaseAsync() => Workers.Run(Release);

    /// <summary>Releases the seat. A failure is traced, so that it does not replace a block's result.</summary>
    public void Dispose()
    {
        try
        {
            Release();
        }
        catch (TrineException failure)
        {
            Trace.TraceWarning($"Trine: release failed; the seat ends with its TTL: {failure.Message}");
        }
    }

    /// <inheritdoc cref="Dispose"/>
    public ValueTask DisposeAsync() => new(Workers.Run(Dispose));

    private void Release()
    {
        Registry.Remove(this);
        TrineException.Check(Lib.trine_seat_release(_handle));
    }

    private TrineException WaitLost()
    {
        var status = Lib.trine_seat_wait_lost(_handle);
        return new TrineException(status == (int)ErrorKind.SeatLost ? status : TrineException.Check(status));
    }
}
