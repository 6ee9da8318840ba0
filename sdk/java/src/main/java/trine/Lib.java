package trine;

import com.sun.jna.Callback;
import com.sun.jna.Pointer;

/**
 * The functions of trine.h. A size is a {@code long}, a bool is a {@code byte}, a string comes from
 * {@link Arguments#text}, and an output is an array of one element.
 */
@SuppressWarnings("checkstyle:MethodName")
interface Lib {
  Lib LIB = Loader.bind(Lib.class);

  interface QueueCallback extends Callback {
    void invoke(int position, int length, Pointer context);
  }

  interface ApprovalCallback extends Callback {
    void invoke(Pointer url, Pointer code, Pointer context);
  }

  Pointer trine_version();

  Pointer trine_error_message();

  Pointer trine_error_reason();

  Pointer trine_error_code();

  byte trine_error_outcome_unknown();

  int trine_log_next(byte wait, long[] record);

  void trine_log_record_free(Pointer record);

  Pointer trine_cancel_new();

  void trine_cancel_attach(Pointer cancel);

  void trine_cancel_trigger(Pointer cancel);

  void trine_cancel_free(Pointer cancel);

  Pointer trine_options_new();

  int trine_options_set(Pointer options, byte[] name, byte[] value);

  int trine_options_set_timeout_ms(Pointer options, long timeout);

  int trine_options_add_vendor_root(Pointer options, byte[] root, long size);

  void trine_options_free(Pointer options);

  int trine_client_new(Pointer options, long[] client);

  int trine_client_acquire_all(Pointer client, Pointer request, long[] seats, long length);

  int trine_client_consume(Pointer client, byte[] product, long units, long[] left);

  int trine_client_consume_with_id(
      Pointer client, byte[] product, long units, byte[] id, long[] left);

  int trine_client_consume_with_proof(
      Pointer client,
      byte[] product,
      long units,
      byte[] id,
      byte required,
      long[] left,
      byte[] proved);

  int trine_client_products(Pointer client, long[] products);

  int trine_client_holders(Pointer client, byte[] product, long[] holders);

  int trine_client_borrow(Pointer client, Pointer request, long period);

  int trine_client_extend_borrowed(Pointer client, byte[] product, long period);

  int trine_client_return_borrowed(Pointer client, byte[] product);

  void trine_client_close(Pointer client);

  void trine_client_free(Pointer client);

  Pointer trine_products_get(Pointer products, long index);

  void trine_products_free(Pointer products);

  Pointer trine_holders_get(Pointer holders, long index);

  void trine_holders_free(Pointer holders);

  Pointer trine_request_new(byte[] product);

  int trine_request_add_product_with_features(
      Pointer request, byte[] product, int count, byte[] version, int features);

  int trine_request_add_alternative_with_features(
      Pointer request, byte[] product, int count, byte[] version, int features);

  int trine_request_set_count(Pointer request, int count);

  int trine_request_set_version(Pointer request, byte[] version);

  int trine_request_set_features(Pointer request, int features);

  int trine_request_set_ttl_ms(Pointer request, long ttl);

  int trine_request_set_wait_ms(Pointer request, long wait);

  int trine_request_set_reacquire(Pointer request, byte reacquire);

  int trine_request_set_pause_limit_ms(Pointer request, long limit);

  int trine_request_set_holder(Pointer request, byte[] holder);

  int trine_request_set_user(Pointer request, byte[] user);

  int trine_request_set_machine(Pointer request, byte[] machine);

  int trine_request_set_project(Pointer request, byte[] project);

  int trine_request_set_release_date(Pointer request, long seconds);

  int trine_request_on_queue(Pointer request, QueueCallback callback, Pointer context);

  void trine_request_free(Pointer request);

  int trine_seat_check(Pointer seat);

  int trine_seat_state(Pointer seat);

  int trine_seat_get_info(Pointer seat, long[] info);

  void trine_seat_info_free(Pointer info);

  void trine_seat_report_activity(Pointer seat);

  int trine_seat_wait_usable(Pointer seat, long timeout);

  int trine_seat_wait_lost(Pointer seat);

  int trine_seat_call(
      Pointer seat, byte[] portal, byte[] function, byte[] input, long size, long[] output);

  int trine_seat_open(Pointer seat, byte[] path, long[] reader);

  int trine_seat_release(Pointer seat);

  int trine_release(Pointer seat);

  int trine_reader_read(Pointer reader, byte[] buffer, long size, long[] count);

  void trine_reader_free(Pointer reader);

  void trine_bytes_free(Pointer bytes);

  int trine_borrowed_check(byte[] product, byte[] root, long size, long[] borrowed);

  void trine_borrowed_free(Pointer borrowed);

  int trine_proof_verify(
      byte[] data,
      long size,
      byte[] root,
      long rootSize,
      byte[] product,
      byte[] version,
      long[] proof);

  void trine_proof_free(Pointer proof);

  Pointer trine_local_new();

  int trine_local_set(Pointer local, byte[] name, byte[] value);

  int trine_local_add_vendor_root(Pointer local, byte[] root, long size);

  int trine_local_activate(Pointer local, byte[] ticket);

  int trine_local_replace_machine(Pointer local, byte[] ticket, byte[] lost);

  int trine_local_start_trial(Pointer local, byte[] product, byte[] email);

  int trine_local_sync(Pointer local, byte[] product);

  int trine_local_deactivate(Pointer local, byte[] product);

  int trine_local_request(Pointer local, byte[] root, long size, long[] request);

  int trine_local_install(Pointer local, byte[] answer, long size);

  int trine_local_deactivate_offline(Pointer local, byte[] product, long[] receipt);

  int trine_local_status(Pointer local, long[] licenses);

  int trine_local_sign_in(Pointer local, byte[] ticket, ApprovalCallback callback, Pointer context);

  int trine_local_sign_out(Pointer local);

  int trine_local_join(Pointer local, byte[] code, int allUsers);

  void trine_local_free(Pointer local);

  Pointer trine_local_licenses_get(Pointer licenses, long index);

  void trine_local_licenses_free(Pointer licenses);
}
