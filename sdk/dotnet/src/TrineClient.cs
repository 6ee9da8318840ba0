using static Trine.Arguments;
using static Trine.TrineException;

namespace Trine;

/// <summary>A thread-safe client of one cluster. A native thread renews its seats.</summary>
/// <remarks>A call that had finished when its token was canceled still returns its result.</remarks>
public partial class TrineClient : IDisposable
{
    private readonly Handle? _handle;

    /// <summary>For a fake in a unit test, which overrides the members that are used.</summary>
    protected TrineClient()
    {
    }

    /// <summary>Reads the credentials and starts the client. It connects on first use.</summary>
    public TrineClient(TrineOptions? options = null)
    {
        _handle = (options ?? new()).NewClient();
        Registry.Add(this);
    }

    /// <summary>The library's version.</summary>
    public static string Version => Fields.String(Lib.trine_version());

    /// <summary>Acquires the request's one product. Canceling leaves the queue.</summary>
    public virtual Task<Seat> AcquireAsync(SeatRequest request, CancellationToken cancellationToken = default) =>
        Call.GetAsync(call => AcquireOne(request, call), cancellationToken);

    /// <summary>Like <see cref="AcquireAsync"/>, but blocks the calling thread.</summary>
    public virtual Seat Acquire(SeatRequest request, CancellationToken cancellationToken = default) =>
        Call.Get(call => AcquireOne(request, call), cancellationToken);

    /// <summary>Acquires all of the request's products or none.</summary>
    public virtual Task<SeatCollection> AcquireAllAsync(SeatRequest request, CancellationToken cancellationToken = default) =>
        Call.GetAsync(call => new SeatCollection(AcquireAll(request, call)), cancellationToken);

    /// <summary>
    /// Consumes pay-per-use units exactly once, and returns the number left. Repeating a call with the
    /// same id within 24 h consumes nothing more.
    /// </summary>
    public virtual Task<long> ConsumeAsync(
        string product, long units, string? id = null, CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            Unsigned(units);
            Check(id is null
                ? Lib.trine_client_consume(Native, Text(product), units, out var left)
                : Lib.trine_client_consume_with_id(Native, Text(product), units, Text(id), out left));
            return left;
        }, cancellationToken);

    /// <summary>
    /// Like <see cref="ConsumeAsync"/>, and also says whether the charge was verified under a pinned root.
    /// Feature levels below 6 give no proof. If one is required, it charges nothing.
    /// </summary>
    public virtual Task<(long UnitsLeft, bool Proved)> ConsumeWithProofAsync(
        string product, long units, string? id = null, bool required = true, CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            Unsigned(units);
            Check(Lib.trine_client_consume_with_proof(
                Native, Text(product), units, id is null ? null : Text(id), required, out var left, out var proved));
            return (left, proved);
        }, cancellationToken);

    /// <summary>Lists the licensed products by name.</summary>
    public virtual Task<IReadOnlyList<Product>> GetProductsAsync(CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            Check(Lib.trine_client_products(Native, out var list));
            return Fields.List(list, Lib.trine_products_get, Product.Read, Lib.trine_products_free);
        }, cancellationToken);

    /// <summary>Lists up to 1,000 leases of a product, oldest first, if the site policy allows it.</summary>
    public virtual Task<IReadOnlyList<Holder>> GetHoldersAsync(string product, CancellationToken cancellationToken = default) =>
        Call.GetAsync(_ =>
        {
            Check(Lib.trine_client_holders(Native, Text(product), out var list));
            return Fields.List(list, Lib.trine_holders_get, Holder.Read, Lib.trine_holders_free);
        }, cancellationToken);

    /// <summary>Borrows the request's one product for offline use on this machine. Does not queue.</summary>
    public virtual Task BorrowAsync(SeatRequest request, TimeSpan period, CancellationToken cancellationToken = default) =>
        Call.GetAsync(call =>
        {
            NotNull(request);
            return request.Send(call, it => Lib.trine_client_borrow(Native, it, Millis(period)));
        }, cancellationToken);

    /// <summary>Makes this machine's borrow last at least the period from now.</summary>
    public virtual Task ExtendBorrowedAsync(string product, TimeSpan period, CancellationToken cancellationToken = default) =>
        Call.RunAsync(
            () => Lib.trine_client_extend_borrowed(Native, Text(product), Millis(period)), cancellationToken);

    /// <summary>Returns a borrowed seat early.</summary>
    public virtual Task ReturnBorrowedAsync(string product, CancellationToken cancellationToken = default) =>
        Call.RunAsync(() => Lib.trine_client_return_borrowed(Native, Text(product)), cancellationToken);

    /// <summary>Ends all calls and releases all seats. Takes up to 5 s if the cluster is unreachable.</summary>
    public virtual void Dispose()
    {
        if (_handle is not null)
        {
            Lib.trine_client_close(_handle);
            Registry.Remove(this);
        }
    }

    private Handle Native => _handle ?? throw new NotImplementedException("The fake does not override this member.");

    private Seat AcquireOne(SeatRequest request, Call call) => request is { Also.Count: > 0 }
        ? throw new ArgumentException("The request has several products; use AcquireAllAsync.", nameof(request))
        : AcquireAll(request, call)[0];

    private Seat[] AcquireAll(SeatRequest request, Call call)
    {
        NotNull(request);
        var seats = new nint[1 + (request.Also?.Count ?? 0)];
        request.Send(call, it => call.WaitForSeat(() => Lib.trine_client_acquire_all(Native, it, seats, seats.Length)));
        return Array.ConvertAll(seats, seat => new Seat(this, seat));
    }
}
