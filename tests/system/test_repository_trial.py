"""`oah repo try` and the guide's recipes for databases and a browser, with a real worker in its sandbox."""

import json
import os
import re
from pathlib import Path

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


def read_recipe(start):
    [recipe] = re.findall(f"```sh\n({start}.*?)```", (ROOT / "docs/how-to/repositories.md").read_text(), re.DOTALL)
    return recipe


def test_trial_runs_the_setup_and_checks_its_restored_result(short_tmp, start_fleet):
    recipe = read_recipe("directory=")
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


def test_guides_scripts_give_two_sessions_postgresql_and_a_browser_at_once(short_tmp, start_fleet):
    query = """sh with-postgres.sh sh -c 'psql "$DATABASE_URL" -Atc "select 6 * 7"' | grep 42"""
    # Without the proxy, the browser's own background requests cannot leave the session's loopback interface.
    browser = "chromium --headless --no-sandbox --no-proxy-server --disable-background-networking"
    browse = f"""sh with-app.sh sh -c '{browser} --dump-dom "$APP_URL"' | grep 'sum 42'"""
    files = {
        "with-postgres.sh": read_recipe("cluster="),
        "with-app.sh": read_recipe("python3 "),
        "index.html": "<script>document.write('sum ' + 6 * 7)</script>",
    }
    server = Server(short_tmp, {name: text.encode() for name, text in files.items()})
    (short_tmp / "ssh").write_text(SSH)
    for each in (short_tmp, short_tmp / "ssh"):
        each.chmod(0o755)
    postgres = max(Path("/usr/lib/postgresql").glob("*/bin"))
    env = {"OAH_WORKER__PATH": f"{short_tmp}:{postgres}:{os.defpath}", "OAH_WORKER__REPOSITORIES": "ssh://"}
    env |= {"OAH_WORKER__AGENT_UID": "65534", "OAH_WORKER__AGENT_GID": "65534"}
    client = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env).client
    repository = {"url": f"ssh://127.0.0.1{server.path}", "check": f"{query} && {browse}"}
    sessions = [client.create_session("shell", repository=repository, allowed_hosts=[]) for _ in range(2)]
    for queued in [client.submit(each, f"{query} > answer") for each in sessions]:
        run = client.wait(queued, timeout=240)
        assert (run["error"], run["check"]["status"], run["warnings"]) == (None, "passed", []), client.output(run["id"])
