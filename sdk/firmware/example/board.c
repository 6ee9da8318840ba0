// Startup code, and a console through Arm semihosting.
#include "board.h"

#include <string.h>

#define FICR_DEVICEID ((const volatile uint32_t *)0x10000060)
#define UNUSED_STACK 0xa5c3a5c3u

enum { SYS_WRITE0 = 0x04, SYS_EXIT_EXTENDED = 0x20, APPLICATION_EXIT = 0x20026 };

extern uint32_t data_in_flash[], data_start[], data_end[], bss_end[], stack_top[];
int main(void);

static void semihost(uint32_t operation, const void *argument) {
  register uint32_t r0 __asm__("r0") = operation;
  register const void *r1 __asm__("r1") = argument;
  __asm__ volatile("bkpt 0xab" : "+r"(r0) : "r"(r1) : "memory");
}

static void stop(int status) {
  for (;;) semihost(SYS_EXIT_EXTENDED, (const int[]){APPLICATION_EXIT, status});
}

void board_read_id(uint8_t id[8]) {
  // The registers allow only 32-bit reads.
  const uint32_t words[] = {FICR_DEVICEID[0], FICR_DEVICEID[1]};
  memcpy(id, words, sizeof words);
}

void board_print(const char *text) { semihost(SYS_WRITE0, text); }

void board_print_number(uint32_t value, uint32_t base, int width) {
  char text[11] = {0}, *first = text + 10;
  for (; width-- > 0 || value > 0; value /= base) *--first = "0123456789abcdef"[value % base];
  board_print(first);
}

void board_reset(void) {
  const uint32_t *initial = data_in_flash, *stack_pointer;
  volatile uint32_t *word = data_start;
  __asm__ volatile("mov %0, sp" : "=r"(stack_pointer));
  while (word < data_end) *word++ = *initial++;
  while (word < bss_end) *word++ = 0;
  while (word < stack_pointer) *word++ = UNUSED_STACK;

  int status = main();

  for (word = bss_end; *word == UNUSED_STACK;) word++;
  board_print("peak stack: ");
  board_print_number((uintptr_t)stack_top - (uintptr_t)word, 10, 1);
  board_print(" bytes\n");
  stop(status);
}

static void fault(void) {
  board_print("fault\n");
  stop(2);
}

// Reset, NMI and HardFault. The linker script puts the initial stack pointer first.
__attribute__((section(".vectors"), used)) static void (*const vectors[])(void) = {
    board_reset, fault, fault};
