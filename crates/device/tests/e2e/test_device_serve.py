"""`trine device serve`, with the requests that lmp-device-register and mos send."""

import json
import re
import shutil
import ssl
import subprocess
import threading
from base64 import b64decode, encodebytes
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from uuid import uuid4

import pytest
import requests
import tomllib

from conftest import eventually, read_json

TOKEN, OTHER_TOKEN, UPSTREAM_TOKEN = "a" * 24, "b" * 24, "c" * 40
OPEN = ("--plain-http", "--no-auth")


def openssl(command, text=None):
    arguments = ["openssl", *command.split()]
    return subprocess.run(arguments, input=text, text=True, capture_output=True, check=True).stdout


def certify(name, subject, options=""):
    openssl(f"ecparam -genkey -name prime256v1 -out {name}.key")
    openssl(f"req -x509 -key {name}.key -subj {subject} -out {name}.pem {options}")


def csr(subject, key="ec -pkeyopt ec_paramgen_curve:P-256", options=""):
    usage = "-addext keyUsage=critical,digitalSignature -addext extendedKeyUsage=clientAuth"
    return openssl(f"req -newkey {key} -nodes -keyout device.key -subj {subject} {usage} {options}")


def registration(device=None):
    device = device or str(uuid4())
    return {
        "use-ostree-server": "true",
        "sota-config-dir": "/var/sota",
        "hardware-id": "imx8mm",
        "name": "unit-1",
        "uuid": device,
        "csr": csr(f"/CN={device}/OU=acme/businessCategory=production"),
        "overrides": {"pacman": {"tags": '"main"', "reset_apps": '" "'}},
    }


@pytest.fixture(scope="module", autouse=True)
def factory(cluster):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(cluster.home)
        certify("factory_ca", "/CN=Factory-CA/OU=acme")
        signed = "-CA factory_ca.pem -CAkey factory_ca.key"
        certify("local-ca", "/CN=local/OU=acme", signed)
        names = "DNS:gateway.example,DNS:ostree.example,IP:127.0.0.1"
        leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
        certify("tls", "/CN=gateway.example", f"{signed} {leaf}")
        Path("certs").mkdir()
        shutil.copy("tls.pem", "certs/tls-crt")
        shutil.copy("factory_ca.pem", "certs")
        # Certificate and key in one file: the key must not reach a device.
        both = Path("local-ca.pem").read_text() + Path("local-ca.key").read_text()
        Path("certs/local-ca.pem").write_text(both)
        Path("certs/local-ca.key").write_text(both)
        Path("tokens").write_text(f"# line 1\r\n{TOKEN}\r\n\r\n{OTHER_TOKEN}\r\n", "utf-16")
        Path("upstream.token").write_text(UPSTREAM_TOKEN + "\n")
        cluster.license("gateway", "--devices", 100)
        cluster.license("scarce", "--devices", 1)
        yield


class Server:
    def __init__(self, cluster, *args, **options):
        serve = ("--json", "device", "serve", "--listen", "127.0.0.1:0")
        self.process = cluster.start(*serve, *args, **options)
        self.url = read_json(self.process.stdout)["url"]

    def call(self, method, path, status, **options):
        options |= {"verify": "factory_ca.pem", "allow_redirects": False, "timeout": 90}
        response = requests.request(method, self.url + path, **options)
        assert response.status_code == status, response.text
        return response.content and response.json()

    def sign(self, body, status=201, token=TOKEN, header="OSF-TOKEN"):
        return self.call("POST", "/sign", status, json=body, headers={header: token})

    def license(self, device, product="gateway", status=200, token=TOKEN, path="/api/v1/license"):
        body = {"type": product, "device_id": device, "app": "demo"}
        headers = {"Authorization": f"Bearer {token}"}
        reply = self.call("POST", path, status, json=body, headers=headers)
        assert bool(reply["text"]) == (status == 200)
        return reply

    def left(self):
        return self.license("1")["left"]


@pytest.fixture(scope="module")
def server(cluster):
    tls = ("--tls-cert", "tls.pem", "--tls-key", "tls.key")
    return Server(cluster, "gateway", "scarce", *tls, "--token-file", "tokens", "--certs", "certs")


@pytest.fixture
def costs_nothing(server):
    before = server.left()
    yield
    assert server.left() == before


def verify(cluster, text, device):
    Path("license").write_text(text)
    cluster.run("device", "verify", "license", "--id", device, "--vendor-root", cluster.vendor_root)


def test_a_device_gets_a_certificate_a_configuration_and_a_license(cluster, server):
    server.call("HEAD", "/sign", 200)
    body, before = registration(), server.left()
    files = server.sign(body)
    assert server.left() == before - 1
    verify(cluster, files.pop("trine.license"), body["uuid"])
    leaf = files.pop("client.pem")
    assert files.pop("root.crt") == Path("factory_ca.pem").read_text()
    assert files.pop("client.chained") == leaf + Path("local-ca.pem").read_text()
    openssl("verify -purpose sslclient -CAfile factory_ca.pem -untrusted local-ca.pem", leaf)
    for part in ("-subject -nameopt dump_all,dump_der", "-pubkey"):
        assert openssl(f"x509 -noout {part}", leaf) == openssl(f"req -noout {part}", body["csr"])
    text = openssl("x509 -noout -text", leaf)
    critical = re.findall(r"critical\s+(.*)", text)
    assert critical == ["Digital Signature", "TLS Web Client Authentication"]
    start, end = map(ssl.cert_time_to_seconds, re.findall(r"Not \w+ ?: (.*)", text))
    assert end - start == 7300 * 86400
    gateway = "https://gateway.example:8443"
    assert tomllib.loads(files.pop("sota.toml")) == {
        "tls": {"server": gateway} | {f"{it}_source": "file" for it in ("ca", "pkey", "cert")},
        "provision": {"server": gateway, "primary_ecu_hardware_id": "imx8mm"},
        "uptane": {"repo_server": f"{gateway}/repo", "key_source": "file"},
        "pacman": {
            "type": "ostree+compose_apps",
            "ostree_server": "https://ostree.example:8443/ostree",
            "compose_apps_root": "/var/sota/compose-apps",
            "tags": "main",
            "reset_apps": " ",
        },
        "storage": {"type": "sqlite", "path": "/var/sota/"},
        "import": {
            "tls_cacert_path": "/var/sota/root.crt",
            "tls_pkey_path": "/var/sota/pkey.pem",
            "tls_clientcert_path": "/var/sota/client.pem",
        },
    }
    assert not files


def test_a_repeat_is_free_and_gets_a_new_serial(server):
    device = str(uuid4())
    first, left = server.sign(registration(device)), server.left()
    second = server.sign(registration(device.upper()), token=OTHER_TOKEN, header="Authorization")
    assert (second["trine.license"], server.left()) == (first["trine.license"], left)
    assert len({openssl("x509 -noout -serial", it["client.pem"]) for it in (first, second)}) == 2


def test_overrides_set_and_remove_keys(server):
    overrides = {
        "tls": {"pkey_source": '"pkcs11"'},
        "import": {"tls_pkey_path": "", "tls_clientcert_path": None},
        "logger": {"loglevel": "2"},
    }
    changes = {"overrides": overrides, "sota-config-dir": "/my sota", "use-ostree-server": "false"}
    config = tomllib.loads(server.sign(registration() | changes)["sota.toml"])
    assert config["tls"]["pkey_source"] == "pkcs11"
    assert config["import"] == {"tls_cacert_path": "/my sota/root.crt"}
    assert config["logger"] == {"loglevel": 2}
    assert config["pacman"]["ostree_server"] == "https://gateway.example:8443/treehub"


@pytest.mark.parametrize("key", ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-384", "ed25519"])
def test_the_key_is_copied_and_requested_extensions_are_not(server, key):
    wanted = "-addext basicConstraints=CA:TRUE -addext subjectAltName=DNS:other.example"
    request = csr(f"/CN={uuid4()}/OU=acme", key, wanted)
    leaf = server.sign({"csr": request, "hardware-id": "x"})["client.pem"]
    assert openssl("x509 -noout -pubkey", leaf) == openssl("req -noout -pubkey", request)
    assert not re.search("CA:TRUE|other.example", openssl("x509 -noout -text", leaf))


def test_a_bad_field_is_named(server, costs_nothing):
    good = registration()
    device = good["uuid"]
    first, *lines, last = good["csr"].splitlines()
    edited = encodebytes(b64decode("".join(lines)).replace(b"production", b"Production")).decode()
    Path("printable.cnf").write_text("[req]\nstring_mask = default\ndistinguished_name = dn\n[dn]")
    for field, value, reason in [
        ("csr", "nonsense", "PEM"),
        (
            "csr",
            csr(f"/CN={device}/OU=acme/O=Who?", options="-config printable.cnf"),
            "unsupported",
        ),
        ("csr", f"{first}\n{edited}{last}\n", "signature"),
        ("csr", csr("/OU=acme"), "no CN"),
        ("csr", csr("/CN=kitchen/OU=acme"), "UUID"),
        ("csr", csr(f"/CN={'f' * 32}/OU=acme"), "blank"),
        ("csr", csr(f"/CN={device}"), "OU"),
        ("csr", csr(f"/CN={device}/OU=other"), "OU"),
        ("csr", csr(f"/CN={device}/OU=acme/CN={uuid4()}"), "repeats"),
        ("uuid", str(uuid4()), "CN"),
        ("group", "beta", "--device-group"),
        ("hardware-id", "", "text"),
        ("hardware-id", 'x"\n[tls]', "quotes"),
        ("sota-config-dir", "/var\\", "backslashes"),
        ("use-ostree-server", "maybe", "true or false"),
        ("overrides", {"a]\n[b": {"c": "1"}}, "name"),
        ("overrides", {"a": {"b = 1\nc": "1"}}, "name"),
        ("overrides", {"a": {"b": '"x"\nc = 1'}}, "one line"),
        ("overrides", {"a": {"b": '"""\n[p11]\n"""'}}, "one line"),
        ("overrides", {"a": {"b": '"x" c = 1'}}, "one TOML value"),
        ("overrides", {"a": {"b": "[" * 20_000}}, "one TOML value"),
    ]:
        assert reason in server.sign(good | {field: value}, 400)["errors"][field]
    for device in ("", "0", "xyz", "f" * 16, "f" * 33):
        assert "device_id" in server.license(device, status=400)["message"]
    assert "gateway, scarce" in server.license("2", "demo", 400)["message"]


@pytest.mark.parametrize("path", ["/sign", "/api/v1/license"])
def test_a_malformed_request_gets_a_message(server, path, costs_nothing):
    headers = {"OSF-TOKEN": TOKEN, "Content-Type": "application/json"}
    for data in (b"", b"{", b"{}", b"[]", b"null", b"\xff", b'{"csr": 1, "type": 1}'):
        assert server.call("POST", path, 400, data=data, headers=headers)["message"]
    assert server.call("POST", path, 413, data=" " * 32769, headers=headers)["message"]
    assert server.call("POST", path, 415, headers={"OSF-TOKEN": TOKEN})["message"]
    assert server.call("GET", path, 405)["message"]
    assert server.call("POST", path + "/", 404)["message"]


def test_a_wrong_token_is_refused(server, costs_nothing):
    for token in (None, "", "na", TOKEN[:-1]):
        server.sign(registration(), 401, token)
        server.license("3", status=401, token=token)


def test_mos_counts_a_device_once(cluster, server):
    before = server.left()
    with ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(server.license, ["0a1b2c3d4e5f6071", "A1B2C3D4E5F6071"] * 4))
    again = server.license("0a1b2c3d4e5f6071", "mos", path="//api/v1/license")
    assert replies == [again] * 8 and again["left"] == before - 1
    verify(cluster, again["text"], "0a1b2c3d4e5f6071")


def test_an_empty_quota_serves_only_known_devices(server):
    last = server.license("1", "Scarce")
    assert "DEVICES_EXHAUSTED" in server.license("2", "scarce", 403)["message"]
    assert server.license("1", "scarce") == last


def test_a_development_server_leaves_the_invoiced_quota_alone(cluster, costs_nothing):
    cluster.license("gateway", "--devices", 3, "--development", "--tmr-id", 2)
    assert Server(cluster, "gateway", "--development", *OPEN).license("de7")["left"] == 2


def test_a_new_only_server_refuses_a_known_id(cluster):
    server = Server(cluster, "gateway", "--new-only", *OPEN)
    server.license("7e1")
    assert "DEVICE_KNOWN" in server.license("7e1", status=403)["message"]


def test_the_banner_asks_for_a_uuid(cluster):
    flags = ("--listen", "127.0.0.1:0", "--certs", "certs", *OPEN)
    banner = cluster.start("device", "serve", "gateway", *flags).stdout
    assert "--uuid UUID" in next(line for line in banner if "lmp-device-register" in line)


class Upstream(BaseHTTPRequestHandler):
    def do_PUT(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert self.headers["User-Agent"].startswith("trine/")
        self.server.calls.append((self.path, self.headers["OSF-TOKEN"], body))
        # None closes the connection without an answer.
        if status := self.server.statuses.pop(0):
            self.send_response(status)
            self.send_header("Location", "/elsewhere")
            self.send_header("Content-Length", "6")
            self.end_headers()
            self.wfile.write(b"detail")


@pytest.fixture
def upstream():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("tls.pem", "tls.key")
    with HTTPServer(("127.0.0.1", 0), Upstream) as mock:
        mock.socket = tls.wrap_socket(mock.socket, server_side=True)
        threading.Thread(target=mock.serve_forever).start()
        yield mock
        mock.shutdown()


def test_partially_detached_counts_only_what_the_upstream_accepts(cluster, upstream):
    server = Server(
        *(cluster, "gateway", *OPEN, "--certs", "certs", "--device-group", "line-1"),
        *("--upstream", f"https://127.0.0.1:{upstream.server_port}/devices/"),
        *("--upstream-token-file", "upstream.token", "--upstream-ca", "factory_ca.pem"),
        *("--gateway", "https://a.example/", "--ostree-server", "https://b.example:1"),
    )
    body, before = registration(), server.left()

    def attempt(statuses, status):
        upstream.calls, upstream.statuses = [], list(statuses)
        reply = server.sign(body, status, "na")
        assert [call[:2] for call in upstream.calls] == [("/devices/", UPSTREAM_TOKEN)] * len(
            statuses
        )
        assert ("client.pem" in reply) == (status == 201) == (server.left() != before)
        return reply

    assert "detail" in attempt([409], 409)["message"]
    assert "503" in attempt([500, None, 307, 503], 502)["message"]
    cluster.run("device", "deny", "add", "gateway", "--id", body["uuid"])
    assert "DEVICE_DENIED" in attempt([], 403)["message"]
    cluster.run("device", "deny", "remove", "gateway", "--id", body["uuid"])
    files = attempt([503, 201], 201)
    sent = {"client.pem": files["client.pem"], "name": "unit-1", "group": "line-1"}
    assert upstream.calls[1][2] == sent
    assert '"https://a.example/repo"' in files["sota.toml"]
    assert '"https://b.example:1/ostree"' in files["sota.toml"]


def test_a_station_serves_without_a_cluster_and_survives_a_kill(cluster):
    cluster.run("device", "station", "draw", "gateway", "--count", 2, "--station", "station")
    args = (cluster, "gateway", *OPEN, "--station", "station", "--offline")
    server, body = Server(*args, "--certs", "certs", env=cluster.bare_env), registration()
    text = server.sign(body)["trine.license"]
    verify(cluster, text, body["uuid"])
    assert server.license("51")["left"] == 0
    assert "DEVICES_EXHAUSTED" in server.sign(registration(), 403)["message"]
    server.process.kill()
    server = Server(*args, env=cluster.bare_env)
    assert server.license(body["uuid"]) == {"text": text, "left": 0}
    assert "--certs" in server.call("POST", "/sign", 404)["message"]


@pytest.mark.failover
def test_only_a_server_with_a_station_works_through_an_outage(cluster):
    cluster.run("device", "station", "draw", "gateway", "--count", 1, "--station", "reserve")
    alone = Server(cluster, "gateway", *OPEN, "--certs", "certs")
    backed = Server(cluster, "gateway", *OPEN, "--station", "reserve")
    body, before, leader = registration(), alone.left(), cluster.leader()
    # The leader logs the request, and commits it when its followers are back.
    with cluster.frozen(*{"node-1", "node-2", "node-3"} - {leader}):
        message = alone.sign(body, 503)["message"]
        alone.call("HEAD", "/sign", 503)
        backed.call("HEAD", "/sign", 200)
        verify(cluster, backed.license("62")["text"], "62")
    eventually(lambda: requests.head(alone.url + "/sign", timeout=30).ok)
    is_unknown = "not known whether" in message
    assert is_unknown != ("nothing was done" in message)
    assert is_unknown or alone.left() == before
    alone.sign(body)
    assert alone.left() == before - 1


def test_unsafe_settings_and_wrong_files_stop_the_start(cluster):
    def error(*args):
        return cluster.run("device", "serve", "gateway", *args, code=2).stderr

    assert "--plain-http" in error("--no-auth")
    assert "--no-auth" in error("--plain-http")
    for text, reason in [("", "no token"), ("\nna\n", "line 2")]:
        Path("weak").write_text(text)
        assert reason in error("--plain-http", "--token-file", "weak")
    plain = ("--upstream", "http://127.0.0.1:0/", "--upstream-token-file", "upstream.token")
    assert "https://" in error(*OPEN, "--certs", "certs", *plain)
    for name, source, reason in [
        ("local-ca.key", "tls.key", "does not belong"),
        ("local-ca.key", "tls.pem", "openssl pkey"),
        ("local-ca.pem", "tls.pem", "may not sign"),
        ("factory_ca.pem", cluster.ca, "not signed by"),
        ("factory_ca.pem", "tokens", "not a certificate"),
        ("tls-crt", "local-ca.pem", "--gateway"),
    ]:
        shutil.copytree("certs", "wrong", dirs_exist_ok=True)
        shutil.copy(source, f"wrong/{name}")
        assert reason in error(*OPEN, "--certs", "wrong")
