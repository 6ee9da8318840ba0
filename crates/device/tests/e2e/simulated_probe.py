"""A pyOCD plugin: `--probe simulated:FILE` connects to the simulated chip with that flash."""

from pyocd.core.plugin import Plugin
from pyocd.probe.debug_probe import DebugProbe
from pyocd.target.builtin.target_nRF52840_xxAA import FLASH_ALGO
from simulated_chip import ERASEPAGE, Chip


class ChipWithFlashRoutines(Chip):
    def resume(self):
        """Has the effect of the routine that pyOCD loaded into RAM."""
        address, length, source, pc = (self.registers.get(number, 0) for number in (0, 1, 2, 15))
        assert pc | 1 != FLASH_ALGO["pc_eraseAll"]
        if pc | 1 == FLASH_ALGO["pc_erase_sector"]:
            self.write(ERASEPAGE, address)
        elif pc | 1 == FLASH_ALGO["pc_program_page"]:
            for offset in range(0, length, 4):
                self.write(address + offset, self.read(source + offset))
        self.registers |= {0: 0, 15: self.registers.get(14, 0) & ~1}
        return pc >= FLASH_ALGO["load_address"]


def deferred(value, now):
    return value if now else lambda: value


class Probe(DebugProbe):
    vendor_name = product_name = unique_id = "simulated"
    wire_protocol, is_open = DebugProbe.Protocol.SWD, True
    supported_wire_protocols = (DebugProbe.Protocol.DEFAULT, wire_protocol)
    capabilities = frozenset([DebugProbe.Capability.MANAGED_AP_SELECTION])
    open = close = connect = disconnect = set_clock = is_reset_asserted = lambda *_: None

    @classmethod
    def get_probe_with_id(cls, unique_id, is_explicit=False):
        probe = cls()
        probe.chip = ChipWithFlashRoutines(unique_id)
        return probe

    def read_dp(self, addr, now=True):
        return deferred(self.chip.debug_port(addr), now)

    def write_dp(self, addr, data):
        self.chip.debug_port(addr, data)

    def read_ap(self, addr, now=True):
        return deferred(self.chip.access_port(addr), now)

    def write_ap(self, addr, data):
        self.chip.access_port(addr, data)

    def read_ap_multiple(self, addr, count=1, now=True):
        return deferred([self.read_ap(addr) for _ in range(count)], now)

    def write_ap_multiple(self, addr, values):
        for value in values:
            self.write_ap(addr, value)


class ProbePlugin(Plugin):
    name = description = "simulated"

    def load(self):
        return Probe
