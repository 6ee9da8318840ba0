# make BEARSSL=DIR VENDOR_ROOT=FILE [LICENSE=FILE.hex run]
include ../trine_device.mk

BUILD ?= build
TRINE ?= trine
CFLAGS := -mcpu=cortex-m0 -mthumb -Os -std=c99 -Wall -Wextra -Werror \
  -ffunction-sections -fdata-sections
LDFLAGS := -nostartfiles --specs=nano.specs -Wl,--gc-sections -T microbit.ld
LOADER := -device loader,file=$(LICENSE)

$(BUILD)/firmware.elf: main.c board.c board.h microbit.ld $(BUILD)/vendor_root.h \
    $(TRINE_DEVICE_SOURCES) $(TRINE_BEARSSL_SOURCES)
	@arm-none-eabi-gcc $(CFLAGS) $(LDFLAGS) $(TRINE_DEVICE_INCLUDES) -I$(BUILD) $(filter %.c,$^) -o $@
	arm-none-eabi-size $@

$(BUILD)/vendor_root.h: $(VENDOR_ROOT)
	mkdir -p $(BUILD)
	$(TRINE) vendor header $(or $<,$(error set VENDOR_ROOT to your vendor.root)) -o $@ --force

.PHONY: run
run: $(BUILD)/firmware.elf
	qemu-system-arm -M microbit -nodefaults -display none -semihosting -kernel $< \
	  $(if $(LICENSE),$(LOADER))
