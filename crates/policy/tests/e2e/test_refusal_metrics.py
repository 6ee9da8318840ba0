"""The metric of refusals by their precise reason."""

import re

import requests

POLICY = """
[[deny]]
users = "bo"
[[max]]
users = "cy"
seats = 1
"""


def test_refusals_are_counted_by_the_reason_that_the_caller_got(cluster):
    cluster.license("metered", "--seats", 1, "--units", 1)
    (cluster.home / "policy.toml").write_text(POLICY)
    cluster.run("policy", "apply", "policy.toml")
    cluster.run("units", "consume", "metered", 2, code=3)
    cluster.run("acquire", "demo", "--user", "bo", code=3)
    cluster.run("acquire", "demo:2", "--user", "cy", code=3)
    nodes = [it for it in cluster.ready["servers"] if it["server"].startswith("node")]
    text = "".join(requests.get(f"http://{it['health']}/metrics", timeout=10).text for it in nodes)
    counted = re.findall(r'trine_calls_refused_total{reason="(\w+)"}', text)
    assert {"UNITS_EXHAUSTED", "POLICY_DENIED", "POLICY_MAXIMUM"} <= set(counted)
    assert 'trine_refusals_total{reason="too_many_seats"}' in text
