// Copies of the structs of trine.h, with their fields in the same order.

namespace Trine;

/// <summary>The sum of one product's licenses.</summary>
/// <param name="Name">The name, in lower case.</param>
/// <param name="DisplayName">The name in the vendor's spelling.</param>
/// <param name="State">"serving", or why the product is not served, such as "expired".</param>
/// <param name="Version">The highest licensed version; null for any.</param>
/// <param name="SeatsTotal">Licensed seats; null for unlimited.</param>
/// <param name="SeatsUsed">Seats in use.</param>
/// <param name="SeatsFree">Seats not in use, including reserved ones; null for unlimited.</param>
/// <param name="UnitsLeft">Pay-per-use units left; 0 without a counter.</param>
/// <param name="BorrowMax">The longest borrow; zero if seats cannot be borrowed.</param>
/// <param name="Ends">The end date; null for never.</param>
/// <param name="Queue">The number of waiting requests.</param>
/// <param name="Trial">Whether the license is a trial.</param>
/// <param name="Emergency">Whether the license is in emergency mode.</param>
public sealed record Product(
    string Name, string DisplayName, string State, string? Version, long? SeatsTotal, long SeatsUsed,
    long? SeatsFree, long UnitsLeft, TimeSpan BorrowMax, DateTimeOffset? Ends, int Queue, bool Trial,
    bool Emergency)
{
    internal static Product Read(Fields f) => new(
        f.Text(), f.Text(), f.Text(), f.OptionalText(), Fields.Limit(f.Int64(), -1), f.Int64(),
        Fields.Limit(f.Int64(), -1), f.Int64(), f.Duration(), f.Time(), f.Int32(), f.Bool(), f.Bool());
}

/// <summary>One lease. Names that are unknown are empty.</summary>
/// <param name="User">The user.</param>
/// <param name="Machine">The machine.</param>
/// <param name="Label">The holder's own label.</param>
/// <param name="Held">The time since the grant.</param>
/// <param name="Idle">Zero unless the seat is idle.</param>
/// <param name="Count">The number of seats.</param>
/// <param name="Borrowed">Whether the seats are borrowed.</param>
/// <param name="Lingering">Whether the seats are released, but still kept for their user and machine.</param>
public sealed record Holder(
    string User, string Machine, string Label, TimeSpan Held, TimeSpan Idle, int Count, bool Borrowed,
    bool Lingering)
{
    internal static Holder Read(Fields f) => new(
        f.Text(), f.Text(), f.Text(), f.Duration(), f.Duration(), f.Int32(), f.Bool(), f.Bool());
}

/// <summary>A valid borrowed seat on this machine.</summary>
/// <param name="Ends">When it ends.</param>
/// <param name="Remaining">The time left.</param>
/// <param name="Count">The number of seats.</param>
/// <param name="FeatureMap">The vendor's feature bits.</param>
/// <param name="FeatureText">The vendor's feature text.</param>
public sealed record Borrowed(
    DateTimeOffset Ends, TimeSpan Remaining, int Count, uint FeatureMap, string FeatureText)
{
    internal static Borrowed Read(Fields f) => new(
        DateTimeOffset.FromUnixTimeSeconds(f.Int64()), f.Duration(), f.Int32(), f.UInt32(), f.Text());
}

/// <summary>What a verified proof states.</summary>
/// <param name="Vendor">The vendor's name.</param>
/// <param name="License">The license id.</param>
/// <param name="Subject">The identity that was granted the seat.</param>
/// <param name="FeatureText">The vendor's feature text.</param>
/// <param name="FeatureMap">The vendor's feature bits.</param>
/// <param name="LicenseSeats">The seats of the whole license; null for unlimited.</param>
/// <param name="Token">The fencing token.</param>
public sealed record Proof(
    string Vendor, string License, string Subject, string FeatureText, uint FeatureMap, long? LicenseSeats,
    long Token)
{
    internal static Proof Read(Fields f) => new(
        f.Text(), f.Text(), f.Text(), f.Text(), f.UInt32(), Fields.Limit(f.UInt32(), 0), f.Int64());
}

/// <summary>A node-locked license, for display.</summary>
/// <param name="Product">The product, in lower case; empty for a damaged file.</param>
/// <param name="License">The license id.</param>
/// <param name="Vendor">The vendor's name.</param>
/// <param name="Reason">Why it does not serve, such as CONTACT_OVERDUE; null if it does.</param>
/// <param name="Problem">The same for people.</param>
/// <param name="UnitsLeft">Pay-per-use units left; 0 without a counter.</param>
/// <param name="Ends">The end date; null for never.</param>
/// <param name="ContactDue">When it stops serving without a sync; null for never.</param>
/// <param name="Seats">How many instances may run at once; null for unlimited.</param>
/// <param name="SeatsUsed">How many run now.</param>
/// <param name="Trial">Whether the license is a trial.</param>
/// <param name="OnDrive">Whether it is bound to a drive instead of this machine.</param>
public sealed record LocalLicense(
    string Product, string License, string Vendor, string? Reason, string? Problem, long UnitsLeft,
    DateTimeOffset? Ends, DateTimeOffset? ContactDue, long? Seats, int SeatsUsed, bool Trial, bool OnDrive)
{
    /// <summary>The specific cause of the problem, or else its reason.</summary>
    public string? Code { get; init; } = Reason;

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

    internal static LocalLicense Read(Fields f) => new(
        f.Text(), f.Text(), f.Text(), f.OptionalText(), f.OptionalText(), f.Int64(), f.Time(), f.Time(),
        Fields.Limit(f.UInt32(), uint.MaxValue), f.Int32(), f.Bool(), f.Bool())
    { Code = f.OptionalText(), Licensee = f.Text(), FieldLines = f.Text() };
}
