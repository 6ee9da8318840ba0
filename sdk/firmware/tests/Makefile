# Builds driver.c with sanitizers. BUILD is a directory that holds vendor_root.h.
include ../trine_device.mk

CFLAGS := -std=c99 -g -O1 -Wall -Wextra -Werror $(TRINE_DEVICE_INCLUDES) -I$(BUILD)
# The curve arithmetic sees only fixed-size buffers, and sanitizers make it much slower.
CURVE := $(filter %/ec_p256_m31.c,$(TRINE_BEARSSL_SOURCES))
OTHERS := $(filter-out $(CURVE) %/ec_p256_m15.c,$(TRINE_BEARSSL_SOURCES))

$(BUILD)/driver: driver.c $(TRINE_DEVICE_SOURCES)
	$(CC) $(CFLAGS) -pedantic -Wconversion -Wshadow -fsyntax-only $^
	$(CXX) -Wall -Werror -fsyntax-only -x c++ ../include/trine_device.h
	$(CC) $(CFLAGS) -O2 -c $(CURVE) -o $(BUILD)/curve.o
	$(CC) $(CFLAGS) -fsanitize=address,undefined -fno-sanitize-recover=all -no-pie \
	  -DBR_LE_UNALIGNED=0 $^ $(OTHERS) $(BUILD)/curve.o -o $@
