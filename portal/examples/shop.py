"""Turns a shop's payment events into calls of the portal's API.

    pip install requests standardwebhooks
    PORTAL_URL=https://... PORTAL_KEY=trine_portal_... SHOP_SECRET=whsec_... python shop.py 8480

The key needs catalog:read, customers:read, customers:write, tickets:read and tickets:write.
Adapt the names of the events and their fields to your shop.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import requests
from standardwebhooks import Webhook, WebhookVerificationError

BODY_BYTES_MAX = 1 << 20
ACTIONS = {
    "invoice.paid": "renew",
    "dispute.opened": "suspend",
    "dispute.won": "reinstate",
    "subscription.canceled": "cancel",
}


def api(path: str, body: Any = None, key: str | None = None, **query: str) -> Any:
    """A POST needs an idempotency key, so that a repeated event changes nothing."""
    headers = {"Authorization": f"Bearer {os.environ['PORTAL_KEY']}"}
    headers |= {"Idempotency-Key": key} if key else {}
    method, url = "POST" if key else "GET", f"{os.environ['PORTAL_URL']}/v1/{path}"
    reply = requests.request(method, url, params=query, json=body, headers=headers, timeout=10)
    if not reply.ok:
        raise requests.HTTPError(f"{path}: {reply.text}", response=reply)
    return reply.json()


def sell(order: dict[str, Any], key: str) -> None:
    products = api("products", q=order["item"])["items"]
    product_id = {it["item"]: it["id"] for it in products}[order["item"]]
    known = api("customers", reference=order["customer"])["items"]
    new = {"name": order["company"], "reference": order["customer"]}
    customer = known[0] if known else api("customers", new, f"{key}/customer")
    sale = {"product_id": product_id, "customer_id": customer["id"]}
    sale |= {"reference": order["subscription"], "terms": {"seats": order["seats"]}}
    ticket = api("tickets", sale, f"{key}/ticket")
    api(f"tickets/{ticket['id']}/mail", {"to": order["email"]}, f"{key}/mail")


def handle(kind: str, data: dict[str, Any], key: str) -> None:
    if kind == "order.paid":
        sell(data, key)
    elif action := ACTIONS.get(kind):
        ticket = api("tickets", reference=data["subscription"])["items"][0]
        body = {"reference": data["invoice"]} if action == "renew" else None
        try:
            api(f"tickets/{ticket['id']}/{action}", body, key)
        except requests.HTTPError as error:
            # The ticket has lapsed or is revoked. A payment for it still needs attention.
            if action == "renew" or error.response is None or error.response.status_code != 409:
                raise


class Handler(BaseHTTPRequestHandler):
    timeout = 10

    def do_POST(self) -> None:
        try:
            length = int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(max(0, min(length, BODY_BYTES_MAX)))
            event = Webhook(os.environ["SHOP_SECRET"]).verify(body, dict(self.headers))
        except (ValueError, WebhookVerificationError):
            return self.send_error(401)
        try:
            handle(event["type"], event["data"], self.headers["webhook-id"])
        except (LookupError, requests.RequestException) as error:
            # The shop sends it again. It may have overtaken its order, or the portal is down.
            self.log_error("%s failed: %r", event["type"], error)
            return self.send_error(503)
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    server = HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    print(f"http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
