"""A script's change in many repositories survives a killed command and a killed worker, within GitHub's limits.

The mock counts its limits in real time. `OAH_TEST_FULL` makes it 300 repositories, which takes about ten minutes.
"""

import os
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.mocks.git_server import SSH
from tests.support.mocks.mock_forge import TOKEN, MockForge, serve
from tests.support.plugins.ordering import FULL
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.timeout(3000)

NAMES = [f"svc{number:03}" for number in range(300 if FULL else 100)]
UNCHANGED = NAMES[::20]


class WallClock:
    @property
    def seconds(self):
        return time.time()

    def now(self):
        return datetime.now(UTC)


def store_repositories(client, forge, root):
    old, new = (create_repository(root / each, {"version": f"{each}\n".encode()}) for each in ("old", "new"))
    for name in NAMES:
        git(root, "clone", "-q", "--bare", str(new if name in UNCHANGED else old), name)
        client.set_repository(name, f"ssh://127.0.0.1{root / name}", web_url=forge.create(name).url, api_secret="GIT")


def count_pull_requests(forge):
    return {name: len(each.items) for name, each in forge.repositories.items()}


def test_each_changed_repository_gets_one_pull_request_and_no_request_is_refused(short_tmp, tmp_path):
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    env = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": "ssh://", "OAH_WORKER__PRESSURE__LOAD": "0"}
    env |= {"OAH_WORKER__PATH": f"{tmp_path}:{os.environ['PATH']}", "OAH_HOMES_MODE": "archived"}
    with (
        serve(MockForge("github", WallClock())) as forge,
        Fleet(short_tmp, workers=2, slots=3, lease_seconds=20, env=env, starter=warm(), ready_within=180) as fleet,
    ):
        client = fleet.client
        client.set_secret("GIT", TOKEN)
        store_repositories(client, forge, tmp_path)
        command = [Path(sys.executable).with_name("oah"), "change", "start", "bump", "sed -i s/old/new/ version"]
        command += ["--repo", "svc*", "--agent", "shell", "--pr", "--yes", "--wait"]
        options = {"env": {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, **options) as interrupted:
            eventually(lambda: client.runs(limit=1), within=300)
            interrupted.kill()
        with subprocess.Popen(command, **options) as repeated:
            try:
                eventually(lambda: sum(count_pull_requests(forge).values()) >= 25, within=600)
                fleet.kill(0)
                fleet.restart(0)
                shown = repeated.communicate(timeout=2400)[0]
            finally:
                repeated.kill()
        assert repeated.returncode == 0, shown
        assert count_pull_requests(forge) == {name: int(name not in UNCHANGED) for name in NAMES}
        runs = client.runs()
        assert (len(runs), forge.limits.refused) == (len(NAMES), 0)
        assert any(each["attempt"] > 1 for each in runs)

        requests = len(forge.requests)
        states = {"open": len(NAMES) - len(UNCHANGED), "no_change": len(UNCHANGED)}
        assert (client.change("bump")["totals"]["states"], len(forge.requests)) == (states, requests)
        print(f"{requests} requests, {sum(each['attempt'] > 1 for each in runs)} runs with a second attempt")
