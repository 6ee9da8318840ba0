"""`trine policy sync` against Samba as an Active Directory domain controller."""

import os
import subprocess

import pytest

from conftest import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="Samba needs root")

# Samba's ports are fixed, so each run takes a loopback address of its own.
ADDRESS = f"127.3.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
PASSWORD = "Dir3ctory.secret"
CONFIG = """\
[global]
netbios name = DC1
realm = CORP.TEST
workgroup = CORP
server role = active directory domain controller
server services = ldap
interfaces = {address}/8
bind interfaces only = yes
ldap server require strong auth = no
tls enabled = no
vfs objects = dfs_samba4 acl_xattr xattr_tdb
log file = {dir}/log
private dir = {dir}/private
lock directory = {dir}/lock
state directory = {dir}/state
cache directory = {dir}/cache
pid directory = {dir}
ncalrpc dir = {dir}/ncalrpc
binddns dir = {dir}/dns
[sysvol]
path = {dir}/sysvol
[netlogon]
path = {dir}/sysvol/scripts
"""
SYNC = (
    f"policy sync --url ldap://{ADDRESS} --insecure-plaintext --base dc=corp,dc=test"
    " --bind-dn trine@corp.test --password-file password"
).split()


@pytest.fixture(scope="module")
def samba_tool(cluster):
    directory = cluster.home / "dc"
    directory.mkdir()
    config = directory / "smb.conf"
    config.write_text(CONFIG.format(address=ADDRESS, dir=directory))
    (cluster.home / "password").write_text(PASSWORD)

    def tool(command):
        subprocess.run(["samba-tool", *command.split(), "-s", config], check=True)

    tool(
        "domain provision --realm=CORP.TEST --domain=CORP --server-role=dc --dns-backend=NONE"
        f" --adminpass={PASSWORD} --host-ip={ADDRESS}"
    )
    for user in ["trine", "ann", "bob", "cy", "di", "eve"]:
        tool(f"user create {user} {PASSWORD}")
    tool("computer create WS1")
    command = ["/usr/sbin/samba", "-F", "-M", "single", "-s", config]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as server:
        try:
            probe = ["ldapsearch", "-x", "-H", f"ldap://{ADDRESS}", "-s", "base", "1.1"]
            eventually(lambda: subprocess.run(probe, check=False).returncode == 0)
            yield tool
        finally:
            server.terminate()


def synced(cluster, code=0):
    cluster.run(*SYNC, code=code)
    return cluster.json("policy", "show")["directory"]


def test_disabled_accounts_lose_access_but_stay_denied(cluster, samba_tool):
    for name, members in [("cad", "ann,bob,cy,di,WS1$"), ("solo", "bob"), ("banned", "eve")]:
        samba_tool(f"group add {name}")
        samba_tool(f"group addmembers {name} {members}")
    groups = "".join(f"[groups.{name}]\nldap = '{name}'\n" for name in ["cad", "solo", "banned"])
    rules = "[[allow]]\ngroups = ['cad', 'solo']\n[[deny]]\ngroups = 'banned'\n"
    (cluster.home / "policy.toml").write_text(groups + rules)
    cluster.run("policy", "apply", "policy.toml")
    samba_tool("user setexpiry ann --days=30")
    everyone = {"cad": ["ann", "bob", "cy", "di"], "solo": ["bob"], "banned": ["eve"]}
    assert synced(cluster) == everyone

    for change in ["disable bob", "disable eve", "setexpiry cy --days=-2"]:
        samba_tool(f"user {change}")
    assert synced(cluster) == {"cad": ["ann", "di"], "solo": [], "banned": ["eve"]}
    cluster.run("acquire", "demo", "--user", "ann")
    cluster.run("acquire", "demo", "--user", "bob", code=3)

    # A stale group still loses its disabled accounts.
    samba_tool("group delete cad")
    samba_tool("user disable di")
    samba_tool("user enable bob")
    assert synced(cluster, code=4) == {"cad": ["ann"], "solo": ["bob"], "banned": ["eve"]}


def test_a_group_that_is_allowed_and_restricted_keeps_its_disabled_accounts(cluster, samba_tool):
    samba_tool(f"user create fay {PASSWORD}")
    for name in ["interns", "limited"]:
        samba_tool(f"group add {name}")
        samba_tool(f"group addmembers {name} fay,trine")
    samba_tool("user disable fay")
    by_dn = "cn=limited,cn=users,dc=corp,dc=test"
    (cluster.home / "policy.toml").write_text(f"""
        groups.interns.ldap = 'interns'
        groups.allowed.ldap = 'limited'
        groups.limited.ldap = '{by_dn}'
        allow = {{ groups = ['interns', 'allowed', 'limited'], products = 'viewer' }}
        deny = {{ groups = 'interns', products = 'demo' }}
        max = {{ groups = 'limited', seats = 1 }}
    """)
    cluster.run("policy", "apply", "policy.toml")
    both = ["fay", "trine"]
    assert synced(cluster) == {"interns": both, by_dn: both, "limited": ["trine"]}
    cluster.run("acquire", "demo", "--user", "fay", code=3)
