"""Two vendors with one firm code or product name, and two keys of one vendor, on one server."""

import base64
import subprocess
from contextlib import ExitStack

import pytest
import requests
from local_support import User
from portal_fixtures import Portal

from conftest import free_port, read_json


class Office(User):
    """One host with several single servers."""

    def serve(self, stack, name):
        folder = self.home / name
        words = ["--json", "serve", "--dir", folder, "--listen", f"127.0.0.1:{free_port()}"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = self.command([*words, "--while-stdin-open"])
        read_json(stack.enter_context(subprocess.Popen(command, env=self.env, **pipes)).stdout)
        return "--context", folder / "context.toml"

    def vendor(self, stack, name, *flags):
        """The firm code, a portal, and the arguments that name a ticket of `cad` at that portal."""
        home, self.env["TRINE_VENDOR_PASSPHRASE"] = self.home / name, "development"
        firm = self.json("vendor", "init", "--dir", home / "keys", "--name", name, *flags)["firm"]
        portal = stack.enter_context(Portal(home))
        root = portal.json("import", home / "keys")["root_fingerprint"]
        terms = {"hosting": "server", "seats": 2, "moves": 1}
        ticket = portal.api.ticket(portal.api.product(name="cad", defaults=terms))
        return firm, portal, (ticket["code"], "--portal", portal.url, "--root-fingerprint", root)


@pytest.mark.parametrize("clash", ["firm", "name"])
@pytest.mark.parametrize("is_stranded", [False, True])
def test_the_second_vendors_ticket_stays_usable_on_a_second_server(tmp_path, clash, is_stranded):
    office = Office(tmp_path / "office")
    with ExitStack() as stack:
        first, second = office.serve(stack, "first"), office.serve(stack, "second")
        firm, _, ours = office.vendor(stack, "acme")
        _, portal, theirs = office.vendor(stack, "beta", *(["--firm", firm] * (clash == "firm")))
        office.run(*first, "license", "activate", *ours)
        if is_stranded:
            # What release 0.1.3 did before its installation failed.
            office.run(*first, "license", "request", "-o", "first.request")
            request = base64.b64encode((office.home / "first.request").read_bytes()).decode()
            body = {"ticket": theirs[0], "request": request}
            assert requests.post(f"{portal.url}/site/v1/activate", json=body, timeout=60).ok
            office.run(*first, "trust", "add", office.home / "beta/keys/vendor.root")

        refusal = office.run(*first, "license", "activate", *theirs, code=3).stderr
        assert "trine serve --dir" in refusal and "trust rotate" not in refusal
        assert ("license deactivate" if is_stranded else "was not redeemed") in refusal
        if is_stranded:
            office.run(*second, "license", "activate", *theirs, code=3)
            office.run(*first, "license", "deactivate", *theirs[:3], "--yes")
            office.run(*first, "license", "sync", *theirs[1:3], "--send-reports")
            # The server still knows the first vendor's portal.
            (synced,) = office.json(*first, "license", "sync")["licenses"]
            assert (synced["serial"], synced["status"]) == (1, "current")

        office.run(*second, "license", "activate", *theirs)
        for server, vendor in ((first, "acme"), (second, "beta")):
            root = office.home / vendor / "keys/vendor.root"
            office.run(*server, "run", "cad:2", "--vendor-root", root, "--", "true")
        (product,) = office.json(*first, "products")["products"]
        assert (product["total"], product["state"]) == (2, "serving")


def test_a_pinned_job_spans_licenses_from_before_and_after_a_new_firm_key(tmp_path):
    office = Office(tmp_path / "office")
    with ExitStack() as stack:
        server = office.serve(stack, "server")
        _, portal, ticket = office.vendor(stack, "acme")
        office.run(*server, "license", "activate", *ticket)
        keys = office.home / "acme/keys"
        office.run("vendor", "replace-key", "--dir", keys)
        portal.run("import", keys, "--replace-key")

        # An air-gapped site installs only the new ticket's file.
        office.run(*server, "license", "request", "-o", "site.request")
        request = base64.b64encode((office.home / "site.request").read_bytes()).decode()
        more = portal.api.ticket(portal.api.get("products")["items"][0])
        file = portal.api.post(f"tickets/{more['id']}/activate", request=request)["license"]
        (office.home / "more.license").write_bytes(base64.b64decode(file))
        office.run(*server, "license", "install", "more.license")
        office.run(*server, "run", "cad:4", "--vendor-root", keys / "vendor.root", "--", "true")
