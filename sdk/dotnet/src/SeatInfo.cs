namespace Trine;

/// <summary>A snapshot of a seat.</summary>
public sealed partial record SeatInfo()
{
    /// <summary>The product, in lower case.</summary>
    public string Product { get; init; } = "";

    /// <summary>The product in the vendor's spelling.</summary>
    public string DisplayName { get; init; } = "";

    /// <summary>The license id.</summary>
    public string License { get; init; } = "";

    /// <summary>The vendor's feature text.</summary>
    public string FeatureText { get; init; } = "";

    /// <summary>The vendor's feature bits.</summary>
    public uint FeatureMap { get; init; }

    /// <summary>The number of seats.</summary>
    public int Count { get; init; }

    /// <summary>The fencing token, which also names the seat to operators.</summary>
    public long Token { get; init; }

    /// <summary>How long the seat stays usable without another renewal.</summary>
    public TimeSpan Remaining { get; init; }

    /// <summary>When the license ends; null for never.</summary>
    public DateTimeOffset? Ends { get; init; }

    /// <summary>Whether the license is a trial.</summary>
    public bool Trial { get; init; }

    /// <summary>Whether the seat exceeds the purchased number.</summary>
    public bool Overdraft { get; init; }

    /// <summary>Whether the license is in emergency mode.</summary>
    public bool Emergency { get; init; }

    /// <summary>Whether the seat is borrowed.</summary>
    public bool Borrowed { get; init; }

    /// <summary>Whether the seat is running on the vendor's outage tolerance.</summary>
    public bool InOutage { get; init; }

    /// <summary>Why the seat is at risk, such as SEAT_IDLE; null in other states.</summary>
    public string? Risk { get; init; }

    /// <summary>The specific cause of the risk, or else the same as <see cref="Risk"/>.</summary>
    public string? RiskCode { get; init; }

    /// <summary>The customer's name; may be empty.</summary>
    public string Licensee { get; init; } = "";

    /// <summary>The vendor's custom fields.</summary>
    public IReadOnlyDictionary<string, string> CustomFields
    {
        get => Fields.Pairs(FieldLines);
        init => FieldLines = string.Concat(value.Select(it => $"{it.Key}={it.Value}\n"));
    }

    /// <summary>The last valid day in UTC; null for never.</summary>
    public DateTime? ValidThrough => Ends?.UtcDateTime.AddSeconds(-1).Date;

    // Text, so that records with equal fields are equal.
    private string FieldLines { get; init; } = "";

    private ArraySegment<byte> ProofBytes { get; init; }

    /// <summary>The latest verified proof; empty unless a vendor root is pinned.</summary>
    public byte[] GetProof() => ProofBytes.Count == 0 ? [] : ProofBytes.ToArray();

    /// <summary>In the order of trine.h.</summary>
    internal static SeatInfo Read(Fields f) => new()
    {
        Product = f.Text(),
        DisplayName = f.Text(),
        License = f.Text(),
        FeatureText = f.Text(),
        FeatureMap = f.UInt32(),
        Count = f.Int32(),
        Token = f.Int64(),
        Remaining = f.Duration(),
        Ends = f.Time(),
        ProofBytes = new(f.Bytes()),
        Trial = f.Bool(),
        Overdraft = f.Bool(),
        Emergency = f.Bool(),
        Borrowed = f.Bool(),
        InOutage = f.Bool(),
        Risk = f.OptionalText(),
        RiskCode = f.OptionalText(),
        Licensee = f.Text(),
        FieldLines = f.Text(),
    };
}
