"""Starting the console, signing in, and what each role may do."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from console_browser import csrf, http, new_link, press
from playwright.sync_api import expect

from conftest import free_port, read_json

pytest_plugins = ["console_browser"]

HERE = Path(__file__).parent
# Read from the source, so that a new route is checked too.
ROUTES = [
    (method.upper(), path.format(product="demo", seat=1, view="user", license="LICENSE"))
    for path, handlers in re.findall(
        r'\.route\(\s*"(.*?)",\s*(.*)', (HERE / "../../src/pages.rs").read_text()
    )
    for method in re.findall(r"\b(get|post)\(", handlers)
]


def start(cluster, *flags):
    process = cluster.start("--json", "console", *flags)
    return process, read_json(process.stdout)


def start_with_provider(cluster, claims_in):
    """Starts a provider and a console, both with TLS, and returns the console's URL."""
    if not (HERE / "provider/node_modules").exists():
        subprocess.run(["npm", "ci", "--ignore-scripts"], cwd=HERE / "provider", check=True)
    cert, key = (cluster.dir / f"pki/node-1.{kind}" for kind in ("pem", "key"))
    port, provider_port = free_port(), free_port()
    url = f"https://127.0.0.1:{port}"
    command = ["node", HERE / "provider/server.js", str(provider_port), cert, key, url, claims_in]
    provider = cluster.stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
    cluster.stack.callback(provider.terminate)
    assert b"listening\n" in provider.stdout
    secret = cluster.home / "oidc.secret"
    secret.write_text("s3cret+/\r\n", encoding="utf-16")
    _, started = start(
        cluster,
        *("--listen", f"127.0.0.1:{port}", "--url", url, "--tls-cert", cert, "--tls-key", key),
        *("--oidc-issuer", f"https://localhost:{provider_port}", "--oidc-ca", cluster.ca),
        *("--oidc-client-id", "trine", "--oidc-secret-file", secret),
        *("--oidc-scope", "teams", "--oidc-claim", "teams", "--pki", cluster.dir / "pki"),
        *("--oidc-operator", "admins", "--oidc-viewer", "staff"),
    )
    assert started == {"url": url, "login_link": None}
    return url


@pytest.fixture(scope="module")
def team(cluster):
    return start_with_provider(cluster, "userinfo")


def callback(session, url, name, edit=lambda request: request):
    """Logs in at the provider, and returns where it redirects to."""
    request = session.get(f"{url}/login/oidc", allow_redirects=False).next.url
    location = f"{session.get(edit(request)).url}?name={name}"
    while not location.startswith(url):
        location = session.get(location, allow_redirects=False).next.url
    return location


def test_a_link_works_once_and_signing_out_ends_the_session(signed_out, cluster):
    url, link = cluster.ready["console"]["url"], cluster.ready["console"]["login_link"]
    http().head(link)
    signed_out.goto(link)
    expect(signed_out.get_by_role("heading", level=1)).to_have_text("Overview")
    assert "already used" in http().get(link).text
    (cookie,) = signed_out.context.cookies()
    assert (cookie["httpOnly"], cookie["sameSite"]) == (True, "Lax")
    press(signed_out, "Sign out")
    expect(signed_out.locator("main")).to_contain_text("trine console link")
    assert http().get(url, cookies={cookie["name"]: cookie["value"]}).status_code == 401


def test_nothing_is_shown_without_a_login(cluster):
    assert ("POST", "/policy/apply") in ROUTES
    for method, path in [*ROUTES, ("GET", "/unknown"), ("PUT", "/"), ("POST", "/logout")]:
        response = http().request(method, cluster.ready["console"]["url"] + path)
        assert response.status_code == 401 and "demo" not in response.text, path
        assert response.headers["content-security-policy"].startswith("default-src 'none';")
        assert response.headers["cache-control"] == "no-store"


def test_a_change_needs_its_own_sessions_token_and_origin(cluster):
    url, session = cluster.ready["console"]["url"], http()
    own, other = (csrf(client.get(new_link(cluster, url))) for client in (session, http()))
    # A refusal may close the connection, because the body is not read.
    session.headers["Connection"] = "close"
    for path in [path for method, path in ROUTES if method == "POST"] + ["/logout"]:
        for token, origin in (("", url), (other, url), (own, "http://127.0.0.1:1"), (own, "null")):
            form = {"csrf": token, "name": "forged", "days": 1}
            assert session.post(url + path, form, headers={"Origin": origin}).status_code == 403
    assert "forged" not in cluster.run("token", "list").stdout
    assert session.get(url, headers={"Host": "other.example"}).status_code == 421


def test_bad_input_is_refused(cluster):
    url, session = cluster.ready["console"]["url"], http()
    form = {"csrf": csrf(session.get(new_link(cluster, url)))}
    assert session.post(f"{url}/access/tokens", form | {"days": 1}).status_code == 400
    assert session.get(f"{url}/products/demo?q={'x' * 129}").status_code == 400
    assert session.get(f"{url}/products/demo/revoke/999").status_code == 404
    assert session.get(f"{url}/reports/csv/user?from=yesterday").status_code == 400
    for size, status in ((0, 400), (100, 400), (2 << 20, 400), (8 << 20, 413)):
        response = session.post(f"{url}/licenses/preview", form, files={"file": b"x" * size})
        assert response.status_code == status


def test_single_sign_on_records_changes_under_the_persons_name(signed_out, team):
    tab = signed_out
    tab.goto(f"{team}/access")
    press(tab, "Continue with single sign-on")
    tab.get_by_role("textbox").fill("olga")
    press(tab, "Log in")
    tab.get_by_label("Application name").fill("nightly")
    for name in ("Issue token", "Done", "Revoke nightly", "Revoke tokens"):
        press(tab, name)
    change = re.compile("olga@example.com.*Revoke token.*nightly", re.S)
    expect(tab.locator("#changes tbody tr").first).to_contain_text(change)
    (cookie,) = tab.context.cookies(team)
    assert cookie["secure"] and cookie["name"].startswith("__Host-")


def test_a_viewer_reads_everything_and_changes_nothing(cluster, team):
    cluster.run("acquire", "demo")
    named = cluster.license("named", "--seats", 1, "--named-users", 1)["license"]
    session = http(cluster.ca)
    session.headers["Connection"] = "close"
    form = {"csrf": csrf(session.get(callback(session, team, "victor")))}
    for method, path in ROUTES:
        url = team + path.replace("LICENSE", named).replace("users/remove", "users/remove?user=ana")
        response = session.request(method, url, data=form if method == "POST" else None)
        leads_to_change = re.search("revoke|edit|request|activate|remove|withdraw|emergency", path)
        changes = method == "POST" or leads_to_change
        assert response.status_code == (403 if changes else 200), (method, path)
        assert not re.search(
            r'/revoke|/edit|/remove|/withdraw|method="post" action="/(?!logout)', response.text
        )
    assert session.post(f"{team}/logout", form).url == f"{team}/login"


def test_roles_come_from_the_id_token_and_default_to_none(cluster):
    url = start_with_provider(cluster, "id_token")
    for name, text, status in (("olga", "Operator", 200), ("nina", "has no role", 401)):
        session = http(cluster.ca)
        assert text in session.get(callback(session, url, name)).text
        assert session.get(url).status_code == status


@pytest.mark.parametrize("parameter", ["state", "nonce", "code_challenge"])
def test_a_sign_in_with_a_changed_parameter_fails(cluster, team, parameter):
    def edit(request):
        return re.sub(rf"\b{parameter}=[^&]+", f"{parameter}={'A' * 43}", request)

    session = http(cluster.ca)
    assert session.get(callback(session, team, "olga", edit)).status_code == 401


def test_a_callback_works_only_in_the_browser_that_began_it(cluster, team):
    session = http(cluster.ca)
    location = callback(session, team, "olga")
    assert http(cluster.ca).get(location).status_code == 401
    assert session.get(location).status_code == 200


def test_unsafe_or_incomplete_settings_are_refused(cluster):
    oidc = ["--listen", "127.0.0.1:0", "--oidc-client-id", "trine", "--oidc-issuer"]
    host = cluster.hosts[0]
    for flags, message in (
        (["--listen", "127.0.0.1:0", "--url", f"https://{host}/path"], "--tls-cert"),
        (["--tls-cert", cluster.ca, "--tls-key", cluster.operator[1]], "cannot use the TLS key"),
        (["--oidc-viewer", "staff"], "--oidc-issuer"),
        ([*oidc, f"https://{host}"], "nobody would be allowed"),
        ([*oidc, f"ftp://{host}", "--oidc-viewer", "staff"], "must be an https"),
    ):
        assert message in cluster.run("console", *flags, code=2).stderr
    assert "operator" in cluster.run("console", env=cluster.app_env, code=5).stderr


def test_the_virtual_ip_is_shown_until_the_console_stops(signed_out, cluster, tmp_path):
    # keepalived needs network privileges, so a file server replays a balancer's status
    # with each VRRP state.
    status = http().get(f"http://{cluster.ready['servers'][-1]['health']}/status").json()
    assert status["standing"] is None
    port = free_port()
    command = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-p", "HTTP/1.1", str(port)]
    server = cluster.stack.enter_context(subprocess.Popen(command, cwd=tmp_path))
    cluster.stack.callback(server.terminate)
    process, started = start(cluster, "--balancer", f"127.0.0.1:{port}")
    signed_out.goto(started["login_link"])
    for state, text in (("master", "Holds the virtual IP"), ("backup", "on standby")):
        (tmp_path / "status").write_text(json.dumps(status | {"standing": state}))
        expect(signed_out.locator("#balancer-1")).to_contain_text(text)
    process.kill()
    expect(signed_out.get_by_text("Connection lost")).to_be_visible()
    assert started["url"] not in cluster.run("console", "link").stdout
