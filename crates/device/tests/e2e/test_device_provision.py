"""Provisioning through scripts, and through the real pyOCD and OpenOCD on a simulated chip."""

import os
import shlex
import socketserver
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
from production_line import Line
from simulated_chip import FLASH_BYTES, ID_ADDRESS, Chip, Jtag, Lpc11c24, Stm32f4

# The chip's two little-endian id words, in address order.
ID = "1122334455667788"


def provision(line, *flags, **options):
    flags = ("--id-bytes", 8, "--address", "0xfe000", *flags)
    return line.run("device", "provision", line.product, *flags, **options)


def scripts(read_id=f"echo {ID}", flash="cp {file} flash", read_back="cat flash"):
    return "--read-id", read_id, "--flash", flash, "--read-back", read_back


def test_a_failure_before_flashing_costs_nothing(cluster):
    line = Line(cluster, "unread", 5)
    for read_id, message in [
        (f"sh -c 'echo {ID}; echo no probe >&2; exit 1'", "no probe"),
        ("true", "expected 8 bytes"),
        ("true {file}", "did not write"),
        ("echo 11223344", "expected 8 bytes"),
        ("echo 10000060: 44332211 88776655", "expected 8 bytes"),
        ("echo FFFFFFFFFFFFFFFF", "blank"),
        ("truncate -s {size} {file}", "blank"),
    ]:
        assert message in provision(line, *scripts(read_id), code=1)
    for flash in ("no-such-programmer {file}", "true", "cat {file} > flash"):
        provision(line, *scripts(flash=flash), code=2)
    hung = scripts("flock probe sleep 600")
    assert "--timeout" in provision(line, *hung, "--timeout", "1s", code=1)
    # The lock is free only if the command's child was killed too.
    subprocess.run(["flock", "--wait", "30", line.dir / "probe", "true"], check=True)
    assert line.counts() == (0, 0, 5)


def test_a_failed_write_is_found_and_retried_at_no_cost(cluster):
    line = Line(cluster, "retried", 5)
    page = ("--format", "page", "--page-size", 1024)
    assert "not provisioned" in provision(line, *scripts(flash="false {file}"), code=1)
    assert "byte 900" in provision(line, *page, *scripts(read_back="head -c 900 flash"), code=1)
    assert "byte 0" in provision(line, *page, *scripts(read_back="sed s/T/U/ flash"), code=1)
    name = "'{id} {address} $HOME'"
    assert not provision(line, *scripts(flash=f"cp {{file}} {name}", read_back=f"cat {name}"))[
        "new"
    ]
    line.verify(f"{ID} 0xfe000 $HOME", ID)
    assert line.counts() == (1, 0, 4)


def test_printed_words_need_a_notation_and_a_second_board_is_refused(cluster):
    line = Line(cluster, "printed", 5)
    words, dump = scripts("echo 0x44332211 0x88776655"), ("--id-dump", "words")
    assert "--id-dump" in provision(line, *words, code=1)
    provision(line, *scripts("cp id {file}"), *dump, code=2)
    assert line.counts() == (0, 0, 5)
    assert provision(line, *words, *dump, "--new-only")["id"] == ID
    (line.dir / "flash").unlink()
    assert "already counted" in provision(line, *scripts(), "--new-only", code=3)
    assert not (line.dir / "flash").exists()
    assert provision(line, *scripts(), "--id-order", "zephyr")["id"] == "8877665544332211"


def test_a_station_provisions_without_credentials(cluster):
    line = Line(cluster, "remote", 5, "--development")
    station = ("--station", "station", "--development")
    line.run("device", "station", "draw", "remote", "--count", 1, *station)
    provision(line, *scripts(), *station, "--offline", env=cluster.bare_env)
    assert line.verify("flash", ID)["draw"] == 1


@pytest.fixture
def flash(tmp_path):
    (tmp_path / "flash").write_bytes(b"\x5a" * FLASH_BYTES)
    return tmp_path / "flash"


def check_preset(cluster, flash, preset, page_size, *options, env):
    line = Line(cluster, preset, 1)
    flags = ("--id-address", hex(ID_ADDRESS), "--page-size", page_size, "--preset", preset)
    flags += ("--timeout", "5m", "--", *options)
    assert provision(line, *flags, env=cluster.env | env, timeout=900)["id"] == ID
    expected = b"\x5a" * 0xFE000 + line.license(ID, "--page-size", page_size)
    assert flash.read_bytes() == expected.ljust(FLASH_BYTES, b"\x5a")


def test_pyocd_keeps_the_rest_of_the_sector(cluster, flash, tmp_path):
    (package := tmp_path / "simulated-1.dist-info").mkdir()
    (package / "entry_points.txt").write_text("[pyocd.probe]\nprobe = simulated_probe:ProbePlugin")
    env = {
        "PYTHONPATH": f"{tmp_path}:{Path(__file__).parent}",
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    options = ("--target", "nrf52840", "--probe", f"simulated:{flash}")
    check_preset(cluster, flash, "pyocd", 1024, *options, env=env)


@contextmanager
def openocd_board(chip, bank):
    """Yields OpenOCD's configuration for the chip."""
    with socketserver.TCPServer(("127.0.0.1", 0), Jtag) as server:
        server.chip = chip
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"""
                adapter driver remote_bitbang
                remote_bitbang host 127.0.0.1
                remote_bitbang port {server.server_address[1]}
                jtag newtap chip cpu -irlen 4
                dap create chip.dap -chain-position chip.cpu
                target create chip.cpu cortex_m -dap chip.dap
                cortex_m reset_config sysresetreq
                flash bank chip.flash {bank} chip.cpu
            """
        finally:
            server.shutdown()


def test_openocd_writes_only_the_page(cluster, flash):
    chip = Chip(flash)
    with openocd_board(chip, "nrf5 0 0 1 1") as board:
        check_preset(cluster, flash, "openocd", 4096, "-c", board, env={})
    assert not chip.halted


def test_openocd_does_not_erase_other_data_in_an_stm32f4_sector(cluster, flash):
    line, chip = Line(cluster, "stm32", 1), Stm32f4(flash, (0x0041002F, 0x31385103, 0x32373438))
    device = "2f0041000351383138343732"
    with openocd_board(chip, "stm32f2x 0 0 0 0") as board:

        def attempt(address, code):
            flags = ("--id-address", "0x1fff7a10", "--id-bytes", 12, "--page-size", 1024)
            flags += ("--address", address, "--timeout", "5m", "--preset", "openocd")
            command = ("device", "provision", "stm32", *flags, "--", "-c", board)
            return line.run(*command, code=code, timeout=900)

        # Only the last byte of the sector from 0xc000 to 0xffff is in use.
        chip.flash[0xC000:0xFFFF] = b"\xff" * 0x3FFF
        before = flash.read_bytes()
        assert "other data in 0x080e0000 to 0x080fffff" in attempt("0x080ff000", 1)
        assert "other data in 0x0800c000 to 0x0800ffff" in attempt("0x0800c000", 1)
        assert "not within the chip's flash" in attempt("0x080fff00", 1)
        assert flash.read_bytes() == before

        # The page itself may hold an older license.
        chip.flash[0xC000], chip.flash[0xFFFF] = 0, 0xFF
        assert attempt("0x0800c000", 0)["id"] == device
    sector = line.license(device, "--page-size", 0x4000)
    assert flash.read_bytes() == before[:0xC000] + sector + before[0x10000:]


def test_openocd_reads_an_lpc11c24_id_from_the_boot_rom(cluster, flash):
    line, chip = Line(cluster, "lpc", 1), Lpc11c24(flash, (0x0808F715, 0x53560F40, 1, 0xF5000001))
    script = Path(__file__).parents[4] / "sdk/firmware/openocd/lpc11xx-id.cfg"
    with openocd_board(chip, "nrf5 0 0 1 1") as board:
        ports = "gdb_port disabled; tcl_port disabled; telnet_port disabled"
        read_id = ["openocd", "-c", ports, "-c", board, "-f", str(script)]
        read_id += ["-c", "lpc11xx_dump_id {{file}}; shutdown"]
        flags = ("--id-bytes", 16, "--address", "0x7000", *scripts(shlex.join(read_id)))
        result = line.run("device", "provision", "lpc", *flags)
    assert result["id"] == "15f70808400f565301000000010000f5"
