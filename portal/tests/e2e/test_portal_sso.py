"""Which account a person from the identity provider gets."""

from threading import Thread
from urllib.parse import parse_qsl, urlsplit

import pytest
from console_browser import http
from portal_fixtures import Portal
from test_console_hosting import Provider

pytest_plugins = ["portal_fixtures"]


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    with Provider(tmp_path_factory.mktemp("provider")) as provider:
        Thread(target=provider.serve_forever).start()
        yield provider
        provider.shutdown()


def test_the_provider_decides_the_role_and_cannot_claim_other_accounts(
    tmp_path, new_database, provider
):
    flags = ["--oidc-issuer", provider.url, "--oidc-client-id", "trine"]
    flags += ["--oidc-admin", "admins", "--oidc-staff", "sales"]
    with Portal(tmp_path, new_database(), flags) as portal:
        api = portal.api

        def sign_in(subject, group, email=None, **claims):
            """The status of the audit log's page: 200 for an administrator, 403 for staff."""
            session = http()
            request = session.get(f"{portal.url}/login/oidc", allow_redirects=False).next.url
            query = dict(parse_qsl(urlsplit(request).query))
            claims |= {"sub": subject, "groups": [group], "nonce": query["nonce"]}
            claims |= {"email": email, "email_verified": True} if email else {}
            token = {"token_type": "Bearer", "access_token": "a", "id_token": provider.jwt(claims)}
            provider.documents["/token"] = token
            session.get(f"{portal.url}/login/callback?code=1&state={query['state']}")
            return session.get(f"{portal.url}/audit").status_code

        assert sign_in("u1", "admins", "Olga@example.com") == 200
        assert sign_in("u1", "sales", "renamed@example.com") == 403
        assert sign_in("u2", "sales", preferred_username="upn@example.com") == 403
        [olga] = api.get("users", q="olga@")["items"]
        assert olga["role"] == "staff" and not api.get("users", q="renamed")["items"]

        staff, buyer = (
            api.user("staff"),
            api.user("customer-user", customer_id=api.customer()["id"]),
        )
        link = portal.url + api.post(f"users/{staff['id']}/invitation")["path"]
        assert http().post(link, {"password": "a long enough password"}).ok
        api.put(f"users/{olga['id']}", email=olga["email"], role="staff", disabled=True)
        before = api.get("audit-log")
        assert sign_in("u1", "admins", "olga@example.com") == 401
        assert sign_in("u3", "guests", "guest@example.com") == 401
        assert sign_in("u3", "admins", preferred_username=staff["email"]) == 401
        assert sign_in("u3", "admins", "upn@example.com") == 401
        assert sign_in("u3", "admins") == 401
        assert api.get("audit-log") == before

        # A customer's user with the address neither blocks the person nor is taken over.
        assert sign_in("u4", "admins", buyer["email"]) == 200
        assert api.get(f"users/{buyer['id']}") == buyer

        assert sign_in("u3", "sales", staff["email"]) == 403
        assert api.get(f"users/{staff['id']}")["has_password"] is False
        link = portal.url + api.post(f"users/{staff['id']}/invitation")["path"]
        assert http().post(link, {"password": "for an outage of the provider"}).ok
        assert sign_in("u3", "sales", staff["email"]) == 403
        assert api.get(f"users/{staff['id']}")["has_password"] is False
