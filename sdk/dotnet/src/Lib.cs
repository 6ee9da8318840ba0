using System.Runtime.InteropServices;

[assembly: DefaultDllImportSearchPaths(DllImportSearchPath.AssemblyDirectory | DllImportSearchPath.SafeDirectories)]

namespace Trine;

/// <summary>The functions of trine.h. Strings must pass <see cref="Arguments.Text"/> first.</summary>
internal static unsafe partial class Lib
{
    private const string Name = "trine";
    private const StringMarshalling Utf8 = StringMarshalling.Utf8;

    [LibraryImport(Name)]
    public static partial nint trine_version();

    [LibraryImport(Name)]
    public static partial nint trine_error_message();

    [LibraryImport(Name)]
    public static partial nint trine_error_reason();

    [LibraryImport(Name)]
    public static partial nint trine_error_code();

    [LibraryImport(Name)]
    public static partial byte trine_error_outcome_unknown();

    [LibraryImport(Name)]
    public static partial int trine_log_next([MarshalAs(UnmanagedType.U1)] bool wait, out nint record);

    [LibraryImport(Name)]
    public static partial void trine_log_record_free(nint record);

    [LibraryImport(Name)]
    public static partial nint trine_cancel_new();

    [LibraryImport(Name)]
    public static partial void trine_cancel_attach(nint cancel);

    [LibraryImport(Name)]
    public static partial void trine_cancel_trigger(nint cancel);

    [LibraryImport(Name)]
    public static partial void trine_cancel_free(nint cancel);

    [LibraryImport(Name)]
    public static partial nint trine_options_new();

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_options_set(nint options, string name, string value);

    [LibraryImport(Name)]
    public static partial int trine_options_set_timeout_ms(nint options, ulong timeout);

    [LibraryImport(Name)]
    public static partial int trine_options_add_vendor_root(nint options, ReadOnlySpan<byte> root, nint size);

    [LibraryImport(Name)]
    public static partial void trine_options_free(nint options);

    [LibraryImport(Name)]
    public static partial int trine_client_new(nint options, out nint client);

    [LibraryImport(Name)]
    public static partial int trine_client_acquire_all(Handle client, nint request, [Out] nint[] seats, nint length);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_client_consume(Handle client, string product, long units, out long left);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_client_consume_with_id(
        Handle client, string product, long units, string id, out long left);

    [LibraryImport(Name)]
    public static partial int trine_client_products(Handle client, out nint products);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_client_holders(Handle client, string product, out nint holders);

    [LibraryImport(Name)]
    public static partial int trine_client_borrow(Handle client, nint request, ulong period);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_client_extend_borrowed(Handle client, string product, ulong period);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_client_return_borrowed(Handle client, string product);

    [LibraryImport(Name)]
    public static partial void trine_client_close(Handle client);

    [LibraryImport(Name)]
    public static partial void trine_client_free(nint client);

    [LibraryImport(Name)]
    public static partial nint trine_products_get(nint products, nint index);

    [LibraryImport(Name)]
    public static partial void trine_products_free(nint products);

    [LibraryImport(Name)]
    public static partial nint trine_holders_get(nint holders, nint index);

    [LibraryImport(Name)]
    public static partial void trine_holders_free(nint holders);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial nint trine_request_new(string product);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_add_product_with_features(
        nint request, string product, int count, string? version, uint features);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_add_alternative_with_features(
        nint request, string product, int count, string? version, uint features);

    [LibraryImport(Name)]
    public static partial int trine_request_set_count(nint request, int count);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_set_version(nint request, string version);

    [LibraryImport(Name)]
    public static partial int trine_request_set_features(nint request, uint features);

    [LibraryImport(Name)]
    public static partial int trine_request_set_ttl_ms(nint request, ulong ttl);

    [LibraryImport(Name)]
    public static partial int trine_request_set_wait_ms(nint request, ulong wait);

    [LibraryImport(Name)]
    public static partial int trine_request_set_reacquire(nint request, [MarshalAs(UnmanagedType.U1)] bool reacquire);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_set_holder(nint request, string holder);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_set_user(nint request, string user);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_set_machine(nint request, string machine);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_request_set_project(nint request, string project);

    [LibraryImport(Name)]
    public static partial int trine_request_set_release_date(nint request, long seconds);

    [LibraryImport(Name)]
    public static partial int trine_request_on_queue(
        nint request, delegate* unmanaged<int, int, nint, void> callback, nint context);

    [LibraryImport(Name)]
    public static partial void trine_request_free(nint request);

    [LibraryImport(Name)]
    public static partial int trine_seat_check(Handle seat);

    [LibraryImport(Name)]
    public static partial SeatState trine_seat_state(Handle seat);

    [LibraryImport(Name)]
    public static partial int trine_seat_get_info(Handle seat, out nint info);

    [LibraryImport(Name)]
    public static partial void trine_seat_info_free(nint info);

    [LibraryImport(Name)]
    public static partial void trine_seat_report_activity(Handle seat);

    [LibraryImport(Name)]
    public static partial int trine_seat_wait_usable(Handle seat, ulong timeout);

    [LibraryImport(Name)]
    public static partial int trine_seat_wait_lost(Handle seat);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_seat_call(
        Handle seat, string? portal, string function, ReadOnlySpan<byte> input, nint size, out nint output);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_seat_open(Handle seat, string path, out nint reader);

    [LibraryImport(Name)]
    public static partial int trine_seat_release(Handle seat);

    [LibraryImport(Name)]
    public static partial int trine_release(nint seat);

    [LibraryImport(Name)]
    public static partial int trine_reader_read(Handle reader, Span<byte> buffer, nint size, out nint count);

    [LibraryImport(Name)]
    public static partial void trine_reader_free(nint reader);

    [LibraryImport(Name)]
    public static partial void trine_bytes_free(nint bytes);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_borrowed_check(
        string product, ReadOnlySpan<byte> root, nint size, out nint borrowed);

    [LibraryImport(Name)]
    public static partial void trine_borrowed_free(nint borrowed);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_proof_verify(
        ReadOnlySpan<byte> data, nint size, ReadOnlySpan<byte> root, nint rootSize, string product, string? version, out nint proof);

    [LibraryImport(Name)]
    public static partial void trine_proof_free(nint proof);

    [LibraryImport(Name)]
    public static partial nint trine_local_new();

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_set(nint local, string name, string value);

    [LibraryImport(Name)]
    public static partial int trine_local_add_vendor_root(nint local, ReadOnlySpan<byte> root, nint size);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_activate(nint local, string ticket);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_sync(nint local, string? product);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_deactivate(nint local, string product);

    [LibraryImport(Name)]
    public static partial int trine_local_request(nint local, ReadOnlySpan<byte> root, nint size, out nint request);

    [LibraryImport(Name)]
    public static partial int trine_local_install(nint local, ReadOnlySpan<byte> answer, nint size);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_deactivate_offline(nint local, string product, out nint receipt);

    [LibraryImport(Name)]
    public static partial int trine_local_status(nint local, out nint licenses);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_sign_in(
        nint local, string? ticket, delegate* unmanaged<nint, nint, nint, void> callback, nint context);

    [LibraryImport(Name)]
    public static partial int trine_local_sign_out(nint local);

    [LibraryImport(Name, StringMarshalling = Utf8)]
    public static partial int trine_local_join(nint local, string code, uint allUsers);

    [LibraryImport(Name)]
    public static partial void trine_local_free(nint local);

    [LibraryImport(Name)]
    public static partial nint trine_local_licenses_get(nint licenses, nint index);

    [LibraryImport(Name)]
    public static partial void trine_local_licenses_free(nint licenses);
}
