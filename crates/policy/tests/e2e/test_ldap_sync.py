"""`trine policy sync` against OpenLDAP's slapd."""

import json
import os
import socket
import subprocess
from types import SimpleNamespace

import pytest
import requests

from conftest import eventually, free_port, read_json

BASE = "dc=example,dc=com"
PASSWORD = "directory secret"
# More than the server returns without paging.
USERS = [f"u{number}" for number in range(1_200)]

CONFIG = f"""\
attributeoptions range=
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
attributetype ( 2.16.840.1.113730.3.1.610 NAME 'nsAccountLock' SUP name )
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
TLSCertificateFile ldap.pem
TLSCertificateKeyFile ldap.key
sizelimit size.soft=500 size.hard=500 size.prtotal=unlimited
database mdb
suffix {BASE}
directory .
limits dn.exact=uid=u1,{BASE} size.prtotal=700
access to * by users write by anonymous auth
"""


def entry(rdn, kind, *lines):
    return "\n".join([f"dn: {rdn},{BASE}", f"objectClass: {kind}", rdn.replace("=", ": "), *lines])


def group(name, *members):
    return entry(f"cn={name}", "groupOfNames", *(f"member: {rdn},{BASE}" for rdn in members))


ENTRIES = [
    f"dn: {BASE}\nobjectClass: domain\ndc: example",
    *(
        entry(f"uid={u}", "inetOrgPerson", "cn: x", "sn: x", f"userPassword: {PASSWORD}")
        for u in USERS
    ),
    group("everyone", *(f"uid={user}" for user in USERS)),
    group("R&D (*)", "uid=U1", "cn=inner", "uid=deleted"),
    group("R&D (other)", "uid=u9"),
    group("inner", "uid=u2", "cn=R&D (*)", "cn=posix", "cn=unique"),
    entry("cn=posix", "posixGroup", "gidNumber: 7", "memberUid: u3"),
    entry("cn=unique", "groupOfUniqueNames", f"uniqueMember: uid=u4,{BASE}#'01'B"),
    # The first range of an Active Directory member list, without the rest.
    entry("cn=truncated", "groupOfNames", f"member;range=0-0: uid=u1,{BASE}"),
    group("changing", "uid=u1"),
    group("staff", "uid=u1", "uid=u2"),
    group("banned", "uid=u3"),
    group("renamed", "uid=u4"),
    group("locks", "uid=u1", "uid=closed", "uid=inactive", "uid=mistyped"),
    *(
        entry(f"uid={user}", "account\nobjectClass: extensibleObject", status)
        for user, status in [
            ("closed", "pwdAccountLockedTime: 000001010000Z"),
            ("mistyped", "pwdAccountLockedTime: 20260101000000Z"),
            ("inactive", "nsAccountLock: TRUE"),
        ]
    ),
]


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def slapd(cluster):
    home = cluster.home
    (home / "slapd.conf").write_text(CONFIG)
    (home / "entries.ldif").write_text("\n\n".join(ENTRIES) + "\n")
    for name, text in [("password", PASSWORD), ("wrong", "guess"), ("empty", "")]:
        (home / name).write_text(text + "\r\n")
    options = {"cwd": home, "env": os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin"}}
    certificate = (
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout ldap.key -out ldap.pem -subj /CN=ldap"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )
    for command in [certificate, "slapadd -q -f slapd.conf -l entries.ldif"]:
        subprocess.run(command.split(), check=True, **options)
    ports = {"ldap": free_port(), "ldaps": free_port()}
    urls = {scheme: f"{scheme}://127.0.0.1:{port}" for scheme, port in ports.items()}
    command = ["slapd", "-d", "0", "-f", "slapd.conf", "-h", " ".join(urls.values())]
    with subprocess.Popen(command, **options) as server:
        try:
            eventually(lambda: all(map(listens, ports.values())))
            yield SimpleNamespace(**urls)
        finally:
            server.terminate()


def sync(slapd, changed=()):
    flags = {
        "--url": slapd.ldaps,
        "--base": BASE,
        "--bind-dn": f"uid=u0,{BASE}",
        "--password-file": "password",
        "--ldap-ca": "ldap.pem",
    } | dict(changed)
    return ["policy", "sync", *(f"{flag}={value}" for flag, value in flags.items() if value)]


def allow(cluster, ldap, comment=""):
    text = f"# {comment}\n[groups.g]\nldap = '{ldap}'\n[[allow]]\ngroups = 'g'\n"
    (cluster.home / "policy.toml").write_text(text)
    return cluster.json("policy", "apply", "policy.toml")


def members(cluster):
    return next(iter(cluster.json("policy", "show")["directory"].values()), None)


def modify(slapd, rdn, change):
    command = ["ldapmodify", "-x", "-H", slapd.ldap, "-D", f"uid=u0,{BASE}", "-w", PASSWORD]
    subprocess.run(command, input=f"dn: {rdn},{BASE}\n{change}\n", text=True, check=True)


def set_member(slapd, name, rdn):
    modify(slapd, f"cn={name}", f"changetype: modify\nreplace: member\nmember: {rdn},{BASE}")


def stale(cluster):
    """The groups that the doctor reports. The metric of every node must agree."""
    findings = cluster.json("cluster", "doctor", code=None)["findings"]
    found = [it["about"].split()[1] for it in findings if it["code"] == "LDAP_GROUP_STALE"]
    line = f"\ntrine_ldap_groups_stale {len(found)}\n"
    for node in (it for it in cluster.ready["servers"] if it["server"].startswith("node")):
        url = f"http://{node['health']}/metrics"
        eventually(lambda url=url: line in requests.get(url, timeout=10).text)
    return found


def test_an_empty_or_missing_group_becomes_stale_and_the_others_sync(cluster, slapd):
    def apply(comment, *names):
        groups = "".join(f"[groups.{name}]\nldap = '{name}'\n" for name in names)
        rules = "[[allow]]\ngroups = 'staff'\n[[deny]]\ngroups = 'banned'\n"
        (cluster.home / "policy.toml").write_text(f"# {comment}\n{groups}{rules}")
        cluster.run("policy", "apply", "policy.toml")

    apply("first", "banned", "renamed", "staff")
    assert stale(cluster) == ["banned", "renamed", "staff"]
    cluster.run(*sync(slapd))
    assert stale(cluster) == []

    set_member(slapd, "staff", "uid=u1")
    set_member(slapd, "banned", "uid=deleted")
    modify(slapd, "cn=renamed", "changetype: modrdn\nnewrdn: cn=other\ndeleteoldrdn: 1")
    cluster.run(*sync(slapd), "--dry-run", code=4)
    assert stale(cluster) == []
    groups = cluster.json(*sync(slapd), code=4)["groups"]
    assert [it["ldap"] for it in groups if it["stale"]] == ["banned", "renamed"]
    shown = cluster.json("policy", "show")
    assert shown["directory"] == {"banned": ["u3"], "renamed": ["u4"], "staff": ["u1"]}
    cluster.run("acquire", "demo", "--user", "u2", code=3)
    assert cluster.json(*sync(slapd), code=4)["revision"] == shown["revision"]
    assert stale(cluster) == ["banned", "renamed"]

    apply("edited", "banned", "staff")
    assert stale(cluster) == ["banned"]
    cluster.run(*sync(slapd), code=3)
    cluster.run(*sync(slapd), "--allow-shrink")
    assert stale(cluster) == []
    cluster.run(*sync(slapd, {"--password-file": "wrong"}), code=4)
    assert stale(cluster) == ["banned", "staff"]
    cluster.run(*sync(slapd))
    assert stale(cluster) == []


def test_closed_accounts_are_skipped_but_not_those_with_wrong_passwords(cluster, slapd):
    allow(cluster, "locks")
    cluster.run(*sync(slapd, {"--user-filter": "(uid=*)"}))
    assert members(cluster) == ["mistyped", "u1"]


def test_nested_groups_decide_grants_and_survive_an_edit(cluster, slapd):
    assert "policy sync" in allow(cluster, "R&D (*)")["warnings"][0]["message"]
    assert cluster.json(*sync(slapd), "--dry-run")["groups"][0]["skipped"] == 1
    assert members(cluster) is None
    assert cluster.json(*sync(slapd))["applied"]
    assert allow(cluster, "R&D (*)", "edited")["warnings"] == []
    assert members(cluster) == ["u1", "u2", "u3", "u4"]
    assert not cluster.json(*sync(slapd, {"--url": slapd.ldap}))["applied"]
    cluster.run("acquire", "demo", "--user", "u4")
    cluster.run("acquire", "demo", "--user", "u9", code=3)


@pytest.mark.parametrize(
    ("changed", "code", "says"),
    [
        ({"--password-file": "wrong"}, 4, "bind DN and password"),
        ({"--password-file": "empty"}, 2, "anonymous bind"),
        ({"--ldap-ca": None}, 4, "certificate"),
        ({"--ldap-ca": "password"}, 2, "no PEM certificate"),
        ({"--url": "ldap:"}, 2, "ldaps://HOST"),
        ({"--bind-dn": f"uid=u1,{BASE}"}, 4, "size limit"),
        ({"--base": f"ou=missing,{BASE}"}, 4, "base DN"),
        ({"--user-filter": "(uid="}, 2, "filter"),
        ({"--user-filter": "(uid=u7*)"}, 3, "has 111 users, and had 1200"),
        ({"--user-attribute": "mail"}, 3, "has 0 users"),
    ],
)
def test_a_failed_or_suspicious_answer_keeps_the_members(cluster, slapd, changed, code, says):
    allow(cluster, f"cn=everyone,{BASE}")
    cluster.run(*sync(slapd))
    assert says in cluster.run(*sync(slapd, changed), code=code).stderr
    assert members(cluster) == sorted(USERS)


@pytest.mark.parametrize(("ldap", "says"), [("every*", "not found"), ("truncated", "incomplete")])
def test_a_missing_or_incomplete_group_is_an_error(cluster, slapd, ldap, says):
    allow(cluster, ldap)
    assert says in cluster.run(*sync(slapd), "--allow-shrink", code=4).stderr


def test_plaintext_and_empty_groups_need_a_flag(cluster, slapd):
    allow(cluster, "posix")
    command = sync(slapd, {"--url": slapd.ldap, "--ldap-ca": None, "--user-filter": "(uid=u0)"})
    assert "certificate" in cluster.run(*command, code=4).stderr
    cluster.run(*command, "--insecure-plaintext", code=3)
    cluster.run(*command, "--insecure-plaintext", "--allow-shrink")
    assert members(cluster) == []


def test_a_periodic_sync_outlives_a_failure_and_follows_changes(cluster, slapd):
    allow(cluster, "missing")
    options = {"cwd": cluster.home, "stderr": subprocess.PIPE}
    process = cluster.start("--json", *sync(slapd), "--every", "1s", **options)
    assert json.loads(process.stderr.readline())["error"]["reason"] == "LDAP_FAILED"
    allow(cluster, "changing")
    eventually(lambda: read_json(process.stdout)["groups"][0]["added"] == ["u1"])
    set_member(slapd, "changing", "uid=u2")
    eventually(lambda: members(cluster) == ["u2"])
    process.terminate()
