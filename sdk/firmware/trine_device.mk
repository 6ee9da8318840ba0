# The verifier's sources and include paths, for your Makefile. Set BEARSSL first.
TRINE_DEVICE_DIR := $(dir $(lastword $(MAKEFILE_LIST)))

ifeq ($(wildcard $(BEARSSL)/src/inner.h),)
$(error set BEARSSL to the directory of BearSSL's source)
endif

TRINE_DEVICE_INCLUDES := -I$(TRINE_DEVICE_DIR)include -isystem $(BEARSSL)/inc -isystem $(BEARSSL)/src
TRINE_DEVICE_SOURCES := $(addprefix $(TRINE_DEVICE_DIR)src/,trine_device.c trine_bearssl.c)
TRINE_BEARSSL_SOURCES := $(patsubst %,$(BEARSSL)/src/%.c, \
  codec/ccopy codec/dec32be codec/enc32be hash/sha2small \
  $(addprefix ec/,ec_p256_m15 ec_p256_m31 ec_secp256r1 ec_secp384r1 ec_secp521r1 \
    ecdsa_i15_bits ecdsa_i15_vrfy_raw) \
  $(addprefix int/i15_,add bitlen decmod decode decred encode fmont iszero modpow montmul \
    muladd ninv15 rshift sub tmont))
