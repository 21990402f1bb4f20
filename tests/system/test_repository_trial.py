"""`oah repo try` and the guide's database recipe, with a real worker in its sandbox."""

import json
import os
import re

from click.testing import CliRunner

from oah.cli.main import oah
from tests.support.mocks.git_server import SSH, Server
from tests.support.source import ROOT

PING = """sh with-redis.sh sh -c 'redis-cli -s "${REDIS_URL#unix://}" ping | grep PONG'"""
FILE = f"""
setup = ["#!/bin/bash", "set -euo pipefail", "sh setup.sh"]
setup_inputs = ["lock"]
check = ["test -e installed && true", {json.dumps(PING)}]
"""


def test_trial_runs_the_setup_and_checks_its_restored_result(short_tmp, start_fleet):
    [recipe] = re.findall(r"```sh\n(directory=.*?)```", (ROOT / "docs/how-to/repositories.md").read_text(), re.DOTALL)
    files = {"lock": "1", "setup.sh": "touch installed", "with-redis.sh": recipe, "oah-env.toml": FILE}
    server = Server(short_tmp, {name: text.encode() for name, text in files.items()})
    (short_tmp / "ssh").write_text(SSH)
    (short_tmp / "ssh").chmod(0o755)
    env = {"OAH_WORKER__PATH": f"{short_tmp}:{os.defpath}", "OAH_WORKER__REPOSITORIES": "ssh://"}
    fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env)
    client = fleet.client
    client.set_repository("shop", f"ssh://127.0.0.1{server.path}")

    def try_file():
        words = ["repo", "try", "shop", str(server.clone / "oah-env.toml")]
        return CliRunner().invoke(oah, words, env={"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key})

    passed = try_file()
    assert (passed.exit_code, "warning" in passed.stderr) == (0, False), passed.output
    assert "setup input: lock" in passed.stdout and "PONG" in passed.stdout

    session = client.create_session("shell", repository="shop", allowed_hosts=[])["id"]
    for session_id in (session, None):  # A fork starts in other directories, as a session does after a move.
        run = client.wait(client.submit(session_id or client.fork_session(session), f"{PING} >> answers"), timeout=120)
        assert (run["error"], run["check"]["status"], run["warnings"]) == (None, "passed", [])

    server.on(
        "main", "echo 'redis-server --port 0 --unixsocket $TMPDIR/db --daemonize yes; rm -f installed' > setup.sh"
    )
    failed = try_file()
    assert failed.exit_code == 1 and "the check failed" in failed.stderr
    assert "OAH ended the processes that the setup left running: redis-server;" in failed.stderr
