using static Trine.Arguments;
using static Trine.TrineException;

namespace Trine;

/// <summary>Seats of one product.</summary>
/// <param name="Product">The product name.</param>
/// <param name="Count">The number of seats.</param>
/// <param name="Version">Such as 2.1 or 2.1.4, checked against the license's version limit.</param>
public sealed record Item(string Product, int Count = 1, string? Version = null)
{
    /// <summary>The feature bits that the license must have.</summary>
    public uint Features { get; init; }
}

/// <summary>A place in the queue.</summary>
/// <param name="Position">The position, counted from 1.</param>
/// <param name="Length">The number of waiting requests.</param>
public readonly record struct QueuePosition(int Position, int Length);

/// <summary>A reusable request for seats.</summary>
/// <param name="Product">The first product.</param>
/// <param name="Count">Its number of seats.</param>
/// <param name="Version">Such as 2.1 or 2.1.4, checked against the license's version limit.</param>
public sealed partial record SeatRequest(string Product, int Count = 1, string? Version = null)
{
    /// <summary>The feature bits that the first product's license must have.</summary>
    public uint Features { get; init; }

    /// <summary>More products, up to 64 in all, for <see cref="TrineClient.AcquireAllAsync"/>.</summary>
    public IReadOnlyList<Item> Also { get; init; } = [];

    /// <summary>Up to 7 products to take instead, in order of preference.</summary>
    public IReadOnlyList<Item> Alternatives { get; init; } = [];

    /// <summary>How long to queue: under 24 h.</summary>
    public TimeSpan Wait { get; init; }

    /// <summary>How long a seat stays taken after a crash: 1 s to 24 h, 30 s by default.</summary>
    public TimeSpan? Ttl { get; init; }

    /// <summary>Whether a seat may come back from a pause with other features.</summary>
    public bool Reacquire { get; init; }

    /// <summary>How long a seat may be overdue before it is lost. There is no limit by default.</summary>
    public TimeSpan? PauseLimit { get; init; }

    /// <summary>The label that operators see: up to 128 bytes.</summary>
    public string? Holder { get; init; }

    /// <summary>The claimed user, in place of the client's.</summary>
    public string? User { get; init; }

    /// <summary>The claimed machine, in place of the client's.</summary>
    public string? Machine { get; init; }

    /// <summary>What the use is charged to, in place of the client's project.</summary>
    public string? Project { get; init; }

    /// <summary>When this build was released, which the license's maintenance period must cover.</summary>
    public DateTimeOffset? ReleaseTime { get; init; }

    /// <summary>Receives each new queue position.</summary>
    public IProgress<QueuePosition>? Progress { get; init; }

    /// <summary>Requests one seat of a product, without waiting.</summary>
    public static implicit operator SeatRequest(string product) => new(product);

    /// <summary>Builds the C request and passes it to a function.</summary>
    internal int Send(Call call, Func<nint, int> function)
    {
        var request = Lib.trine_request_new(Text(Product));
        try
        {
            Fill(request, call);
            return Check(function(request));
        }
        finally
        {
            Lib.trine_request_free(request);
        }
    }

    private void Fill(nint request, Call call)
    {
        void Set(Func<nint, string, int> setter, string name, string? value) =>
            Check(value is null ? 0 : setter(request, Text(value, name)));

        void Add(Func<nint, string, int, string?, uint, int> adder, string name, IReadOnlyList<Item> items)
        {
            NotNull(items, name);
            foreach (var item in items)
            {
                NotNull(item, name);
                Check(adder(request, Text(item.Product), Unsigned(item.Count), TextOrNull(item.Version), item.Features));
            }
        }

        Check(Lib.trine_request_set_count(request, Unsigned(Count)));
        Check(Lib.trine_request_set_features(request, Features));
        Check(Lib.trine_request_set_wait_ms(request, Millis(Wait)));
        Check(Lib.trine_request_set_reacquire(request, Reacquire));
        Add(Lib.trine_request_add_product_with_features, nameof(Also), Also);
        Add(Lib.trine_request_add_alternative_with_features, nameof(Alternatives), Alternatives);
        Set(Lib.trine_request_set_version, nameof(Version), Version);
        Set(Lib.trine_request_set_holder, nameof(Holder), Holder);
        Set(Lib.trine_request_set_user, nameof(User), User);
        Set(Lib.trine_request_set_machine, nameof(Machine), Machine);
        Set(Lib.trine_request_set_project, nameof(Project), Project);
        if (PauseLimit is { } limit)
        {
            Check(Lib.trine_request_set_pause_limit_ms(request, Millis(limit, nameof(PauseLimit))));
        }
        if (Ttl is { } ttl)
        {
            Check(Lib.trine_request_set_ttl_ms(request, Millis(ttl, nameof(Ttl))));
        }
        if (ReleaseTime is { } time)
        {
            Check(Lib.trine_request_set_release_date(request, time.ToUnixTimeSeconds()));
        }
        if (Progress is not null)
        {
            call.Queue = Progress;
            Check(Lib.trine_request_on_queue(request, Call.OnQueue, 0));
        }
    }
}
