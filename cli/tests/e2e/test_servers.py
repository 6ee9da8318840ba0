"""Several independent servers, from a list and from a folder."""

from pathlib import Path

import pytest
from agent_support import Agent
from local_support import User, Vendor

from conftest import eventually, free_port, new_cluster


@pytest.fixture(scope="module")
def other():
    """Another vendor's server, which also sells `demo`."""
    with new_cluster() as other:
        other.license("cam", "--seats", 1, "--text", "cam", "--units", 10)
        other.license("demo", "--seats", 1, "--text", "other")
        other.license("frames", "--seats", 1, "--units", 10)
        other.license("old", "--seats", 1, "--expiration", "2020-01-01")
        yield other


def credentials(cluster, file, hosts=None):
    pem = "".join(Path(it).read_text() for it in (*cluster.application, cluster.ca))
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"Trine-Hosts: {hosts or ','.join(cluster.hosts)}\n{pem}")
    return file


def test_a_folder_serves_two_vendors_despite_a_damaged_file_and_a_dead_server(
    cluster, other, tmp_path
):
    user, folder = User(tmp_path), tmp_path / ".config/trine/servers"
    credentials(cluster, folder / "a.credentials", f"127.0.0.1:{free_port()}")
    (folder / "b.credentials").write_text("damaged")
    credentials(cluster, folder / "c.credentials")
    credentials(other, folder / "d.CREDENTIALS")
    assert user.uses("cam") == "cam"
    assert user.uses("demo", "--vendor-root", other.vendor_root) == "other"
    assert user.uses("demo", "--vendor-root", cluster.vendor_root) == ""
    assert user.json("units", "consume", "cam", 1, "--id", "folder")["remaining"] == 9
    assert user.json("units", "consume", "cam", 1, "--id", "folder")["remaining"] == 9


def test_a_list_is_asked_in_its_order_until_a_server_has_a_seat(cluster, other, tmp_path):
    user = User(tmp_path)
    files = [credentials(other, tmp_path / "1"), credentials(cluster, tmp_path / "2")]
    user.env["TRINE_CREDENTIALS"] = ":".join(map(str, files))
    listed = {it["name"] for it in user.json("products")["products"]}
    assert listed == {"cam", "demo", "frames", "old"}
    with user.job("demo"):
        assert len(other.json("seats", "demo")["seats"]) == 1
        assert user.uses("demo") == ""
    seat = user.json("acquire", "demo:2")
    for verb in ("renew", "release"):
        user.run(verb, seat["lease"], "--token", seat["token"])
    assert user.refusal("nothing") == "UNKNOWN_PRODUCT"


def test_a_pinned_program_asks_no_other_vendor_for_a_seat_or_units(cluster, other, tmp_path):
    user, pin = User(tmp_path), ["--vendor-root", cluster.vendor_root]
    credentials(other, tmp_path / ".config/trine/servers/other.credentials")
    # The other server would have refused the count with another reason.
    assert user.refusal("cam:2", *pin) == "UNKNOWN_PRODUCT"
    assert user.refusal("cam:2") == "COUNT_TOO_HIGH"


@pytest.mark.parametrize("value", ["127.0.0.1:{port}", "not a host!"])
def test_codemeter_host_of_other_software_hides_no_server(cluster, tmp_path, value):
    user = User(tmp_path)
    user.env["CODEMETER_HOST"] = value.format(port=free_port())
    file = credentials(cluster, tmp_path / "site.credentials")
    user.uses("demo", via=["env", f"TRINE_CREDENTIALS={file}"])
    user.uses("demo", via=["env", f"TRINE_SERVERS_DIR={tmp_path}"])


def listing(tmp_path, *servers):
    """A user whose TRINE_CREDENTIALS lists these pairs of a cluster and its hosts."""
    user = User(tmp_path)
    files = [credentials(it, tmp_path / f"{n}.pem", hosts) for n, (it, hosts) in enumerate(servers)]
    user.env["TRINE_CREDENTIALS"] = ":".join(map(str, files))
    return user


def behind(agent, tmp_path):
    user = User(tmp_path / "program")
    user.env["TRINE_HOST"] = f"unix:{agent.socket}"
    return user


def test_a_pinned_program_behind_the_agent_has_every_server(cluster, other, tmp_path):
    agent = Agent(cluster, "both", env=listing(tmp_path, (cluster, None), (other, None)).env)
    user = behind(agent, tmp_path)
    assert user.uses("demo", "--vendor-root", other.vendor_root) == "other"
    assert user.uses("demo", "--vendor-root", cluster.vendor_root) == ""
    assert user.uses("cam", "--vendor-root", other.vendor_root) == "cam"
    assert user.refusal("cam", "--vendor-root", cluster.vendor_root) == "UNKNOWN_PRODUCT"


def test_units_that_are_retried_through_a_new_agent_are_charged_once(other, tmp_path):
    for pod in ("pod-1", "pod-2"):
        user = behind(Agent(other, pod, env=other.app_env | {"TRINE_MACHINE": pod}), tmp_path)
        assert user.json("units", "consume", "frames", 1, "--id", "frame-17")["remaining"] == 9


def test_why_lists_each_answer_and_a_dead_server_hides_no_refusal(cluster, other, tmp_path):
    dead = f"127.0.0.1:{free_port()}"
    direct = listing(tmp_path, (cluster, dead), (other, None))
    for user in (direct, behind(Agent(cluster, "why", env=direct.env), tmp_path)):
        assert user.refusal("old") == "LICENSE_EXPIRED"
        sources = user.json("why", "old", code=3)["sources"]
        first, second = (it for it in sources if it["kind"] == "server")
        assert (first["name"], first["reason"]) == (dead, "UNREACHABLE")
        assert "TRINE_CREDENTIALS" in first["configured"] and "1.pem" in second["configured"]
        assert second["reason"] == "LICENSE_EXPIRED"
        assert all(it["next"] for it in sources)
        assert "A start would succeed" in user.run("why", "cam").stdout
        assert not other.json("seats", "cam")["seats"]
        with user.job("cam"):
            assert "NO_SEAT_FREE" in user.run("why", "cam", code=3).stdout
        eventually(lambda: not other.json("seats", "cam")["seats"])


def test_an_outage_behind_the_agent_is_not_blamed_on_it(cluster, tmp_path):
    dead = f"127.0.0.1:{free_port()}"
    agent = Agent(cluster, "alone", env=listing(tmp_path, (cluster, dead)).env)
    user = behind(agent, tmp_path)
    error = user.error("run", "demo", "--", "true", code=4)
    assert "the agent cannot use the cluster" in error["message"]
    assert "the agent runs" in error["next"]
    assert dead in user.run("why", "demo", code=4).stdout


@pytest.mark.parametrize("variable", ["TRINE_CREDENTIALS", "TRINE_KEY", "TRINE_TOKEN_FILE"])
def test_a_pasted_key_reaches_no_message(cluster, tmp_path, variable):
    user, key = User(tmp_path), Path(cluster.application[1]).read_text()
    user.env |= {"TRINE_HOST": cluster.hosts[0], "TRINE_CA": cluster.ca, "RUST_LOG": "trace"}
    user.env |= {"TRINE_CERT": cluster.application[0]} if variable == "TRINE_KEY" else {}
    for pasted in (key, key.replace("\n", " ")):
        user.env[variable] = pasted
        for command in (["why", "demo"], ["run", "demo", "--", "true"], ["cluster", "status"]):
            done = user.run(*command, code=2)
            assert variable in done.stderr
            assert key.splitlines()[1][-20:] not in done.stdout + done.stderr


def test_the_holder_of_a_node_locked_seat_is_listed(tmp_path):
    user = User(tmp_path / "user")
    Vendor(tmp_path / "vendor").license(user, "cad")
    with user.job("cad"):
        assert user.json("products", "cad", "--holders")["total"] == 1
        assert "NO_SEAT_FREE" in user.run("why", "cad", code=3).stdout
    assert user.json("why", "cad")["would_start"]
