"""Renewing the portal's certificate while it runs."""

import signal

from portal_fixtures import Portal
from web_certificates import Certificate


def test_a_renewed_certificate_is_served_without_a_restart(tmp_path):
    certificate = Certificate(tmp_path)
    with Portal(tmp_path) as portal:
        portal.start(*certificate.flags)
        certificate.check_renewal(portal.url, portal.process)


def test_sighup_does_not_end_a_portal_without_tls(tmp_path):
    with Portal(tmp_path) as portal:
        portal.process.send_signal(signal.SIGHUP)
        portal.api.get("tickets")
    assert portal.process.returncode == 0
