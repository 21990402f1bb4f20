"""A real worker counts a session's anonymous and shared memory once, with the privileges that deployments give it."""

import os
import shlex

import pytest

from tests.support import eventually
from tests.support.harnesses.privileges import AGENT_USER, CHART, ORDINARY_USER, starter

MIB = 2**20
WAIT = 120
WORKERS = {"ordinary-user": (ORDINARY_USER, {}), "chart": (CHART, AGENT_USER)}
MMAP = {"x86_64": 9, "aarch64": 222}[os.uname().machine]
SHARED, ANONYMOUS, POPULATE = 0x1, 0x20, 0x8000


def hold(program):
    """Return a command that leaves a program in the background. The agents' user may be unable to run this Python."""
    script = f"$| = 1; {program}; print qq(ready\\n); sleep 600"
    return f"read < <(perl -e {shlex.quote(script)})\n"


def map_memory(mebibytes, flags, descriptor):
    return f"syscall({MMAP}, 0, {mebibytes * MIB}, 1, {flags | POPULATE}, {descriptor}, 0) > 0 or die"


@pytest.mark.parametrize("worker", WORKERS)
def test_shared_pages_count_once_and_mapped_files_do_not_count(worker, short_tmp, start_fleet):
    prefix, env = WORKERS[worker]
    short_tmp.chmod(0o755)
    client = start_fleet(
        api_with_workers=True, lease_seconds=30, ready_within=WAIT, env=env, starter=starter(prefix)
    ).client
    session = client.create_session("shell", max_memory_bytes=100 * MIB)["id"]
    forked = hold(f"vec($data, {40 * MIB}, 8) = 1; fork or sleep 600 for 1 .. 8")
    # /tmp may be a tmpfs, whose pages are shared memory.
    create = "$ENV{TMPDIR} = q(/var/tmp); open F, q(+>), undef"
    mapped = hold(f"{create}; truncate F, {120 * MIB}; {map_memory(120, SHARED, 'fileno F')}")
    run = client.submit(session, f"{forked}{mapped}until test -e {short_tmp}/done; do sleep 0.1; done")["id"]

    def sampled():
        loads = (each for worker in client.workers() for each in worker["session_resources"])
        return any(each["processes"] >= 11 and each["memory_bytes"] < 100 * MIB for each in loads)

    eventually(sampled, within=WAIT, every=0.2)
    (short_tmp / "done").touch()
    finished = client.wait(run, timeout=WAIT)
    assert finished["status"] == "completed", finished
    assert 40 * MIB < finished["peak_memory_bytes"] < 100 * MIB

    script = hold(map_memory(30, SHARED | ANONYMOUS, -1)) * 3 + "sleep 600"
    assert client.execute(script, session=session, timeout=WAIT)["error"]["code"] == "memory_limit"
