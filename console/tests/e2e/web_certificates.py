"""An HTTPS certificate that is renewed under a running server. PYTEST_DONT_REWRITE"""

import signal
import ssl
import subprocess
from urllib.parse import urlsplit

from conftest import eventually


class Certificate:
    """Files behind a symlink to a directory, as the kubelet mounts a Secret."""

    def __init__(self, home):
        self.home, self.cert, self.key = home, home / "data/cert", home / "data/key"
        self.flags = ["--tls-cert", self.cert, "--tls-key", self.key]
        (home / "data").symlink_to(self.issue("first"))

    def issue(self, name):
        directory = self.home / name
        directory.mkdir()
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -out cert -keyout key"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        return directory

    def check_renewal(self, url, process, log=None):
        def served():
            return ssl.get_server_certificate((urlsplit(url).hostname, urlsplit(url).port))

        first, second, third = self.cert.read_text(), self.issue("second"), self.issue("third")
        assert served() == first
        # In place, one file after the other.
        self.cert.write_text((second / "cert").read_text())
        process.send_signal(signal.SIGHUP)
        if log:
            eventually(lambda: "keeping the previous TLS certificate" in log.read_text())
        assert served() == first
        self.key.write_text((second / "key").read_text())
        eventually(lambda: served() == (second / "cert").read_text())

        (self.home / "staged").symlink_to(third)
        (self.home / "staged").replace(self.home / "data")
        eventually(lambda: served() == (third / "cert").read_text())
        assert process.poll() is None
