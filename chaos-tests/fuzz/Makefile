# Builds firmware.c with libFuzzer, AddressSanitizer and UBSan. Set BEARSSL and BUILD.
include ../../sdk/firmware/trine_device.mk

FLAGS := -std=gnu99 -g -O2 -Wall -Wextra -Werror -DBR_LE_UNALIGNED=0 \
  $(TRINE_DEVICE_INCLUDES) -I$(TRINE_DEVICE_DIR)src
# As in the verifier's tests, the curve arithmetic sees only fixed-size buffers and is not instrumented.
CURVE := $(filter %/ec_p256_m31.c,$(TRINE_BEARSSL_SOURCES))
OTHERS := $(filter-out $(CURVE) %/ec_p256_m15.c,$(TRINE_BEARSSL_SOURCES))

$(BUILD)/firmware: firmware.c $(TRINE_DEVICE_SOURCES) Makefile $(wildcard $(TRINE_DEVICE_DIR)*/*.h)
	clang $(FLAGS) -c $(CURVE) -o $@-curve.o
	clang $(FLAGS) -fsanitize=fuzzer,address,undefined -fno-sanitize-recover=all -no-pie \
	  -Wl,--wrap=trine_ecdsa_verify,--wrap=trine_frost_verify \
	  $(filter %.c,$^) $(OTHERS) $@-curve.o -o $@
