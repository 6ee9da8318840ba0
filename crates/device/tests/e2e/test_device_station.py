"""Offline stations: outages, crashes and reconciliation."""

import shutil

import pytest
from production_line import Line

from conftest import free_port

STATION = ("--station", "station")
OFFLINE = (*STATION, "--offline")


def draw(line, count, *flags, **options):
    flags = ("--count", count, "--name", "hall-1", *STATION, *flags)
    return line.run("device", "station", "draw", line.product, *flags, **options)


def status(line):
    return line.run("device", "station", "status", *STATION)["draws"]


def give_back(line):
    return line.run("device", "station", "return", *STATION)["draws"]


def tear_last_record(line):
    journal = line.dir / "station/station.journal"
    journal.write_bytes(journal.read_bytes()[:-7])


def test_a_draw_is_debited_at_once_and_reconciled_on_return(cluster):
    line = Line(cluster, "drawn", 10)
    draw(line, 11, code=3)
    draw(line, 1)
    draw(line, 4)
    assert line.counts() == (0, 5, 5)
    assert (line.dir / "station/station.journal").stat().st_mode & 0o077 == 0
    assert line.issue("a1", *OFFLINE, env=cluster.bare_env)["remaining"] == 4
    offline = line.license("a2", *OFFLINE)
    assert line.verify("out", "a2")["draw"] == 2
    assert line.license("0x00A2", *STATION) == offline
    assert line.counts() == (0, 5, 5)

    line.run("device", "deny", "add", "drawn", "--id", "a2")
    line.issue("a2", *STATION, code=3)
    line.run("device", "station", "sync", *STATION)
    assert line.counts() == (2, 3, 5)
    line.issue("a2", *OFFLINE, code=3)
    line.run("device", "deny", "remove", "drawn", "--id", "a2")

    assert give_back(line)[0]["returned"] == 3
    assert line.license("a2") == line.license("a2", *OFFLINE) == offline
    line.issue("a3", *OFFLINE, code=3)
    assert len(line.run("device", "station", "sync", "--again", *STATION)["draws"]) == 2
    assert line.counts() == (2, 0, 8)


def test_an_id_issued_online_and_offline_counts_once(cluster):
    line = Line(cluster, "twice", 5)
    draw(line, 2)
    online = line.license("a1")
    assert line.license("a1", *OFFLINE) != online
    line.verify("out", "a1")
    assert give_back(line)[0]["duplicates"] == 1
    assert line.counts() == (1, 0, 4)
    assert line.license("a1", *STATION) == online


def test_interrupted_steps_are_repeated_at_no_cost(cluster):
    line = Line(cluster, "torn", 10)
    draw(line, 10)
    tear_last_record(line)
    assert status(line)[0]["state"] == "drawing"
    draw(line, 10)
    assert line.counts() == (0, 10, 0)
    line.issue("a1", *OFFLINE)
    tear_last_record(line)
    assert line.issue("a2", *OFFLINE)["remaining"] == 9
    give_back(line)
    tear_last_record(line)
    line.issue("a3", *OFFLINE, code=3)
    assert give_back(line)[0]["state"] == "returned"
    assert line.counts() == (1, 0, 9)


def test_killed_and_concurrent_processes_never_share_a_serial(cluster):
    line = Line(cluster, "killed", 700)
    draw(line, 700)
    lots = [line.lot("lot", range(1, 601))]
    before = line.kill_while_issuing("lot", *lots[0], *OFFLINE)
    assert status(line)[0]["issued"] >= len(before)
    lots += [line.lot(f"lot{n}", range(600 + n, 610 + n)) for n in range(8)]
    processes = [cluster.start(*lot, *OFFLINE, cwd=line.dir) for lot in reversed(lots)]
    assert not any(process.wait(120) for process in processes)
    assert before.items() <= line.files("lot").items()
    licenses = {content for lot in lots for content in line.files(lot[-1]).values()}
    assert len(licenses) == len({content[27:31] for content in licenses}) == 616
    assert give_back(line)[0]["excess"] == 0
    assert line.counts() == (616, 0, 84)


def test_a_copied_station_shows_as_excess(cluster):
    line = Line(cluster, "copied", 5)
    draw(line, 2)
    shutil.copytree(line.dir / "station", line.dir / "copy")
    line.issue("a1", *OFFLINE)
    line.run("device", "issue", "copied", "--id", "a2", "-o", "a", "--station", "copy", "--offline")
    give_back(line)
    assert line.run("device", "station", "return", "--station", "copy")["draws"][0]["excess"] == 1
    assert line.counts() == (2, 0, 3)


def test_development_stock_is_used_only_on_request(cluster):
    line = Line(cluster, "sample", 5, "--development")
    draw(line, 2, code=3)
    draw(line, 2, "--development")
    line.issue("a1", *OFFLINE, code=3)
    assert line.issue("a1", *OFFLINE, "--development")["development"]
    listed = line.run("device", "station", "list", "sample", *STATION, "--development")
    assert listed["ids"] == ["00000000000000a1"]


@pytest.mark.failover
def test_the_station_answers_when_the_cluster_cannot(cluster):
    line = Line(cluster, "outage", 4)
    draw(line, 3)
    line.issue("a1")
    assert line.issue("a2", *STATION)["offline"]
    down = ("--host", f"127.0.0.1:{free_port()}")
    failing = cluster.start("device", "station", "return", *STATION, *down, cwd=line.dir)
    with cluster.frozen("node-1", "node-2"):
        assert line.issue("a3", *STATION)["offline"]
    assert failing.wait(120) == 4
    assert line.issue("a4", *OFFLINE)["remaining"] == 0
