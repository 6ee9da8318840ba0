"""A single server that starts without its directory, or without a license."""

import os
import re
import shutil
import subprocess
import tempfile

import pytest
import test_serve
from console_browser import http

from conftest import TRINE, eventually, read_json

site, vendor_keys = test_serve.site, test_serve.vendor_keys

MUST_NOT_RUN = 6


def refusal(site):
    """The marker that the refusal says to delete."""
    code, message = site.refused_start()
    assert code == MUST_NOT_RUN and "mount its volume" in message, message
    return re.search(r'delete ([^"]+)', message)[1]


def test_it_refuses_until_the_volume_is_back_or_the_marker_is_deleted(site):
    first, volume = site.serve()["cluster"], site.home / "volume"
    site.stop()
    site.dir.rename(volume)
    refusal(site)
    assert not site.dir.exists()
    # A mount point, and then a link into a volume.
    site.dir.mkdir()
    refusal(site)
    site.dir.rmdir()
    site.dir.symlink_to("nowhere")
    refusal(site)
    site.dir.unlink()
    site.dir.symlink_to(volume)
    assert site.serve()["cluster"] == first

    site.stop()
    site.dir.unlink()
    os.remove(refusal(site))
    assert site.serve()["cluster"] != first

    # Another server lies where this one was mounted.
    site.stop()
    shutil.rmtree(site.dir)
    volume.rename(site.dir)
    os.remove(refusal(site))
    assert site.serve()["cluster"] == first


def test_a_temporary_directory_leaves_no_marker_and_an_unwritable_one_stops_nothing(site):
    with tempfile.TemporaryDirectory(dir=TRINE.parent) as state:
        if state.startswith((tempfile.gettempdir(), "/tmp")):
            pytest.skip("the build directory is temporary too")
        site.env["XDG_STATE_HOME"] = state
        site.serve()
        assert os.listdir(state) == []
    (site.home / "file").touch()
    site.env["XDG_STATE_HOME"] = str(site.home / "file")
    site.serve()
    eventually(lambda: "no marker is written" in site.log.read_text())


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_root_marks_a_directory_of_another_user(site):
    site.dir.mkdir()
    site.home.chmod(0o711)
    shutil.chown(site.dir, "nobody")
    site.serve()
    site.stop()
    shutil.rmtree(site.dir)
    refusal(site)


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_the_services_marker_survives_a_volume_at_var_lib_trine(site):
    lib, volume = site.home / "lib", site.home / "volume"
    lib.mkdir()
    volume.mkdir()
    sandbox = ["bwrap", "--dev-bind", "/", "/", "--bind", lib, "/var/lib"]
    serve = [TRINE, "--json", "serve", f"--listen=127.0.0.1:{site.port}", "--while-stdin-open"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": site.env}
    mounted = [*sandbox, "--bind", volume, "/var/lib/trine", *serve]
    with subprocess.Popen(mounted, **pipes) as server:
        read_json(server.stdout)
    done = subprocess.run(sandbox + serve, stderr=subprocess.PIPE, timeout=60, **pipes)
    assert done.returncode == MUST_NOT_RUN and "/var/lib/trine-server/id" in done.stderr


def test_without_a_license_it_is_ready_but_never_healthy(site):
    health = f"127.0.0.1:{site.port + 2}"
    site.serve("--health", health)
    assert http().get(f"http://{health}/readyz").ok
    assert "no license is installed" in site.run("cluster", "doctor", code=None).stdout
    assert "No licenses are installed" in site.run("cluster", "status").stdout
    browser = http()
    link = read_json(site.start("--json", "console").stdout)["login_link"]
    browser.get(link)

    def overview():
        page = browser.get(link.split("/login")[0]).text
        assert "Healthy" not in page
        return page

    eventually(lambda: "no license is installed" in overview())
    site.run("trust", "add", site.vendor / "vendor.root")
    site.license("cad", "--seats", 2, "--hosting", "server")
    assert "LICENSE_NONE" not in str(site.findings())
