"""The C verifier, on the host with sanitizers and in QEMU. BEARSSL names BearSSL's source."""

import csv
import re
import subprocess
import zlib
from pathlib import Path

import pytest

from conftest import TRINE

SDK = Path(__file__).parents[2]
VECTORS = SDK / "tests/vectors"
ROOT = VECTORS / "vendor.root"
CASES = list(csv.DictReader((VECTORS / "cases.csv").read_text().splitlines()))
VECTOR_ID = "0011223344556677"
# The id of QEMU's nRF51.
CHIP_ID = "0300000078563412"


def run(*command, check=True, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert not check or done.returncode == 0, done.stderr
    return done


@pytest.fixture(scope="module")
def verify(tmp_path_factory):
    build = tmp_path_factory.mktemp("driver")
    run(TRINE, "vendor", "header", ROOT, "--output", build / "vendor_root.h", "--force")
    run("make", "-C", SDK / "tests", f"BUILD={build}")

    def verify(inputs, product="sensor", device=VECTOR_ID, options=""):
        lines = "".join(data.hex() + "\n" for data in inputs)
        results = run(build / "driver", product, device, options, input=lines).stdout.splitlines()
        assert len(results) == len(inputs)
        return results

    return verify


def flipped(data, index):
    return data[:index] + bytes([data[index] ^ 1 << index % 8]) + data[index + 1 :]


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case['file']}: {case['result']}")
def test_c_and_rust_agree_on_the_vectors(verify, case):
    file, product, device, options, result = case.values()
    assert verify([(VECTORS / file).read_bytes()], product, device, options) == [result]
    command = (TRINE, "device", "verify", VECTORS / file, "--id", device, "--vendor-root", ROOT)
    # Refusing development or station licenses is the firmware's choice.
    genuine = result.startswith(("licensed", "development", "station"))
    assert run(*command, "--product", product, check=False).returncode == (0 if genuine else 3)


@pytest.mark.parametrize("file", ["batch.license", "station.license"])
def test_every_truncation_and_changed_byte_is_refused(verify, file):
    data = (VECTORS / file).read_bytes()
    resized = [data[:length] for length in range(len(data))] + [data + b"\0"]
    # With a matching length field, the parser itself runs out of input.
    resized += [it[:8] + len(it).to_bytes(2, "big") + it[10:] for it in resized]
    assert set(verify(resized)) == {"damaged"}
    changed = [flipped(data, index) for index in range(len(data))]
    assert set(verify(changed)) == {"damaged", "other vendor", "bad signature"}


def test_every_damaged_page_is_refused(verify):
    page = (VECTORS / "single.page").read_bytes()
    used = range(12 + int.from_bytes(page[4:8], "little"))
    damaged = [page[:length] for length in used] + [flipped(page, index) for index in used]
    damaged += [b"TRNP" + b"\xff" * 1020, b"\xff" * 1024, bytes(1024)]
    assert set(verify(damaged, options="page")) == {"no license", "damaged"}


def test_an_id_has_1_to_16_bytes(verify):
    data = (VECTORS / "single.license").read_bytes()
    for device in ("", "01" * 17):
        assert verify([data], device=device) == ["bad argument"]


def test_the_example_runs_only_with_its_own_license(cluster):
    home = cluster.home
    make = ("make", "-sC", SDK / "example", f"BUILD={home}", f"TRINE={TRINE}")
    make += (f"VENDOR_ROOT={cluster.vendor_root}",)
    text, data, bss = map(int, run(*make).stdout.splitlines()[-1].split()[:3])
    assert text + data <= 32 * 1024

    def boot(file):
        done = run(*make, f"LICENSE={file}", "run", check=False)
        report = re.search(rf"device id: {CHIP_ID}\n(.*)\npeak stack: (\d+)", done.stderr)
        assert report, done.stderr
        outcome, ram = report[1], data + bss + int(report[2])
        print(f"flash {text + data} bytes, RAM {ram} bytes, {outcome}")
        assert ram <= 8 * 1024
        assert (done.returncode == 0) == outcome.startswith("licensed")
        return outcome

    def issue(device, *flags):
        output = ("--format", "hex", "--address", "0x3f000", "-o", "page.hex", "--force")
        cluster.run("device", "issue", "sensor", "--id", device, *output, *flags)
        return home / "page.hex"

    def as_hex(page):
        (home / "page").write_bytes(page)
        convert = "arm-none-eabi-objcopy -I binary -O ihex --change-section-address .data=0x3f000"
        run(*convert.split(), "page", "page.hex", cwd=home)
        return home / "page.hex"

    cluster.license("sensor", "--devices", 10)
    cluster.run("device", "station", "draw", "sensor", "--count", 1, "--station", "station")
    assert boot(issue(CHIP_ID)).startswith("licensed")
    assert boot(issue(CHIP_ID, "--station", "station", "--offline")).startswith("licensed")
    assert boot(issue("0300000078563413")) == "refused: other device"
    assert boot("") == "refused: no license"

    cluster.run("device", "issue", "sensor", "--id", CHIP_ID, "--format", "page", "-o", "page")
    page = (home / "page").read_bytes()
    end = 8 + int.from_bytes(page[4:8], "little")
    page = flipped(page, end - 10)
    assert boot(as_hex(page)) == "refused: damaged"
    with_crc = page[:end] + zlib.crc32(page[:end]).to_bytes(4, "little")
    assert boot(as_hex(with_crc)) == "refused: bad signature"
