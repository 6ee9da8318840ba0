"""Turns a shop's payment events into calls of the portal's API.

    pip install requests standardwebhooks
    PORTAL_URL=https://... PORTAL_KEY=trine_portal_... SHOP_SECRET=whsec_... python shop.py 8480

The key needs catalog:read, customers:read, customers:write, tickets:read and tickets:write.
Adapt the names of the events and their fields to your shop.

Events arrive in any order, and more than once. So each is stored in SHOP_DATABASE (by default
shop.sqlite), and the ticket is then brought to the state that all stored events describe.
"""

import json
import os
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import requests
from standardwebhooks import Webhook, WebhookVerificationError

BODY_BYTES_MAX = 1 << 20
KINDS = ("order.paid", "invoice.paid", "dispute.opened", "dispute.won", "subscription.canceled")
Json = dict[str, Any]


def api(method: str, path: str, body: Json | None = None, key: str = "", **query: Any) -> Any:
    headers = {"Authorization": f"Bearer {os.environ['PORTAL_KEY']}"}
    headers |= {"Idempotency-Key": key} if key else {}
    url = f"{os.environ['PORTAL_URL']}/v1/{path}"
    reply = requests.request(method, url, params=query, json=body, headers=headers, timeout=10)
    if not reply.ok:
        raise requests.HTTPError(f"{path}: {reply.text}", response=reply)
    return reply.json()


def find(path: str, **query: str) -> Iterator[Json]:
    page = api("GET", path, None, "", **query)
    yield from page["items"]
    while page["next"]:
        page = api("GET", path, None, "", after=page["next"], **query)
        yield from page["items"]


def remember(name: str, kind: str, data: Json) -> dict[str, list[Json]]:
    """Stores an event, and returns all events of its subscription by kind."""
    with closing(sqlite3.connect(os.environ.get("SHOP_DATABASE", "shop.sqlite"))) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS events (of, name, kind, data, UNIQUE (of, name))")
        event = (data["subscription"], name, kind, json.dumps(data))
        db.execute("INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?)", event)
        rows = db.execute("SELECT kind, data FROM events WHERE of = ?", event[:1]).fetchall()
    return {kind: [json.loads(it[1]) for it in rows if it[0] == kind] for kind in KINDS}


def sell(order: Json) -> Json:
    key = order["subscription"]
    product = {it["item"]: it for it in find("products", q=order["item"])}[order["item"]]
    new = {"name": order["company"], "reference": order["customer"]}
    customer = next(find("customers", reference=order["customer"]), None)
    customer = customer or api("POST", "customers", new, f"{key}/customer")
    sale = {"product_id": product["id"], "customer_id": customer["id"], "reference": key}
    sale |= {"starts_on": order["starts_on"], "terms": {"seats": order["seats"]}}
    ticket: Json = api("POST", "tickets", sale, f"{key}/ticket")
    return ticket


def handle(name: str, kind: str, data: Json) -> None:
    if kind not in KINDS:
        return
    events = remember(name, kind, data)
    if not events["order.paid"]:
        return
    order = events["order.paid"][0]
    ticket = next(find("tickets", reference=order["subscription"]), None) or sell(order)
    path = f"tickets/{ticket['id']}"
    if kind == "order.paid" and ticket["status"] in ("active", "canceled"):
        api("POST", f"{path}/mail", {"to": order["email"]}, f"{order['subscription']}/mail")
    if ticket["status"] == "revoked" and kind != "invoice.paid":
        return  # A payment for a revoked ticket fails below, so that somebody notices it.
    for invoice in sorted(events["invoice.paid"], key=lambda it: it["paid_through"]):
        if invoice["paid_through"] > ticket["ends_on"]:
            payment = {"paid_through": invoice["paid_through"], "reference": invoice["invoice"]}
            ticket = api("POST", f"{path}/renew", payment)
    # Other events leave a suspension by your staff alone.
    if kind.startswith(("dispute.", "order.")) and events["dispute.opened"]:
        won = [it["dispute"] for it in events["dispute.won"]]
        is_open = any(it["dispute"] not in won for it in events["dispute.opened"])
        # The key keeps a repeated event from acting again.
        known = len({it["dispute"] for it in events["dispute.opened"]}), len(set(won))
        key = f"{order['subscription']}/disputes/{known}"
        api("POST", f"{path}/{'suspend' if is_open else 'reinstate'}", None, key)
    if events["subscription.canceled"] and ticket["status"] != "expired":
        api("POST", f"{path}/cancel")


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
            handle(self.headers["webhook-id"], event["type"], event["data"])
        except (LookupError, sqlite3.Error, requests.RequestException) as error:
            # The shop sends it again.
            self.log_error("%s failed: %r", event["type"], error)
            return self.send_error(503)
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    server = HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    print(f"http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
