"""Licenses as files, from a real cluster."""

import base64
import select
import socket
import struct
import subprocess
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from production_line import Line

ID = "00124b0001a2b3c4"


def test_a_bad_destination_costs_nothing(cluster):
    line = Line(cluster, "output", 5)
    (line.dir / "notes").write_text("keep")
    for flags in (["notes"], ["no/dir"], ["."], ["new/"], ["a.hex"], ["a", "--page-size", 512]):
        line.run("device", "issue", "output", "--id", ID, "-o", *flags, code=2)
    assert line.counts() == (0, 0, 5)
    for device, flags, code in [(ID, [], 0), (ID, [], 0), ("b2", [], 2), ("b2", ["--force"], 0)]:
        line.run("device", "issue", "output", "--id", device, "-o", "a", *flags, code=code)


def test_formats_agree_with_zlib_and_srecord(cluster):
    line = Line(cluster, "formats", 1, "--development")
    raw = line.license(ID, "--development")
    page = b"TRNP" + struct.pack("<I", len(raw)) + raw
    page = (page + struct.pack("<I", zlib.crc32(page))).ljust(2048, b"\xff")
    assert line.license(ID, "--format", "page", "--page-size", "0x800") == page
    # This page crosses a 64 KiB boundary.
    text = line.license(ID, "--page-size", 2048, "--address", "0x0800ff08")

    def srecord(*args):
        return subprocess.check_output(["srec_cat", "-", "-intel", *args], input=text)

    assert srecord("-offset", "-0x0800ff08", "-o", "-", "-binary") == page
    rewritten = srecord("-unfill", "0xff", "16", "-o", "-", "-intel", "-crlf")
    for content in (raw, page, text, rewritten, base64.encodebytes(raw)):
        (line.dir / "file").write_bytes(content)
        assert line.verify("file", ID)["development"]
        line.verify("file", "b2", code=3)
        (line.dir / "file").write_bytes(content[:99] + bytes([content[99] ^ 1]) + content[100:])
        line.verify("file", ID, code=3)
    flags = ("--id", ID, "--vendor-root", cluster.vendor_root, "--product", "other")
    assert "not other" in line.run("device", "verify", "out", *flags, code=3)


def test_a_list_is_checked_before_anything_is_counted(cluster):
    line = Line(cluster, "checked", 300)
    command = line.lot("lot", range(1, 302))
    assert "new ids: 301, licenses left: 300" in line.run(*command, code=3)
    line.run("device", "deny", "add", "checked", "--id", f"{300:x}")
    assert "line 300:" in line.run(*line.lot("lot", range(1, 301)), code=3)
    (line.dir / "lot.csv").write_text("n;MAC\n1;a1\n2;1,2E+15\n3;\n4;xyz\n", encoding="utf-16")
    problems = line.run(*command, "--column", "mac", code=2).splitlines()[1:]
    assert [problem.split(":")[0].strip() for problem in problems] == ["line 3", "line 4", "line 5"]
    cost = line.run(*line.lot("lot", [1, 2, 1]), "--dry-run")
    assert (cost["new"], cost["repeated"], cost["remaining"]) == (2, 1, 298)
    assert line.counts() == (0, 0, 300)
    assert not (line.dir / "lot").exists()


def test_the_column_is_shown_and_never_guessed_from_row_numbers(cluster):
    line = Line(cluster, "column", 5)
    (line.dir / "lot.csv").write_text("ID,MAC\n1,A4CF12000001\n2,A4CF12000002\n")
    issue = ("device", "issue", "column", "--csv", "lot.csv", "-o", "lot")
    deny = ("device", "deny", "add", "column", "--csv", "lot.csv")
    sample = ["0000a4cf12000001", "0000a4cf12000002"]
    for command in ((*issue, "--dry-run"), issue, deny):
        assert "--column" in line.run(*command, code=2)
        result = line.run(*command, "--column", "mac")
        assert (result["column"], result["header"], result["sample"]) == (2, "MAC", sample)
        shown = cluster.run(*command, "--column", "mac", cwd=line.dir).stderr
        assert f'column 2 ("MAC"), starting with {sample[0]}' in shown
    assert sorted(line.files("lot")) == sample


def test_unusual_ids_are_named_before_anything_is_counted(cluster):
    line = Line(cluster, "unusual", 5)
    rows = [ID, "2026-11-03", "00124b00", "FFFFFFFFFFFFFFFF", "00124b0001a2b3c5"]
    (line.dir / "lot.csv").write_text("\n".join(rows))
    command = ("device", "issue", "unusual", "--csv", "lot.csv", "-o", "lot")
    problems = line.run(*command, code=2).splitlines()[1:]
    assert [problem.split(":")[0].strip() for problem in problems] == ["line 2", "line 3", "line 4"]
    assert "date" in line.issue(rows[1], code=2)
    assert "blank" in line.issue(rows[3], code=2)
    assert line.counts() == (0, 0, 5)
    assert line.run(*command, "--accept-unusual-ids")["new"] == 5
    line.run("device", "deny", "add", "unusual", "--id", rows[3])


def test_debugger_words_are_converted_only_on_request(cluster):
    line = Line(cluster, "words", 5)
    words, zephyr = "0041002f 31385103 32373438", ("--id-order", "zephyr")
    assert "--id-dump" in line.issue(words, code=2)
    assert "--id-dump" in line.issue(ID, *zephyr, code=2)
    dump = ("--id-dump", "words")
    assert line.issue(words, *dump)["id"] == "2f0041000351383138343732"
    device = line.issue(words, *dump, *zephyr)["id"]
    assert device == "32373438313851030041002f"
    flags = ("--id", words, *dump, *zephyr)
    line.run("device", "verify", "out", *flags, "--vendor-root", cluster.vendor_root)
    assert line.run("device", "list", "words", *flags)["devices"][0]["id"] == device
    (line.dir / "lot.csv").write_text(words)
    deny = ("device", "deny", "add", "words", "--csv", "lot.csv")
    assert "--id-dump" in line.run(*deny, code=2)
    line.run(*deny, *dump, *zephyr)
    assert line.run("device", "deny", "list", "words")["ids"] == [device]


def test_new_only_licenses_one_of_the_boards_that_share_an_id(cluster):
    line = Line(cluster, "twins", 5)

    def issue(board):
        flags = ("--id", ID, "--new-only", "-o", f"board-{board}.lic")
        return cluster.run("device", "issue", "twins", *flags, code=None, cwd=line.dir).returncode

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(issue, range(8))) == [0] + [3] * 7
    assert len(line.files(".")) == 1
    known = int(ID, 16)
    message = line.run(*line.lot("lot", [known + 1, known, known + 1]), "--new-only", code=3)
    assert "line 2:" in message and "line 3: it repeats" in message
    assert line.counts() == (1, 0, 4)
    line.run("device", "station", "draw", "twins", "--count", 2, "--station", "station")
    for code in (0, 3):
        line.issue("b2", "--new-only", "--station", "station", "--offline", code=code)


def relay(listener, host, cut):
    """Relays one connection, and closes it in place of a reply once `cut()` holds."""
    address, port = host.rsplit(":", 1)
    with listener.accept()[0] as client, socket.create_connection((address, int(port))) as server:
        while True:
            source = select.select([client, server], [], [])[0][0]
            data = source.recv(65536)
            if not data or (source is server and cut()):
                return bool(data)
            (client if source is server else server).sendall(data)


def test_new_only_accepts_a_board_whose_reply_was_lost(cluster):
    line = Line(cluster, "lost", 5)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(60)
        lost = pool.submit(relay, listener, cluster.hosts[0], lambda: line.counts()[0] == 1)
        pool.submit(relay, listener, cluster.hosts[0], lambda: False)
        line.issue(ID, "--new-only", "--host", f"127.0.0.1:{listener.getsockname()[1]}")
        assert lost.result()
    line.verify("out", ID)
    assert "already counted" in line.issue(ID, "--new-only", code=3)
    assert line.counts() == (1, 0, 4)


def test_a_line_needs_permission_and_obeys_the_deny_list(cluster):
    line = Line(cluster, "denied", 5)
    token = line.dir / "token"
    token.write_text(cluster.run("token", "issue", "line-1").stdout)
    env = cluster.env | {"TRINE_CA": cluster.ca, "TRINE_TOKEN_FILE": str(token)}
    line.issue(ID, env=env, code=5)
    line.run("device", "allow", "denied", "line-1")
    line.issue(ID, env=env)
    line.run("device", "deny", "add", "denied", "--id", ID.upper())
    assert line.run("device", "deny", "list", "denied")["ids"] == [ID]
    assert line.run("device", "list", "denied", "--id", ID)["devices"][0]["denied"]
    line.issue(ID, env=env, code=3)
    (line.dir / "ids").write_text(ID)
    line.run("device", "deny", "remove", "denied", "--csv", "ids", env=env, code=5)
    line.run("device", "deny", "remove", "denied", "--csv", "ids")
    assert not line.issue(ID, env=env)["new"]
    line.run("device", "allow", "denied", "line-1", "--remove")
    line.issue(ID, env=env, code=5)


@pytest.mark.failover
def test_a_killed_list_resumes_during_a_failover(cluster):
    line = Line(cluster, "resumed", 2500)
    command = line.lot("lot", range(1, 2501))
    before = line.kill_while_issuing("lot", *command)
    cluster.kill_leader()
    assert "Issuing: 1024 of 2500" in cluster.run(*command, cwd=line.dir).stderr
    after = line.files("lot")
    assert len(after) == 2500 and before.items() <= after.items()
    assert line.counts() == (2500, 0, 0)
    (last,) = line.run("device", "list", "resumed", "--last", 1)["devices"]
    line.verify(f"lot/{last['id']}.lic", f"{2500:x}")
    (line.dir / "lot.csv").write_text(cluster.run("device", "list", "resumed", "--csv").stdout)
    assert line.run(*command, "--dry-run")["known"] == 2500
