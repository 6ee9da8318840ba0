"""C7: a program under `trine run` sees, saves and returns what it does alone.

The only allowed difference is the time for which it is paused. All cases share one outage.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from run_subject import FORWARDED
from run_support import SUBJECT, Background, Foreground, Manager, Parent, state
from test_outages import network, server  # noqa: F401
from test_serve import site, vendor_keys  # noqa: F401

from conftest import TRINE, eventually

GRACE = 10
COMMON = ["Ctrl-Z", "logout", "unread output"]
ACTS = {
    "batch": ["TERM", "INT", "USR1", "Ctrl-Z and logout", *COMMON],
    "prompt": ["INT", "HUP", "suspend key", *COMMON],
    "service": [" ".join(FORWARDED), *COMMON],
    "workers": ["TERM", "HUP USR1"],
}
ONLY_FROM = {
    "logout": [Foreground, Background],
    "Ctrl-Z and logout": [Background],
    "suspend key": [Foreground],
}
STARTERS = [Foreground, Background, Manager]
CASES = [
    (program, starter, act)
    for program, acts in ACTS.items()
    for act in acts
    for starter in ONLY_FROM.get(act, STARTERS + [Parent] * (program == "workers"))
]


def perform(job, act):
    if act in ("Ctrl-Z", "Ctrl-Z and logout"):
        job.suspend()
        eventually(lambda: state(job.top) == "T")
    if act == "Ctrl-Z":
        job.resume()
        eventually(lambda: state(job.top) != "T")
    elif act.endswith("logout"):
        job.log_out()
    elif act.isupper():
        for name in act.split():
            job.send(name)


def finish(job, act):
    """Lets a program that is still there complete its work."""
    ended_by_act = job.has_ended()
    if act == "suspend key":
        # A paused program reads no keys, so this comes after the pause.
        job.enter("suspend")
        job.resume()
    if not ended_by_act:
        (job.home / "finish").touch()
        if "prompt" in job.command:
            job.enter("finish")
    eventually(job.has_ended)
    # The shell and the kernel both send SIGHUP, and the two may merge.
    log = sorted(set(job.log())) if act == "logout" else job.log()
    return {"ended by the act": ended_by_act, "log": log, "exit code": job.exit_code()}


def for_each(items, action, workers=None):
    """Calls `action` with each key and value, and names the keys for which it fails."""
    with ThreadPoolExecutor(workers or len(items)) as pool:
        results = {key: pool.submit(action, key, value) for key, value in items.items()}
    failed = {key: repr(it.exception()) for key, it in results.items() if it.exception()}
    assert not failed, "\n".join(f"{key}: {why}" for key, why in failed.items())
    return {key: result.result() for key, result in results.items()}


def test_a_program_behaves_as_it_does_alone(server, network):  # noqa: F811
    server.license("sim", "--seats", 200, "--hosting", "server")

    def start(condition):
        run = [] if condition == "alone" else [TRINE, "run", "sim", "--wait", "10s", "--"]

        def one(key, number):
            _, program, starter, act = key
            home, command = server.home / f"{condition}-{number}", [*run, *SUBJECT, program]
            return starter(home, server.stack, command, network.env, act != "unread output")

        return for_each({(condition, *case): it for it, case in enumerate(CASES)}, one, workers=4)

    def act(key, job):
        perform(job, key[-1])
        if is_fatal(*key[1:]):
            eventually(job.has_ended)

    def results(jobs):
        return for_each(jobs, lambda key, job: finish(job, key[-1]))

    jobs = start("alone")
    for_each(jobs, act)
    time.sleep(1)
    alone = results(jobs)
    assert all(it["ended by the act"] == is_fatal(*key[1:]) for key, it in alone.items())
    assert alone["alone", "batch", Manager, "TERM"]["log"] == ["saved"]
    assert alone["alone", "workers", Parent, "TERM"]["log"] == ["drained-0"]
    assert "worker-HUP" in alone["alone", "workers", Background, "HUP USR1"]["log"]
    assert len(alone["alone", "service", Foreground, ACTS["service"][0]]["log"]) == 12

    running = start("running")
    for_each(running, act)
    # A second copy of a signal would arrive within this time.
    time.sleep(1)
    found = results(running)

    paused, asleep = start("paused"), start("asleep")
    for_each(asleep, lambda _, job: job.fall_asleep())
    network.is_down = True
    for_each(paused, lambda _, job: eventually(job.is_stopped))
    eventually(lambda: not server.holders())
    for_each(asleep, lambda _, job: job.wake())
    for_each(asleep, lambda _, job: eventually(job.is_stopped))
    for_each(paused | asleep, act)
    # Neither `--wait` nor the grace period for a signal may end a job, or let it run on.
    time.sleep(GRACE + 2)
    for_each(paused | asleep, lambda _, job: eventually(lambda: state(job.pid) in "TZ", 10))
    network.is_down = False
    for_each(paused | asleep, lambda _, job: eventually(lambda: not job.is_stopped()))
    found |= results(paused | asleep)

    differences = [
        f"{key}: {result}, but alone {expected}"
        for key, result in found.items()
        if result != (expected := alone[("alone", *key[1:])])
    ]
    assert not differences, "\n".join(differences)


def is_fatal(program, starter, act):
    """Whether the act ends the program when it runs alone."""
    if program == "service":
        return False
    if act == "logout":
        return starter is Foreground
    return act in ("TERM", "USR1", "HUP", "Ctrl-Z and logout") or (program, act) == ("batch", "INT")
