using Trine;

/// <summary>What the conformance suite cannot express. Run by sdk/tests/e2e/test_sdk_managed.py.</summary>
internal static class HostChecks
{
    private static readonly SeatRequest Waiting = new("single") { Wait = TimeSpan.FromHours(1) };

    /// <summary>Takes the paths of the vendor root and of a protected file.</summary>
    private static async Task Main(string[] args)
    {
        var root = File.ReadAllBytes(args[0]);
        await using var client = new TrineClient(new() { VendorRoots = [root], User = "Zoë 😀" });
        await RejectsWhatTheLibraryWouldMisread(client);
        await CopiesEveryStruct(client, root);
        var seat = client.Acquire("single");
        await EndsQueuedRequests(client);

        var stream = await seat.OpenAsync(args[1]);
        Expect(stream.ReadByte(), 255);
        stream.Dispose();
        stream.Dispose();
        await Fails<ObjectDisposedException>(() => Task.FromResult(stream.ReadByte()));

        var lost = seat.WaitLostAsync();
        await seat.ReleaseAsync();
        Expect((await lost).Reason, "RELEASED");
        Expect(seat.State, SeatState.Lost);
        Console.WriteLine("passed");
    }

    private static async Task RejectsWhatTheLibraryWouldMisread(TrineClient client)
    {
        await Fails<ArgumentNullException>(() => client.AcquireAsync((string)null!));
        await Fails<ArgumentException>(() => client.AcquireAsync("single\0x"));
        await Fails<ArgumentException>(() => client.AcquireAsync(Waiting with { Also = [new("suite")] }));
        await Fails<ArgumentException>(() => client.AcquireAsync(Waiting with { Wait = TimeSpan.MaxValue }));
        await Fails<ArgumentException>(() => Task.FromResult(new TrineClient(new() { VendorRoots = [] })));
    }

    private static async Task CopiesEveryStruct(TrineClient client, byte[] root)
    {
        var request = new SeatRequest("suite", 3, "3") { ReleaseDate = new(2019, 12, 31) };
        var late = request with { ReleaseDate = new(2020, 1, 1) };
        Expect((await Fails<TrineException>(() => client.AcquireAsync(late))).Kind, ErrorKind.Refused);
        await using var seat = await client.AcquireAsync(request);
        var info = seat.Info;
        Expect((info.DisplayName, info.Trial, info.Overdraft, info.InOutage, info.Risk), ("Suite", true, true, false, null));
        var proof = Offline.VerifyProof(info.Proof.Span, root, "suite");
        Expect((proof.LicenseSeats, proof.Token), (2, info.Token));
        var product = (await client.GetProductsAsync()).Single(it => it.Name == "suite");
        Expect((product.Version, product.SeatsUsed, product.UnitsLeft, product.Trial), ("3.1", 3, 10, true));
        await using var single = await client.AcquireAsync(new("single") { Holder = "job", Machine = "pc" });
        var holder = (await client.GetHoldersAsync("single")).Single();
        Expect((holder.User, holder.Machine, holder.Label, holder.Count), ("Zoë 😀", "pc", "job", 1));
    }

    private static async Task EndsQueuedRequests(TrineClient client)
    {
        var throwing = new Listener(() => throw new ArithmeticException());
        await Fails<ArithmeticException>(() => client.AcquireAsync(Waiting with { Progress = throwing }));

        // More waiting calls than the thread pool may have threads. Each listener makes a call of its
        // own, which must not make the outer one deaf to its token.
        var calls = Math.Min(Environment.ProcessorCount + 1, 9);
        Expect(ThreadPool.SetMaxThreads(Environment.ProcessorCount, 1000), true);
        using var cancel = new CancellationTokenSource();
        List<Task> waiting = [];
        while (waiting.Count < calls)
        {
            var queued = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
            var nested = new Listener(() =>
            {
                Fails<TrineException>(() => Task.FromResult(client.Acquire("absent"))).Wait();
                GC.Collect();
                queued.TrySetResult();
            });
            waiting.Add(client.AcquireAsync(Waiting with { Progress = nested }, cancel.Token));
            await queued.Task;
        }
        cancel.Cancel();
        foreach (var call in waiting)
        {
            Expect((await Fails<OperationCanceledException>(() => call)).CancellationToken, cancel.Token);
            Expect(call.IsCanceled, true);
        }
    }

    private static void Expect<T>(T actual, T expected)
    {
        if (!Equals(actual, expected))
        {
            throw new InvalidOperationException($"expected {expected}, got {actual}");
        }
    }

    private static async Task<T> Fails<T>(Func<Task> call) where T : Exception
    {
        try
        {
            await call();
        }
        catch (T failure)
        {
            return failure;
        }
        throw new InvalidOperationException($"expected {typeof(T)}");
    }

    private sealed class Listener(Action action) : IProgress<QueuePosition>
    {
        public void Report(QueuePosition value) => action();
    }
}
