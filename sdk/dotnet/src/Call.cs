using System.Runtime.ExceptionServices;

namespace Trine;

/// <summary>A blocking C call that a token cancels.</summary>
internal sealed class Call
{
    /// <summary>The innermost call of this thread. C runs callbacks only on the calling thread.</summary>
    [ThreadStatic]
    private static Call? t_current;

    private readonly nint _cancel = Lib.trine_cancel_new();
    private ExceptionDispatchInfo? _callbackFailure;

    public IProgress<QueuePosition>? Queue { get; set; }

    public Action<Approval>? Approve { get; set; }

    public static Task RunAsync(Func<int> function, CancellationToken token) =>
        GetAsync(_ => TrineException.Check(function()), token);

    // Being async makes the task canceled, not faulted, after an OperationCanceledException.
    public static async Task<T> GetAsync<T>(Func<Call, T> body, CancellationToken token) =>
        await Workers.Run(() => Get(body, token)).ConfigureAwait(false);

    public static T Get<T>(Func<Call, T> body, CancellationToken token)
    {
        token.ThrowIfCancellationRequested();
        var (outer, call) = (t_current, new Call());
        try
        {
            Attach(call);
            // Disposing waits for a running trigger, so that it cannot race with the free below.
            using var registration = token.Register(() => Lib.trine_cancel_trigger(call._cancel));
            return body(call);
        }
        catch (ObjectDisposedException closed) when (call._callbackFailure is not null || token.IsCancellationRequested)
        {
            call._callbackFailure?.Throw();
            throw new OperationCanceledException("The call was canceled.", closed.InnerException, token);
        }
        finally
        {
            Attach(outer);
            Lib.trine_cancel_free(call._cancel);
        }
    }

    /// <summary>An exit handler that waits for a thread without a seat must not keep the process alive.</summary>
    public int WaitForSeat(Func<int> function)
    {
        using var timeout = new CancellationTokenSource();
        using var trigger = timeout.Token.Register(() => Lib.trine_cancel_trigger(_cancel));
        using var exit = Host.Exiting.Register(() => timeout.CancelAfter(TimeSpan.FromSeconds(5)));
        return function();
    }

    public static readonly Lib.QueueCallback OnQueue = (position, length, _) =>
        Report(call => call.Queue!.Report(new(position, length)));

    public static readonly Lib.ApprovalCallback OnApproval = (url, code, _) =>
        Report(call => call.Approve!(new(Fields.String(url), Fields.String(code))));

    /// <summary>An exception must not unwind through C. It cancels the call, which then throws it.</summary>
    private static void Report(Action<Call> callback)
    {
        var call = t_current!;
        try
        {
            callback(call);
        }
        catch (Exception failure)
        {
            call._callbackFailure = ExceptionDispatchInfo.Capture(failure);
            Lib.trine_cancel_trigger(call._cancel);
        }
    }

    private static void Attach(Call? call)
    {
        t_current = call;
        Lib.trine_cancel_attach(call?._cancel ?? 0);
    }
}
