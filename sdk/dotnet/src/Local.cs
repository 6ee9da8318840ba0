using static Trine.Arguments;
using static Trine.TrineException;

namespace Trine;

/// <summary>Where the user approves a sign-in.</summary>
/// <param name="Url">The page to open.</param>
/// <param name="Code">The code to show, for the user to compare or type.</param>
public sealed record Approval(string Url, string Code);

/// <summary>
/// Manages this machine's sign-in and node-locked licenses. Seats come from a <see cref="TrineClient"/>,
/// as always.
/// </summary>
/// <param name="Portal">The vendor's URL, for activating and for signing in and out.</param>
public sealed partial record Local(string? Portal = null)
{
    /// <summary>The contents of vendor.root files. With any, calls see and change only those vendors' licenses.</summary>
    public IReadOnlyList<byte[]>? VendorRoots { get; init; }

    /// <summary>A PEM file that replaces the system's CAs.</summary>
    public string? PortalCa { get; init; }

    /// <summary>The mount point of a removable drive to use instead of this machine.</summary>
    public string? Drive { get; init; }

    /// <summary>Signs in with a ticket. Clients created afterwards need no other configuration.</summary>
    public Task SignInAsync(string ticket, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_sign_in(local, Text(ticket), null, 0), cancellationToken);

    /// <summary>
    /// Signs in through the browser, and waits until the user has approved. The callback runs on a
    /// background thread, and must return without waiting for the user.
    /// </summary>
    public Task SignInAsync(Action<Approval> show, CancellationToken cancellationToken = default) =>
        GetAsync((local, call) =>
        {
            call.Approve = show ?? throw new ArgumentNullException(nameof(show));
            return Check(Lib.trine_local_sign_in(local, null, Call.OnApproval, 0));
        }, cancellationToken);

    /// <inheritdoc cref="SignInAsync(Action{Approval}, CancellationToken)"/>
    public Task SignInAsync(Func<Approval, Task> show, CancellationToken cancellationToken = default)
    {
        // Without this overload, an async lambda would be async void, whose exception ends the process.
        NotNull(show);
        return SignInAsync(approval =>
        {
            var shown = show(approval);
            Task.WaitAny([shown], cancellationToken);
            shown.GetAwaiter().GetResult();
        }, cancellationToken);
    }

    /// <summary>Ends the stored sign-in at the portal.</summary>
    public Task SignOutAsync(CancellationToken cancellationToken = default) =>
        RunAsync(Lib.trine_local_sign_out, cancellationToken);

    /// <summary>Joins a site's server with a code. For all users, that needs an administrator's rights.</summary>
    public Task JoinAsync(string code, bool allUsers = false, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_join(local, Text(code), allUsers ? 1u : 0u), cancellationToken);

    /// <summary>Redeems a ticket, installs its licenses, and saves the portal's address.</summary>
    public Task ActivateAsync(string ticket, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_activate(local, Text(ticket)), cancellationToken);

    /// <summary>Activates, and uses a move to free the lost machine of this name, or the only one.</summary>
    public Task ReplaceMachineAsync(string ticket, string? lost = null, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_replace_machine(local, Text(ticket), TextOrNull(lost)), cancellationToken);

    /// <summary>Installs or continues a product's public trial. The email address is optional.</summary>
    public Task StartTrialAsync(string product, string? email = null, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_start_trial(local, Text(product), TextOrNull(email)), cancellationToken);

    /// <summary>Lists the installed licenses by product, valid or not.</summary>
    public Task<IReadOnlyList<LocalLicense>> GetLicensesAsync(CancellationToken cancellationToken = default) =>
        GetAsync((local, _) =>
        {
            Check(Lib.trine_local_status(local, out var list));
            return Fields.List(list, Lib.trine_local_licenses_get, LocalLicense.Read, Lib.trine_local_licenses_free);
        }, cancellationToken);

    /// <summary>Fetches renewals and revocations from the vendor of one product, or from all.</summary>
    public Task SyncAsync(string? product = null, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_sync(local, TextOrNull(product)), cancellationToken);

    /// <summary>Ends a license that is not in use, and frees its activation for another machine.</summary>
    public Task DeactivateAsync(string product, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_deactivate(local, Text(product)), cancellationToken);

    /// <summary>Returns the request to send to the vendor from a machine without a network.</summary>
    public Task<byte[]> RequestAsync(byte[] vendorRoot, CancellationToken cancellationToken = default) =>
        GetAsync((local, _) =>
        {
            Check(Lib.trine_local_request(local, NotNull(vendorRoot), vendorRoot.Length, out var request));
            return Fields.TakeBytes(request);
        }, cancellationToken);

    /// <summary>Installs the vendor's answer to a request.</summary>
    public Task InstallAsync(byte[] answer, CancellationToken cancellationToken = default) =>
        RunAsync(local => Lib.trine_local_install(local, NotNull(answer), answer.Length), cancellationToken);

    /// <summary>Ends a license that is not in use, and returns the receipt to send to the vendor.</summary>
    public Task<byte[]> DeactivateOfflineAsync(string product, CancellationToken cancellationToken = default) =>
        GetAsync((local, _) =>
        {
            Check(Lib.trine_local_deactivate_offline(local, Text(product), out var receipt));
            return Fields.TakeBytes(receipt);
        }, cancellationToken);

    private Task<int> RunAsync(Func<nint, int> function, CancellationToken token) =>
        GetAsync((local, _) => Check(function(local)), token);

    private Task<T> GetAsync<T>(Func<nint, Call, T> body, CancellationToken token) => Call.GetAsync(call =>
    {
        var local = Lib.trine_local_new();
        try
        {
            Set(
                (name, value) => Lib.trine_local_set(local, name, value),
                ("portal", Portal), ("portal_ca", PortalCa), ("drive", Drive));
            Pin(VendorRoots, root => Lib.trine_local_add_vendor_root(local, root, root.Length));
            return body(local, call);
        }
        finally
        {
            Lib.trine_local_free(local);
        }
    }, token);
}
