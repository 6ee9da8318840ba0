using System.Runtime.InteropServices;

[assembly: DefaultDllImportSearchPaths(DllImportSearchPath.AssemblyDirectory | DllImportSearchPath.SafeDirectories)]

#pragma warning disable CA2101 // The rule takes UTF-8 for a lossy code page.

namespace Trine;

/// <summary>The functions of trine.h. Strings must pass <see cref="Arguments.Text"/> first.</summary>
internal static class Lib
{
    private const string Name = "trine";
    /// <summary>LPUTF8Str, which .NET Framework has since 4.7, but netstandard2.0 does not name.</summary>
    private const UnmanagedType Utf8 = (UnmanagedType)48;

    static Lib() => Host.FindLibrary();

    public delegate void QueueCallback(int position, int length, nint context);

    public delegate void ApprovalCallback(nint url, nint code, nint context);

    [DllImport(Name)]
    public static extern nint trine_version();

    [DllImport(Name)]
    public static extern nint trine_error_message();

    [DllImport(Name)]
    public static extern nint trine_error_reason();

    [DllImport(Name)]
    public static extern nint trine_error_code();

    [DllImport(Name)]
    public static extern byte trine_error_outcome_unknown();

    [DllImport(Name)]
    public static extern int trine_log_next([MarshalAs(UnmanagedType.U1)] bool wait, out nint record);

    [DllImport(Name)]
    public static extern void trine_log_record_free(nint record);

    [DllImport(Name)]
    public static extern nint trine_cancel_new();

    [DllImport(Name)]
    public static extern void trine_cancel_attach(nint cancel);

    [DllImport(Name)]
    public static extern void trine_cancel_trigger(nint cancel);

    [DllImport(Name)]
    public static extern void trine_cancel_free(nint cancel);

    [DllImport(Name)]
    public static extern nint trine_options_new();

    [DllImport(Name)]
    public static extern int trine_options_set(
        nint options, [MarshalAs(Utf8)] string name, [MarshalAs(Utf8)] string value);

    [DllImport(Name)]
    public static extern int trine_options_set_timeout_ms(nint options, ulong timeout);

    [DllImport(Name)]
    public static extern int trine_options_add_vendor_root(nint options, byte[] root, nint size);

    [DllImport(Name)]
    public static extern void trine_options_free(nint options);

    [DllImport(Name)]
    public static extern int trine_client_new(nint options, out nint client);

    [DllImport(Name)]
    public static extern int trine_client_acquire_all(Handle client, nint request, [Out] nint[] seats, nint length);

    [DllImport(Name)]
    public static extern int trine_client_consume(
        Handle client, [MarshalAs(Utf8)] string product, long units, out long left);

    [DllImport(Name)]
    public static extern int trine_client_consume_with_id(
        Handle client, [MarshalAs(Utf8)] string product, long units, [MarshalAs(Utf8)] string id, out long left);

    [DllImport(Name)]
    public static extern int trine_client_consume_with_proof(
        Handle client, [MarshalAs(Utf8)] string product, long units, [MarshalAs(Utf8)] string? id,
        [MarshalAs(UnmanagedType.U1)] bool required, out long left, [MarshalAs(UnmanagedType.U1)] out bool proved);

    [DllImport(Name)]
    public static extern int trine_client_products(Handle client, out nint products);

    [DllImport(Name)]
    public static extern int trine_client_holders(Handle client, [MarshalAs(Utf8)] string product, out nint holders);

    [DllImport(Name)]
    public static extern int trine_client_borrow(Handle client, nint request, ulong period);

    [DllImport(Name)]
    public static extern int trine_client_extend_borrowed(
        Handle client, [MarshalAs(Utf8)] string product, ulong period);

    [DllImport(Name)]
    public static extern int trine_client_return_borrowed(Handle client, [MarshalAs(Utf8)] string product);

    [DllImport(Name)]
    public static extern void trine_client_close(Handle client);

    [DllImport(Name)]
    public static extern void trine_client_free(nint client);

    [DllImport(Name)]
    public static extern nint trine_products_get(nint products, nint index);

    [DllImport(Name)]
    public static extern void trine_products_free(nint products);

    [DllImport(Name)]
    public static extern nint trine_holders_get(nint holders, nint index);

    [DllImport(Name)]
    public static extern void trine_holders_free(nint holders);

    [DllImport(Name)]
    public static extern nint trine_request_new([MarshalAs(Utf8)] string product);

    [DllImport(Name)]
    public static extern int trine_request_add_product_with_features(
        nint request, [MarshalAs(Utf8)] string product, int count, [MarshalAs(Utf8)] string? version, uint features);

    [DllImport(Name)]
    public static extern int trine_request_add_alternative_with_features(
        nint request, [MarshalAs(Utf8)] string product, int count, [MarshalAs(Utf8)] string? version, uint features);

    [DllImport(Name)]
    public static extern int trine_request_set_count(nint request, int count);

    [DllImport(Name)]
    public static extern int trine_request_set_version(nint request, [MarshalAs(Utf8)] string version);

    [DllImport(Name)]
    public static extern int trine_request_set_features(nint request, uint features);

    [DllImport(Name)]
    public static extern int trine_request_set_ttl_ms(nint request, ulong ttl);

    [DllImport(Name)]
    public static extern int trine_request_set_wait_ms(nint request, ulong wait);

    [DllImport(Name)]
    public static extern int trine_request_set_pause_limit_ms(nint request, ulong limit);

    [DllImport(Name)]
    public static extern int trine_request_set_reacquire(nint request, [MarshalAs(UnmanagedType.U1)] bool reacquire);

    [DllImport(Name)]
    public static extern int trine_request_set_holder(nint request, [MarshalAs(Utf8)] string holder);

    [DllImport(Name)]
    public static extern int trine_request_set_user(nint request, [MarshalAs(Utf8)] string user);

    [DllImport(Name)]
    public static extern int trine_request_set_machine(nint request, [MarshalAs(Utf8)] string machine);

    [DllImport(Name)]
    public static extern int trine_request_set_project(nint request, [MarshalAs(Utf8)] string project);

    [DllImport(Name)]
    public static extern int trine_request_set_release_date(nint request, long seconds);

    [DllImport(Name)]
    public static extern int trine_request_on_queue(
        nint request, QueueCallback callback, nint context);

    [DllImport(Name)]
    public static extern void trine_request_free(nint request);

    [DllImport(Name)]
    public static extern int trine_seat_check(Handle seat);

    [DllImport(Name)]
    public static extern SeatState trine_seat_state(Handle seat);

    [DllImport(Name)]
    public static extern int trine_seat_get_info(Handle seat, out nint info);

    [DllImport(Name)]
    public static extern void trine_seat_info_free(nint info);

    [DllImport(Name)]
    public static extern void trine_seat_report_activity(Handle seat);

    [DllImport(Name)]
    public static extern int trine_seat_wait_usable(Handle seat, ulong timeout);

    [DllImport(Name)]
    public static extern int trine_seat_wait_lost(Handle seat);

    [DllImport(Name)]
    public static extern int trine_seat_call(
        Handle seat, [MarshalAs(Utf8)] string? portal, [MarshalAs(Utf8)] string function, byte[] input, nint size, out nint output);

    [DllImport(Name)]
    public static extern int trine_seat_open(Handle seat, [MarshalAs(Utf8)] string path, out nint reader);

    [DllImport(Name)]
    public static extern int trine_seat_release(Handle seat);

    [DllImport(Name)]
    public static extern int trine_release(nint seat);

    [DllImport(Name)]
    public static extern int trine_reader_read(Handle reader, ref byte buffer, nint size, out nint count);

    [DllImport(Name)]
    public static extern void trine_reader_free(nint reader);

    [DllImport(Name)]
    public static extern void trine_bytes_free(nint bytes);

    [DllImport(Name)]
    public static extern int trine_borrowed_check(
        [MarshalAs(Utf8)] string product, byte[] root, nint size, out nint borrowed);

    [DllImport(Name)]
    public static extern void trine_borrowed_free(nint borrowed);

    [DllImport(Name)]
    public static extern int trine_proof_verify(
        byte[] data, nint size, byte[] root, nint rootSize, [MarshalAs(Utf8)] string product, [MarshalAs(Utf8)] string? version, out nint proof);

    [DllImport(Name)]
    public static extern void trine_proof_free(nint proof);

    [DllImport(Name)]
    public static extern nint trine_local_new();

    [DllImport(Name)]
    public static extern int trine_local_set(nint local, [MarshalAs(Utf8)] string name, [MarshalAs(Utf8)] string value);

    [DllImport(Name)]
    public static extern int trine_local_add_vendor_root(nint local, byte[] root, nint size);

    [DllImport(Name)]
    public static extern int trine_local_activate(nint local, [MarshalAs(Utf8)] string ticket);

    [DllImport(Name)]
    public static extern int trine_local_replace_machine(
        nint local, [MarshalAs(Utf8)] string ticket, [MarshalAs(Utf8)] string? lost);

    [DllImport(Name)]
    public static extern int trine_local_start_trial(
        nint local, [MarshalAs(Utf8)] string product, [MarshalAs(Utf8)] string? email);

    [DllImport(Name)]
    public static extern int trine_local_sync(nint local, [MarshalAs(Utf8)] string? product);

    [DllImport(Name)]
    public static extern int trine_local_deactivate(nint local, [MarshalAs(Utf8)] string product);

    [DllImport(Name)]
    public static extern int trine_local_request(nint local, byte[] root, nint size, out nint request);

    [DllImport(Name)]
    public static extern int trine_local_install(nint local, byte[] answer, nint size);

    [DllImport(Name)]
    public static extern int trine_local_deactivate_offline(
        nint local, [MarshalAs(Utf8)] string product, out nint receipt);

    [DllImport(Name)]
    public static extern int trine_local_status(nint local, out nint licenses);

    [DllImport(Name)]
    public static extern int trine_local_sign_in(
        nint local, [MarshalAs(Utf8)] string? ticket, ApprovalCallback? callback, nint context);

    [DllImport(Name)]
    public static extern int trine_local_sign_out(nint local);

    [DllImport(Name)]
    public static extern int trine_local_join(nint local, [MarshalAs(Utf8)] string code, uint allUsers);

    [DllImport(Name)]
    public static extern void trine_local_free(nint local);

    [DllImport(Name)]
    public static extern nint trine_local_licenses_get(nint licenses, nint index);

    [DllImport(Name)]
    public static extern void trine_local_licenses_free(nint licenses);
}
