"""As much of three chips' debug interfaces as OpenOCD and pyOCD need. No instructions run."""

import mmap
import socketserver
import struct

ID_ADDRESS, ID_WORDS = 0x10000060, (0x44332211, 0x88776655)
FLASH_BYTES, SECTOR_BYTES = 1 << 20, 4096
DHCSR, DCRSR, DCRDR, DEMCR = range(0xE000EDF0, 0xE000EE00, 4)
AIRCR, ERASEPAGE = 0xE000ED0C, 0x4001E508
DP_ID = 0x2BA01477


def component(base, kind, part):
    """CoreSight identification registers."""
    values = [4, 0, 0, 0, part & 0xFF, 0xB0 | part >> 8, 0x0B, 0, 0x0D, kind << 4, 0x05, 0xB1]
    return {base + 0xFD0 + 4 * index: value for index, value in enumerate(values)}


READ_ONLY = {
    ID_ADDRESS: ID_WORDS[0],
    ID_ADDRESS + 4: ID_WORDS[1],
    0x10000010: SECTOR_BYTES,
    0x10000014: FLASH_BYTES // SECTOR_BYTES,
    0x10000100: 0x52840,  # part
    0x10000104: int.from_bytes(b"AAC0"),  # variant
    0x10000110: FLASH_BYTES // 1024,
    0x4001E400: 1,  # the flash controller is ready
    0xE000ED00: 0x410FC241,  # Cortex-M4
    0xE00FF000: 0xFFF0F003,  # the ROM table's only entry
    **component(0xE00FF000, 0x1, 0x4C4),
    **component(0xE000E000, 0xE, 0x00C),
}


class Chip:
    """An nRF52840 behind an ADIv5 debug port. Flash is a file, which outlives each tool."""

    def __init__(self, flash_file):
        with open(flash_file, "r+b") as file:
            self.flash = mmap.mmap(file.fileno(), 0)
        self.words, self.registers, self.dp, self.ap = {}, {16: 1 << 24}, {}, {0: 0, 4: 0}
        self.halted = self.was_reset = False

    def debug_port(self, address, value=None):
        if value is not None:
            self.dp[address] = value
        power = self.dp.get(4, 0) & 0x50000000
        return {0: DP_ID, 4: power | power << 1}.get(address, 0)

    def access_port(self, address, value=None):
        if address == 0x0C:
            target, control = self.ap[4], self.ap[0]
            self.ap[4] += [0, 1 << (control & 7), 4][control >> 4 & 3]
        elif 0x10 <= address < 0x20:
            target = self.ap[4] & ~0xF | address & 0xF
        else:
            if value is not None:
                self.ap[address] = value
            fixed = {0xF8: 0xE00FF003, 0xFC: 0x24770011, 0x10000FC: 0x02880000, 0x100000C: 1}
            return (self.ap | fixed | {0: self.ap[0] | 0x40}).get(address, 0)
        word = self.read(target & ~3) if value is None or self.ap[0] & 7 < 2 else 0
        if value is None:
            return word
        lanes = (1 << (8 << (self.ap[0] & 7))) - 1 << 8 * (target & 3)
        return self.write(target & ~3, word & ~lanes | value & lanes)

    def read(self, address):
        if address < FLASH_BYTES:
            return struct.unpack_from("<I", self.flash, address)[0]
        if address == DHCSR:
            was_reset, self.was_reset = self.was_reset, False
            return was_reset << 25 | self.halted * 0x20002 | 0x10001
        return READ_ONLY.get(address, self.words.get(address, 0))

    def write(self, address, value):
        if address < FLASH_BYTES:
            # Programming only clears bits.
            struct.pack_into("<I", self.flash, address, value & self.read(address))
        elif address == ERASEPAGE:
            self.flash[value : value + SECTOR_BYTES] = b"\xff" * SECTOR_BYTES
        elif address == DHCSR:
            self.halted = bool(value & 2) or (self.halted and self.resume())
        elif address == AIRCR:
            self.was_reset, self.halted = True, bool(self.read(DEMCR) & 1)
            self.registers[15] = 0
        elif address == DCRSR and value >> 16:
            self.registers[value & 0x7F] = self.read(DCRDR)
        elif address == DCRSR:
            self.words[DCRDR] = self.registers.get(value, 0)
        else:
            self.words[address] = value

    def resume(self):
        """Returns whether the core halts again."""
        return False


class Stm32f4(Chip):
    """With 1 MiB of flash."""

    BASE, CONTROL = 0x08000000, 0x40023C10
    SECTORS_KIB = (16, 16, 16, 16, 64) + (128,) * 7

    def __init__(self, flash_file, id_words):
        super().__init__(flash_file)
        self.words |= {0xE0042000: 0x10076413, 0x1FFF7A20: 1024 << 16, 0x40023C14: 0x0FFFAAED}
        self.words |= {0x1FFF7A10 + 4 * index: word for index, word in enumerate(id_words)}

    def read(self, address):
        # The flash controller is never locked.
        return 0 if address == self.CONTROL else super().read(self.unmapped(address))

    def write(self, address, value):
        if address == self.CONTROL and value & 0x10002 == 0x10002:
            sector = value >> 3 & 0xF
            start, size = 1024 * sum(self.SECTORS_KIB[:sector]), 1024 * self.SECTORS_KIB[sector]
            self.flash[start : start + size] = b"\xff" * size
        super().write(self.unmapped(address), value)

    def unmapped(self, address):
        return address - self.BASE if 0 <= address - self.BASE < FLASH_BYTES else address


class Lpc11c24(Chip):
    """Only its RAM, and the boot ROM's command that reads the id."""

    def __init__(self, flash_file, id_words):
        super().__init__(flash_file)
        self.id_words = id_words

    def read(self, address):
        is_ram = 0x10000000 <= address < 0x10002000
        return self.words.get(address, 0) if is_ram else super().read(address)

    def resume(self):
        command, result, link, pc = (self.registers.get(number, 0) for number in (0, 1, 14, 15))
        if pc != 0x1FFF1FF0 or self.read(command) != 58:
            return False
        for index, word in enumerate((0, *self.id_words)):
            self.write(result + 4 * index, word)
        self.registers[15] = link & ~1
        return link & 1 == 1 and self.read(link & ~1) & 0xFF00 == 0xBE00


# The next JTAG state for TMS 0 and 1. The two scan paths share their later states.
TAP = {
    "reset": ("idle", "reset"),
    "idle": ("idle", "select-dr"),
    "select-dr": ("capture", "select-ir"),
    "select-ir": ("capture", "reset"),
    "capture": ("shift", "exit1"),
    "shift": ("shift", "exit1"),
    "exit1": ("pause", "update"),
    "pause": ("pause", "exit2"),
    "exit2": ("shift", "update"),
    "update": ("idle", "select-dr"),
}
DPACC, APACC, IDCODE = 0xA, 0xB, 0xE


class Jtag(socketserver.BaseRequestHandler):
    """Serves `server.chip` to OpenOCD's remote_bitbang adapter."""

    state, instruction, in_ir, bits, length, result = "reset", IDCODE, False, 0, 1, 0

    def handle(self):
        was_high = False
        while commands := self.request.recv(65536).decode():
            reply = ""
            for command in commands:
                if command == "R":
                    reply += str(self.bits & 1)
                elif command.isdigit():
                    pins = int(command)
                    if pins & 4 and not was_high:
                        self.clock(pins >> 1 & 1, pins & 1)
                    was_high = pins & 4
            self.request.sendall(reply.encode())

    def clock(self, tms, tdi):
        if self.state == "shift":
            self.bits = self.bits >> 1 | tdi << self.length - 1
        previous, self.state = self.state, TAP[self.state][tms]
        if self.state == "reset":
            self.instruction = IDCODE
        elif self.state == "capture":
            self.in_ir = previous == "select-ir"
            data = (DP_ID, 32) if self.instruction == IDCODE else (self.result << 3 | 2, 35)
            self.bits, self.length = (1, 4) if self.in_ir else data
        elif self.state == "update":
            self.update(self.server.chip)

    def update(self, chip):
        address, value = (self.bits & 6) << 1, None if self.bits & 1 else self.bits >> 3
        if self.in_ir:
            self.instruction = self.bits
        elif self.instruction == DPACC:
            self.result = chip.debug_port(address, value)
        elif self.instruction == APACC:
            self.result = chip.access_port(chip.dp.get(8, 0) & 0xFF0000F0 | address, value) or 0
