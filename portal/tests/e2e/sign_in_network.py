"""A public CA, and the proxy of a network that reaches only port 443. PYTEST_DONT_REWRITE"""

import asyncio
import base64
import ssl
import subprocess
import threading
from contextlib import contextmanager, suppress

PORTAL, SEATS = "portal.example.test", "seats.example.test"
PASSWORD = "p@ss/word"


class PublicCa:
    """Issues one certificate. SSL_CERT_FILE makes it one of a device's system CAs."""

    def __init__(self, home):
        self.ca, self.cert, self.key = home / "ca.pem", home / "cert.pem", home / "key.pem"
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        names = f"subjectAltName=DNS:localhost,DNS:{PORTAL},DNS:{SEATS}"
        for flags in (
            "-subj /CN=public -out ca.pem -keyout ca.key",
            "-subj /CN=seats -out cert.pem -keyout key.pem -CA ca.pem -CAkey ca.key"
            f" -addext basicConstraints=CA:FALSE -addext {names}",
        ):
            subprocess.run(f"{new} {flags}".split(), cwd=home, check=True, capture_output=True)
        self.node_config = home / "node.toml"
        self.node_config.write_text(f'[tls.public]\ncert = "{self.cert}"\nkey = "{self.key}"\n')


@contextmanager
def proxy(public, portal_port, cluster_port):
    """Yields its address and the list of tunnels. It also ends TLS for the portal."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(public.cert, public.key)
    ports = {f"{PORTAL}:443": portal_port, f"{SEATS}:443": cluster_port}
    credentials, tunnels = base64.b64encode(f"ann:{PASSWORD}".encode()), []

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)
        writer.close()

    async def serve(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        target = head.split()[1].decode()
        status = 407 if credentials not in head else 200 if target in ports else 403
        writer.write(f"HTTP/1.1 {status} x\r\n\r\n".encode())
        if status != 200:
            return writer.close()
        tunnels.append(target)
        if target.startswith(PORTAL):
            try:
                await writer.start_tls(tls)
            except OSError:  # The device does not trust the certificate.
                return
        from_server, to_server = await asyncio.open_connection("127.0.0.1", ports[target])
        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", tunnels
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        server.close()
