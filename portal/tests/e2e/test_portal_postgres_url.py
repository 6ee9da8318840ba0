"""The forms of `--database` that providers print, against PostgreSQL with TLS."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from local_support import at
from portal_fixtures import Portal, postgres_server, psql

from conftest import eventually, free_port


@pytest.mark.parametrize("hosts", ["a.test:5432,b.test:5432/portal", "/portal?host=a.test,b.test"])
def test_several_hosts_are_refused_with_the_remedy(tmp_path, hosts):
    error = Portal(tmp_path, f"postgres://{hosts}").run("serve", code=1).stderr
    assert "follows the primary" in error


NEW = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
SUBJECT = "-subj /CN=db -addext subjectAltName=IP:127.0.0.1"


class Server:
    """PostgreSQL with the CAs `own` and `public`. The second stands in for the system's."""

    def __init__(self, local, port):
        self.local, self.port = local, port
        self.data = Path(psql(local, "SHOW data_directory").strip())
        for name in ("own", "public"):
            self.openssl(f"{NEW} -x509 -subj /CN={name} -keyout {name}.key -out {name}.crt")
        self.openssl(f"{NEW} {SUBJECT} -keyout server.key -out csr")
        if os.getuid() == 0:
            shutil.chown(self.data / "server.key", "nobody")

    def openssl(self, words, via=()):
        command = [*via, "openssl", *words.split()]
        subprocess.run(command, cwd=self.data, check=True, capture_output=True)

    def certify(self, ca, extensions="-copy_extensions copy"):
        signer = f"-CA {ca}.crt -CAkey {ca}.key"
        self.openssl(f"x509 -req -in csr {signer} -out server.crt {extensions}")
        self.reload()

    def reload(self):
        loaded = "SELECT pg_conf_load_time()"
        before = psql(self.local, loaded)
        psql(self.local, "ALTER SYSTEM SET ssl = on; SELECT pg_reload_conf()")
        eventually(lambda: psql(self.local, loaded) != before)

    def url(self, query):
        return f"postgres://portal@127.0.0.1:{self.port}/postgres?{query}"

    def run(self, command, variables):
        env = {"PATH": os.environ["PATH"], "HOME": str(self.data), "SSL_CERT_FILE": "public.crt"}
        options = {"cwd": self.data, "capture_output": True, "text": True}
        return subprocess.run(command, env=env | variables, check=False, **options)

    def outcome(self, query, **variables):
        command = [*Portal(self.data, self.url(query)).command, "backup", "file"]
        return self.run(command, variables).stderr

    def connects(self, query, **variables):
        """Whether the portal connects, which must be what psql does."""
        outcome = self.outcome(query, **variables)
        reference = self.run(["psql", "-Xc", "SELECT 1", self.url(query)], variables)
        connects = "holds no portal" in outcome
        assert connects == (reference.returncode == 0), (query, outcome, reference.stderr)
        return connects


@pytest.fixture
def server():
    port = free_port()
    with postgres_server(port) as create:
        yield Server(create(), port)


def test_the_systems_cas_are_used_and_a_refused_certificate_has_a_remedy(server):
    server.certify("own")
    assert "sslrootcert=FILE" in server.outcome("sslrootcert=system")
    assert "sslrootcert=FILE" in server.outcome("sslmode=require", PGSSLROOTCERT="system")
    server.certify("public")
    for query in ("sslrootcert=system", "sslmode=verify-full"):
        assert "holds no portal" in server.outcome(query)
    server.certify("public", extensions="")
    assert "version 3" in server.outcome("sslrootcert=system")


@pytest.mark.parametrize("mode", ["require", "verify-ca", "verify-full"])
def test_only_the_cas_in_sslrootcert_count_as_for_psql(server, mode):
    query = f"sslmode={mode}&sslrootcert=own.crt"
    assert not server.connects(query)
    server.certify("public")
    assert not server.connects(query)
    assert not server.connects("", PGSSLMODE=mode, PGSSLROOTCERT="own.crt")
    assert server.connects(f"sslmode={mode}&sslrootcert=public.crt", PGSSLROOTCERT="own.crt")
    assert server.connects(f"sslmode={mode}&sslrootcert=missing.crt") == (mode == "require")
    assert not server.connects(f"sslmode={mode}&sslrootcert=PG_VERSION")
    assert server.connects("sslmode=prefer&sslrootcert=own.crt")
    server.certify("own")
    assert server.connects(query)
    other_name = f"{query}&host=db.test&hostaddr=127.0.0.1"
    assert server.connects(other_name) == (mode != "verify-full")

    # PostgreSQL's manual begins with a self-signed certificate.
    for days_ago in (0, 40):
        words = f"req -x509 -days 30 {SUBJECT} -key server.key -out server.crt"
        server.openssl(words, via=at(f"-{days_ago}d"))
        server.reload()
        assert not server.connects(query)
        assert server.connects(f"sslmode={mode}&sslrootcert=server.crt") == (days_ago == 0)
        if days_ago == 0:
            named = other_name.replace("own.crt", "server.crt")
            assert server.connects(named) == (mode != "verify-full")


def test_a_portal_serves_with_its_own_ca_and_a_client_certificate(server, tmp_path):
    server.openssl(f"{NEW} -subj /CN=portal -addext keyUsage=digitalSignature -keyout key -out a")
    server.openssl("x509 -req -in a -CA own.crt -CAkey own.key -copy_extensions copy -out crt")
    rules = "local all all trust\nhostssl all all 127.0.0.1/32 cert\n"
    (server.data / "pg_hba.conf").write_text(rules)
    psql(server.local, "ALTER SYSTEM SET ssl_ca_file = 'own.crt'")
    server.certify("own")
    query = f"sslmode=verify-full&sslrootcert={server.data}/own.crt"
    assert not server.connects(query)
    query += f"&sslcert={server.data}/crt&sslkey={server.data}/key"
    with Portal(tmp_path, server.url(query)) as portal:
        # Its row is larger than the buffers on the way.
        name = portal.api.customer()["name"]
        portal.sql(
            "UPDATE customers SET metadata_json = json_build_object('a', repeat('x', 4000000))"
        )
        assert len(portal.api.get("customers", q=name)["items"][0]["metadata"]["a"]) == 4_000_000
        others = "FROM pg_stat_activity WHERE client_addr IS NOT NULL"
        assert "t" in psql(server.local, f"SELECT pg_terminate_backend(pid) {others}")
        eventually(lambda: portal.api.request("POST", "customers", json={"name": "next"}).ok)
    eventually(lambda: psql(server.local, f"SELECT COUNT(*) {others}") == "0\n")
