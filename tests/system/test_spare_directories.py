"""A real worker keeps spares out of its agents' sight, and survives kills while it builds and claims them."""

import os
import shutil
import signal
from functools import partial

import httpx

from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.harnesses.privileges import AGENT_USER
from tests.support.mocks.git_server import SSH, Server
from tests.support.samples.spare_sessions import FILES, MOVE, STATE, build_setup

# Kills the worker in the middle of the git command that the file `fatal` names, once. The file `hold` delays that.
GIT = """#!/bin/sh
{git} "$@"; status=$?
if [ -s {fatal} ] && case "$*" in *"$(cat {fatal})"*) ;; *) false;; esac; then
  while [ -e {fatal}.hold ]; do sleep 0.05; done; rm {fatal}; kill -9 $PPID
fi
exit $status
"""


def test_kills_during_the_build_and_the_claim_change_nothing_for_a_session(short_tmp, start_fleet):
    short_tmp.chmod(0o755)
    server, fatal, port = Server(short_tmp, FILES), short_tmp / "fatal", free_port()
    (short_tmp / "bin").mkdir()
    (short_tmp / "bin").chmod(0o755)
    for name, script in {"ssh": SSH, "git": GIT.format(git=shutil.which("git"), fatal=fatal)}.items():
        (short_tmp / "bin" / name).write_text(script)
        (short_tmp / "bin" / name).chmod(0o755)
    env = {
        **AGENT_USER,
        "OAH_WORKER__PATH": f"{short_tmp / 'bin'}:{os.defpath}",
        "OAH_WORKER__REPOSITORIES": "ssh://",
        "OAH_WORKER__PORT": str(port),
        "OAH_WORKER__PRESSURE__DISK": "0",
    }
    fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env)
    client = fleet.client
    setup = build_setup("/usr/bin/python3")
    client.set_repository("shop", f"ssh://127.0.0.1{server.path}", setup=setup, setup_inputs=["lock"])

    def submit(script):
        return client.submit(client.create_session("shell", repository="shop")["id"], script)

    def finish(receipt):
        run = client.wait(receipt, timeout=120)
        assert (run["error"], run["warnings"], run["file_warnings"]) == (None, [], [])
        return client.output(run["id"])

    def has_count(series, value):
        metrics = httpx.get(f"http://127.0.0.1:{port}/metrics", trust_env=False, timeout=120)
        return f"oah_spare_{series} {value}.0" in metrics.text

    def restart():
        assert fleet.wait_exit(0, within=120) == -signal.SIGKILL
        left = list(fleet.data_dir.glob("*/.spares/*"))
        fleet.restart(0)
        assert left
        eventually(lambda: not any(path.exists() for path in left), within=120)

    await_build = partial(eventually, partial(has_count, 'builds_total{outcome="built"}', 1), within=120)
    fatal.write_text("read-tree --reset -u")
    (hold := fatal.with_suffix(".hold")).touch()
    finish(submit("true"))
    hold.unlink()
    restart()

    finish(submit("true"))
    await_build()
    server.on("main", MOVE)
    fatal.write_text("checkout -q --force")
    interrupted = submit(STATE)
    restart()
    without_spare = finish(interrupted)
    assert without_spare.endswith("/SESSION/.venv\n")

    await_build()
    [spares] = fleet.data_dir.glob("work/.spares")
    assert finish(submit(f"{STATE}\n! ls -d {spares} 2>/dev/null")) == without_spare
    assert has_count('claims_total{outcome="used"}', 1)
