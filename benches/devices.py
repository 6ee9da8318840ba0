"""The time of a lone device license and of a proven acquire, both as JSON over HTTPS.

TRINE_BIN=target/release/trine pytest -s benches/devices.py
"""

import json
import secrets
import ssl
from http.client import HTTPSConnection
from statistics import median
from time import perf_counter

LAPS = 300


def test_lone_license(cluster):
    cluster.license("sensor", "--devices", LAPS, "--seats", LAPS)
    tls = ssl.create_default_context(cafile=cluster.ca)
    tls.load_cert_chain(*cluster.operator)
    connection = HTTPSConnection(cluster.hosts[0], context=tls)

    def milliseconds(path, body, expected):
        began = perf_counter()
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        reply = connection.getresponse().read()
        took = perf_counter() - began
        assert json.loads(reply).get(expected), reply
        return 1_000 * took

    acquires, licenses = [], []
    for _ in range(LAPS):
        seat = {"product": "sensor", "nonce": secrets.token_hex(32)}
        acquires.append(milliseconds("/v1/leases", seat, "proof"))
        device = {"product": "sensor", "ids": [secrets.token_hex(16)]}
        licenses.append(milliseconds("/trine.v2.Devices/IssueDevices", device, "licenses"))
    acquire, lone = median(acquires), median(licenses)
    print(f"\nmedian proven acquire {acquire:.2f} ms, lone license {lone:.2f} ms:")
    print(f"{lone / acquire:.2f} times (target 2)")
