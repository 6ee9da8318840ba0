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
public partial class Seat : IDisposable
{
    private readonly Handle? _handle;

    /// <summary>For a fake in a unit test, which overrides the members that are used.</summary>
    protected Seat()
    {
    }

    internal Seat(TrineClient client, nint seat)
    {
        Client = client;
        _handle = new Handle(seat, pointer => _ = Lib.trine_release(pointer));
        Registry.Add(this);
    }

    /// <summary>The current state.</summary>
    public virtual SeatState State => Lib.trine_seat_state(Native);

    /// <summary>Whether <see cref="Check"/> would pass.</summary>
    public virtual bool IsUsable => Lib.trine_seat_check(Native) == 0;

    /// <summary>What was granted, as of now.</summary>
    public virtual SeatInfo Info
    {
        get
        {
            TrineException.Check(Lib.trine_seat_get_info(Native, out var info));
            return Fields.Struct(info, SeatInfo.Read, Lib.trine_seat_info_free);
        }
    }

    internal TrineClient? Client { get; }

    /// <summary>Throws unless the seat may be used now. Does not block or use the network.</summary>
    public virtual void Check() => TrineException.Check(Lib.trine_seat_check(Native));

    /// <summary>
    /// Says that the user is working. From the first call on, the site's idle timeout applies: the seat
    /// becomes at risk and then overdue, and the next call acquires it again. Does not block.
    /// </summary>
    public virtual void ReportActivity() => Lib.trine_seat_report_activity(Native);

    /// <summary>Like <see cref="Check"/>, but waits while the seat is overdue.</summary>
    public virtual Task WaitUsableAsync(CancellationToken cancellationToken = default) =>
        WaitUsableAsync(Timeout.InfiniteTimeSpan, cancellationToken);

    /// <summary>Like <see cref="Check"/>, but waits up to the timeout while the seat is overdue.</summary>
    public virtual Task WaitUsableAsync(TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        var millis = timeout == Timeout.InfiniteTimeSpan ? ulong.MaxValue : Millis(timeout);
        return IsUsable && !cancellationToken.IsCancellationRequested
            ? Task.CompletedTask
            : Call.GetAsync(
                call => TrineException.Check(call.WaitForSeat(() => Lib.trine_seat_wait_usable(Native, millis))),
                cancellationToken);
    }

    /// <summary>Waits until the seat is overdue, lost or released, and returns the cause.</summary>
    public virtual Task<TrineException> WaitLostAsync(CancellationToken cancellationToken = default) =>
        Call.GetAsync(call => Loss(call.WaitForSeat(() => Lib.trine_seat_wait_lost(Native))), cancellationToken);

    /// <summary>
    /// Runs a callback on a background thread each time the seat becomes overdue or lost, and at once if
    /// it already is; <see cref="State"/> tells which. A release is not reported. The callback may block,
    /// and dispose the seat.
    /// </summary>
    public virtual void OnLost(Action<TrineException> callback)
    {
        NotNull(callback);
        Workers.Run(() =>
        {
            do
            {
                var pause = WaitLost();
                if (State == SeatState.Lost)
                {
                    break;
                }
                Report(pause, callback);
            }
            while (Lib.trine_seat_wait_usable(Native, ulong.MaxValue) == 0);
            if (WaitLost() is { Reason: not "RELEASED" } loss)
            {
                Report(loss, callback);
            }
        });
    }

    /// <inheritdoc cref="OnLost(Action{TrineException})"/>
    public virtual void OnLost(Func<TrineException, Task> callback)
    {
        // Without this overload, an async lambda would be async void, whose exception ends the process.
        NotNull(callback);
        OnLost(loss => callback(loss).GetAwaiter().GetResult());
    }

    /// <summary>Opens a file made by <c>trine vendor protect</c>. The stream cannot seek.</summary>
    public virtual Task<Stream> OpenAsync(string path, CancellationToken cancellationToken = default) =>
        Call.GetAsync<Stream>(_ =>
        {
            TrineException.Check(Lib.trine_seat_open(Native, Text(path), out var reader));
            return new ProtectedStream(reader);
        }, cancellationToken);

    /// <summary>Runs a remote function. The default portal is TRINE_PORTAL, then the stored sign-in's.</summary>
    public virtual Task<byte[]> CallAsync(
        string function, byte[] input, string? portal = null,
        CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            TrineException.Check(Lib.trine_seat_call(
                Native, TextOrNull(portal), Text(function), input ?? [], input?.Length ?? 0, out var output));
            return Fields.TakeBytes(output);
        }, cancellationToken);

    /// <summary>Releases the seat, and throws if that fails. It then ends with its TTL. May be repeated.</summary>
    public virtual Task ReleaseAsync() => Workers.Run(Release);

    /// <summary>Releases the seat. A failure is traced, so that it does not replace a block's result.</summary>
    public virtual void Dispose()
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

    private Handle Native => _handle ?? throw new NotImplementedException("The fake does not override this member.");

    private static void Report(TrineException loss, Action<TrineException> callback)
    {
        try
        {
            callback(loss);
        }
        catch (Exception failure)
        {
            Trace.TraceError($"Trine: a loss callback failed: {failure}");
        }
    }

    private void Release()
    {
        Registry.Remove(this);
        TrineException.Check(_handle is null ? 0 : Lib.trine_seat_release(_handle));
    }

    private TrineException WaitLost() => Loss(Lib.trine_seat_wait_lost(Native));

    private static TrineException Loss(int status) =>
        new(status == (int)ErrorKind.SeatLost ? status : TrineException.Check(status));
}
