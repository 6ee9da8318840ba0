"""The forms of `--database` that providers print, against PostgreSQL with TLS."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from portal_fixtures import Portal, postgres_server, psql

from conftest import eventually, free_port


@pytest.mark.parametrize("hosts", ["a.test:5432,b.test:5432/portal", "/portal?host=a.test,b.test"])
def test_several_hosts_are_refused_with_the_remedy(tmp_path, hosts):
    error = Portal(tmp_path, f"postgres://{hosts}").run("serve", code=1).stderr
    assert "follows the primary" in error


def test_the_systems_cas_are_used_and_a_refused_certificate_has_a_remedy(tmp_path):
    port = free_port()
    with postgres_server(port) as create:
        local = create()
        data = Path(psql(local, "SHOW data_directory").strip())

        def openssl(words):
            subprocess.run(["openssl", *words.split()], cwd=data, check=True, capture_output=True)

        def certify(extensions):
            openssl(f"x509 -req -in csr -CA ca.crt -CAkey ca.key -out server.crt {extensions}")
            psql(local, "ALTER SYSTEM SET ssl = on; SELECT pg_reload_conf()")

        def outcome(**variables):
            url = f"postgres://portal@127.0.0.1:{port}/postgres?sslrootcert=system"
            portal = Portal(tmp_path, url)
            command, env = [*portal.command, "backup", tmp_path / "file"], portal.env | variables
            return subprocess.run(command, env=env, check=False, capture_output=True).stderr

        new = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        openssl(f"{new} -x509 -subj /CN=ca -keyout ca.key -out ca.crt")
        openssl(
            f"{new} -subj /CN=db -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out csr"
        )
        if os.getuid() == 0:
            shutil.chown(data / "server.key", "nobody")
        certify("-copy_extensions copy")
        eventually(lambda: b"sslrootcert=FILE" in outcome())
        trusted = {"SSL_CERT_FILE": str(data / "ca.crt")}
        assert b"holds no portal" in outcome(**trusted)
        certify("")
        eventually(lambda: b"version 3" in outcome(**trusted))
