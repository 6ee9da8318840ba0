"""What keeps and what breaks the binding of a node-locked license or a node's container."""

import json
import os
import shutil
import socket
import subprocess

import pytest
from hosts import Machine
from local_support import at

from conftest import TRINE, eventually, port_block

USER = ["--unshare-user", "--uid", "1000"]
ROOT = ["--unshare-user", "--uid", "0"]


class Site:
    """A license store, a vendor with an empty issuance log, and a laptop."""

    def __init__(self, cluster, home):
        self.home, self.laptop = home, Machine(home, home.name)
        self.vendor = shutil.copytree(cluster.dir / "vendor", home / "vendor")
        self.env = cluster.bare_env | {
            "TRINE_LOCAL_DIR": str(home / "store"),
            "TRINE_VENDOR_PASSPHRASE": "development",
        }

    def run(self, *args, on=None, who=USER, code=0):
        command = [*(on or self.laptop).prefix, *who, TRINE, *map(str, args)]
        done = subprocess.run(
            command, env=self.env, cwd=self.home, capture_output=True, text=True, timeout=60
        )
        assert done.returncode == code, (args, done.stdout, done.stderr)
        return done

    def request(self, *place, **options):
        root = ("--vendor-root", self.vendor / "vendor.root")
        self.run("local", *place, "request", *root, "-o", "request", "--force", **options)

    def issue(self, *terms, code=0):
        files = ("--dir", self.vendor, "--request", "request", "-o", "answer", "--force")
        done = self.run("--json", "vendor", "issue", *files, *terms, code=code)
        return json.loads(done.stderr)["error"] if code else json.loads(done.stdout)

    def activate(self, *terms, drive=None, **options):
        place = ("--drive", drive) if drive else ()
        self.request(*place, **options)
        issued = self.issue(
            "--product", "cad", "--hosting", "drive" if drive else "machine", *terms
        )
        self.run("local", *place, "install", "answer", **options)
        return issued

    def serves(self, **options):
        self.run("run", "cad", "--", "true", **options)

    def refusal(self, code=3, **options):
        return self.run("run", "cad", "--", "true", code=code, **options).stderr

    def licenses(self):
        return json.loads(self.run("--json", "local", "status").stdout)["licenses"]


@pytest.fixture
def site(cluster, tmp_path):
    return Site(cluster, tmp_path)


def test_everyday_changes_keep_the_license_and_the_machines_identity(site):
    laptop = site.laptop
    laptop.adapter("dock0", "00:e0:4c:00:00:01", usb=True)
    laptop.disk("sda", "USB-1", usb=True)
    laptop.device("class/dmi/id", "dmi", {"product_uuid": "b5a4", "board_serial": "only-for-root"})
    site.activate(who=ROOT)
    for link in ("class/net/dock0", "block/sda", "class/dmi/id", "class/net/eth0"):
        laptop.remove(link)
        site.serves()
    laptop.adapter("enp3s0", "3c:52:82:00:00:02")
    laptop.adapter("wlan0", "d6:11:22:33:44:55")
    laptop.device("class/net/tun0", "virtual/tun0", {"address": "00:ff:00:00:00:03"})
    site.serves(who=[*USER, "--unshare-uts", "--hostname", "renamed"])
    shutil.rmtree(site.home / "store")
    assert site.activate()["reinstall"]


def test_added_disks_do_not_displace_the_first(site):
    site.laptop.remove("class/net/eth0")
    site.activate()
    for name in ("hda", "hdb", "hdc"):
        site.laptop.disk(name, f"volume-{name}")
    site.serves()
    site.request()
    assert site.issue("--product", "cad")["serial"] == 2
    for name in ("hda", "hdb", "hdc"):
        site.laptop.remove(f"block/{name}")
    site.serves()


def test_a_first_use_in_the_future_is_not_believed(site):
    site.activate("--trial", "10d")
    future = [*USER, *at("+3000d")]
    site.serves(who=future)
    site.request(who=future)
    site.issue("--product", "cad")
    line = json.loads((site.vendor / "issued.jsonl").read_text().splitlines()[-1])
    assert line["placement"]["used"]["first_use"] == line["issued_ms"]


def test_a_copy_is_refused_with_the_cause_and_gets_a_license_of_its_own(site):
    other = Machine(site.home, "other")
    for machine in (site.laptop, other):
        machine.adapter("dock0", "00:e0:4c:00:00:01", usb=True)
    site.activate()
    assert "machine id" in site.refusal(on=other)
    # A disk image has the machine id too.
    shutil.copy(site.laptop.dir / "machine-id", other.dir)
    assert "another machine (different here: disk nvme0n1" in site.refusal(on=other)
    site.serves()
    assert site.activate(on=other)["previous_serial"] is None


def test_a_reinstall_neither_restarts_a_trial_nor_refills_units(site):
    site.activate("--trial", "10d", "--units", "100")
    site.serves()
    [first] = site.licenses()
    shutil.rmtree(site.home / "store")
    (site.laptop.dir / "machine-id").write_text("5e" * 16)
    issued = site.activate("--units", "7")
    assert (issued["serial"], issued["reinstall"]) == (2, True)
    site.serves()
    [second] = site.licenses()
    assert (first["units_left"], second["units_left"]) == (100, 7)
    assert second["trial"] and second["ends"] <= first["ends"]


def test_the_vendor_must_allow_the_hosting_and_the_terms(site, cluster):
    site.request()
    refused = site.issue("--product", "cad", "--seats", "1", code=3)
    assert refused["reason"] == "HOSTING_MISMATCH" and "--hosting machine" in refused["next"]
    refused = site.issue("--product", "cad", "--hosting", "machine", "--borrow", "1d", code=2)
    assert "cannot allow borrowing" in refused["message"]

    (site.home / "list.csv").write_text(
        "product,hosting,contact-every\ncad,Machine,30d\ncam,drive,"
    )
    site.issue("--from", "list.csv")
    site.run("local", "install", "answer")
    assert [bool(it["contact_due"]) for it in site.licenses()] == [True, False]
    assert "contact every" in site.run("vendor", "inspect", "answer").stdout
    assert site.issue("--product", "cad", "--seats", "2")["contact_ms"] == 30 * 86_400_000
    assert "node-locked" in cluster.run("license", "install", site.home / "answer", code=3).stderr

    site.run("local", "deactivate", "cam", "--receipt", "receipt")
    shown = json.loads(site.run("--json", "vendor", "inspect", "receipt").stdout)
    assert [it["deactivated"] for it in shown["machine"]["licenses"]] == [False, True]
    shutil.copy(cluster.request["request"], site.home / "request")
    assert "a cluster" in site.issue("--product", "cad", "--hosting", "machine", code=3)["message"]


def test_a_request_that_is_salted_for_another_vendor_is_refused(site):
    site.run("vendor", "init", "--dir", "other", "--name", "Other", "--firm", "7")
    site.run("local", "request", "--vendor-root", "other/vendor.root", "-o", "request")
    refused = site.issue("--product", "cad", "--hosting", "machine", code=3)
    assert "another vendor" in refused["message"]


@pytest.mark.parametrize("key", ["serial", "uuid"])
def test_a_license_moves_with_its_drive_and_a_copy_is_refused(site, key):
    other, stick = Machine(site.home, "other"), site.home / "my stick"
    site.laptop.plug(stick, **{key: "4C53-0001"})
    site.activate(drive=stick)
    other.plug(stick.rename(site.home / "moved"), **{key: "4C53-0001"})
    site.serves(on=other)
    other.plug(site.home / "moved", **{key: "4C53-0002"})
    assert "another drive" in site.refusal(on=other)


def test_a_drive_with_a_shared_serial_number_is_bound_by_its_volume_id(site):
    stick, serial = site.home / "stick", "0123456789ABCDEF"
    site.laptop.plug(stick, serial)
    site.request("--drive", stick, code=3)
    site.laptop.plug(stick, serial, "4C53-0001")
    site.activate(drive=stick)
    site.serves()
    site.laptop.plug(stick, serial, "4C53-0002")
    assert "another drive (the volume id differs)" in site.refusal()


def test_a_tpm_binds_the_license_and_its_absence_destroys_nothing(site):
    laptop = site.laptop
    with laptop.tpm(mode=0o660):
        site.activate()
        [file] = (site.home / "store").glob("*.licenses")
        site.serves()
        before = file.read_bytes()
        os.chmod(laptop.tpm_device, 0)
        assert "may not use the TPM" in site.refusal()
    laptop.adapter("eth0", "3c:52:82:00:00:02")
    assert "no TPM 2.0 was found" in site.refusal()
    with laptop.tpm("another"):
        assert "different here: address of eth0, TPM" in site.refusal()
    assert file.read_bytes() == before
    with laptop.tpm():
        subprocess.run(["tpm2_clear", "-T", f"device:{laptop.tpm_device}"], check=True)
        site.serves()
    # The seal was renewed for the new adapter, and still needs the TPM.
    assert "no TPM 2.0 was found" in site.refusal()


@pytest.mark.parametrize(("who", "mode"), [(ROOT, 0o700), (USER, 0o777)])
def test_a_tpm_that_other_users_cannot_open_is_left_out(site, who, mode):
    (site.home / "store").mkdir()
    (site.home / "store").chmod(mode)
    with site.laptop.tpm(mode=0o660):
        site.activate(who=who)
        site.laptop.adapter("eth0", "3c:52:82:00:00:02")
        site.serves(who=ROOT)
    site.serves()


def test_a_nodes_container_is_bound_to_its_tpm_until_a_key_file_is_named(site, cluster):
    host, config, pki = site.laptop, site.home / "node.toml", cluster.dir / "pki"

    def configure(container=""):
        members = "".join(
            f'{{id = {n}, peer = "127.0.0.1:{port + n}", client = "127.0.0.1:{port + 10 + n}"}},'
            for n in (1, 2, 3)
        )
        config.write_text(f"""id = 1\ndata = "data"\nmembers = [{members}]
            [listen]\npeer = "127.0.0.1:{port + 1}"\nclient = "127.0.0.1:{port + 11}"
            health = "127.0.0.1:{port}"
            [tls]\nca = "{pki}/ca.pem"\ncert = "{pki}/node-1.pem"\nkey = "{pki}/node-1.key"
            [trust]\nvendor_roots = ["{cluster.vendor_root}"]
            [storage]\nengine = "embedded"\n[container]\n{container}""")

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def start(container=""):
        """Runs the node once, and returns whether its container is then bound to the TPM."""
        configure(container)
        with subprocess.Popen([*host.prefix, TRINE, "node", "--config", config]) as node:
            eventually(lambda: listens() or node.poll() is not None)
            assert node.poll() is None
            node.terminate()
        eventually(lambda: not listens())
        shown = site.run("--json", "node", "traits", "--config", config).stdout
        return json.loads(shown)["container"]["tpm"]

    with port_block() as port:
        with host.tpm():
            assert start()
        assert "no TPM 2.0 was found" in site.run("node", "--config", config, code=1).stderr
        with host.tpm("another"):
            assert "another TPM" in site.run("node", "--config", config, code=6).stderr
        with host.tpm():
            assert not start("tpm = false")
            assert not start(), "an existing container is bound only on request"
            assert start("tpm = true")
            (site.home / "key").write_bytes(os.urandom(32))
            (site.home / "key").chmod(0o600)
            assert not start('key_file = "key"')
        host = Machine(site.home, "new")
        assert not start('key_file = "key"')


@pytest.mark.parametrize("binding, in_device_tree", [("tight", False), ("medium", True)])
def test_boards_from_one_image_are_told_apart_and_outlast_an_update(site, binding, in_device_tree):
    other = Machine(site.home, "other")
    for board, processor in [(site.laptop, "240f31d4e1fdfca7"), (other, "240f31d4e1fdfca8")]:
        board.set_id("one image")
        board.make_board(processor, in_device_tree)
    site.activate("--binding", binding)
    assert "processor id" in site.refusal(on=other)
    site.laptop.set_id("the next image")
    site.serves()
    assert not site.activate("--binding", binding, on=other).get("reinstall")
    site.serves()


@pytest.mark.parametrize("first", ["0A1B2C3D4E5F6071", "55AA0000112233440A1B2C3D4E5F6071"])
def test_a_board_outlasts_a_kernel_update_and_its_rollback(site, first):
    short, long = first[-16:], "55AA000011223344" + first[-16:]
    other = Machine(site.home, "other")
    other.make_imx8mp(long[:-1] + "2", soc=1)
    site.laptop.make_imx8mp(first)
    for board in (site.laptop, other):
        board.set_id("one image")
    site.activate("--binding", "tight")
    for serial, soc in [(long, 0), (short, 0), (long, 1), (short, 1)]:
        site.laptop.make_imx8mp(serial, soc)
        site.serves()
    assert "(different here: processor id)" in site.refusal(on=other)
    shutil.rmtree(site.home / "store")
    site.laptop.make_imx8mp(long if first == short else short)
    assert site.activate("--binding", "tight")["reinstall"]
