"""A worker whose git crashes in every fetch leaves its repository's runs to a full peer, and is named."""

import os
import shutil
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.mocks.git_server import SSH
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

RUNS = 14
CRASHING = '#!/bin/sh\ncase " $* " in *" fetch "* | *" clone "*) kill -SEGV $$ ;; esac\nexec {git} "$@"\n'


def install(path, text):
    path.parent.mkdir()
    path.write_text(text)
    path.chmod(0o755)


def test_worker_whose_git_crashes_fails_few_runs_beside_a_full_peer():
    with tempfile.TemporaryDirectory(prefix="oah-g-") as name:
        root = Path(name)
        url = f"ssh://127.0.0.1{create_repository(root / 'shop', {'a': b'1'})}"
        install(root / "bin/ssh", SSH)
        install(root / "broken/git", CRASHING.format(git=shutil.which("git")))
        path = f"{root / 'bin'}:{os.defpath}"
        env = {"OAH_WORKER__PATH": path, "OAH_WORKER__REPOSITORIES": "ssh://127.0.0.1", "OAH_BREAKER_SECONDS": "1800"}
        env |= {"OAH_WORKER__ISOLATION": "off", "OAH_WORKER__PRESSURE__LOAD": "0"}
        own = {"worker-2": {"OAH_WORKER__PATH": f"{root / 'broken'}:{path}"}}
        with Fleet(root / "d", workers=2, slots=2, lease_seconds=30, env=env, own=own, starter=warm()) as fleet:
            client = fleet.client

            def submit(script, **session):
                return client.submit(client.create_session("shell", **session)["id"], script)["id"]

            def list_problems():
                return [(each["kind"], each["culprit"]) for each in client.problems()]

            client.cordon("worker-2")
            eventually(lambda: client.worker("worker-2")["cordoned"])
            for _ in range(2):
                submit(f"until [ -e {root}/go ]; do sleep 0.1; done")
            eventually(lambda: client.worker("worker-1")["busy"] == 2)
            runs = [submit("true", repository={"url": url}) for _ in range(RUNS)]
            client.uncordon("worker-2")
            eventually(lambda: list_problems() == [("long_waits", "default")], within=60, every=0.5)
            (root / "go").touch()
            outcomes = Counter(client.wait(run, timeout=200)["status"] for run in runs)
            assert (outcomes["failed"] <= 5, outcomes["failed"] + outcomes["completed"]) == (True, RUNS), outcomes
            assert list_problems() == [("broken_worker", "worker-2")]
