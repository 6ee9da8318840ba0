"""Servers on loopback that receive the portal's webhook events and mail, or redirect to it."""

import asyncio
import email
import email.policy
import json
import re
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

from aiosmtpd.controller import Controller

from conftest import eventually, free_port

FROM = "Acme <licenses@acme.example>"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status, headers = self.server.reply
        self.server.requests.append((body, dict(self.headers)))
        self.server.answering.wait()
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(self.server.text)

    def log_message(self, *_):
        pass


class Receiver(ThreadingHTTPServer):
    """Records each request, and sends `reply` while `answering` is set."""

    request_queue_size, text = 64, b""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}/hook?token=t0ken"
        self.requests, self.reply, self.answering = [], (204, {}), Event()
        self.answering.set()
        Thread(target=self.serve_forever, args=[0.05]).start()

    def __exit__(self, *_):
        self.answering.set()
        self.shutdown()
        self.server_close()

    def of_type(self, kind):
        return [it for it in self.requests if json.loads(it[0])["type"] == kind]


class Redirect(Handler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.server.requests.append(self.path)
        self.send_response(self.server.status)
        self.send_header("Location", self.server.to + self.path)
        self.end_headers()

    do_GET = do_POST


class OldAddress(Receiver):
    """Redirects each request with `status` to its path at `to`."""

    def __init__(self, to, status=302):
        super().__init__()
        self.RequestHandlerClass, self.to, self.status = Redirect, to, status
        self.url = f"http://127.0.0.1:{self.server_port}"


class Inbox:
    """An aiosmtpd handler. `refusals` maps an address to the reply that it gets."""

    def __init__(self):
        self.mails, self.refusals, self.delay = [], {}, 0

    async def handle_RCPT(self, server, session, envelope, address, options):
        envelope.rcpt_tos.append(address)
        return self.refusals.get(address, "250 OK")

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.mails.append((envelope.rcpt_tos, mail))
        await asyncio.sleep(self.delay)
        return "250 OK"

    def take(self, address):
        """Waits for the next mail to `address` alone, and removes it."""
        found = eventually(lambda: [it for it in self.mails if it[0] == [address]])[0]
        self.mails.remove(found)
        return found[1]

    def link(self, address):
        return re.search(r"http\S+", self.take(address).get_content())[0]


@contextmanager
def mail_server(**options):
    """Yields an Inbox, whose `flags` make the portal use it without TLS."""
    inbox = Inbox()
    inbox.port = free_port()
    inbox.flags = ["--smtp", f"smtp://127.0.0.1:{inbox.port}?tls=none", "--mail-from", FROM]
    address = {"hostname": "127.0.0.1", "port": inbox.port, "server_hostname": "localhost"}
    controller = Controller(inbox, ready_timeout=60, **address, **options)
    controller.start()
    try:
        yield inbox
    finally:
        controller.stop()
