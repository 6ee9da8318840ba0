/* The nRF51822 of a BBC micro:bit. The last 4 KiB of flash are reserved for the license. */
MEMORY {
  FLASH (rx) : ORIGIN = 0, LENGTH = 252K
  LICENSE (r) : ORIGIN = 0x3f000, LENGTH = 4K
  RAM (rw) : ORIGIN = 0x20000000, LENGTH = 16K
}

ENTRY(board_reset)
board_license_page = ORIGIN(LICENSE);
stack_top = ORIGIN(RAM) + LENGTH(RAM);

SECTIONS {
  .text : { LONG(stack_top) KEEP(*(.vectors)) *(.text* .rodata*) . = ALIGN(4); } > FLASH
  .data : { data_start = .; *(.data*) . = ALIGN(4); data_end = .; } > RAM AT > FLASH
  .bss : { *(.bss* COMMON) . = ALIGN(4); bss_end = .; } > RAM
  data_in_flash = LOADADDR(.data);
}
