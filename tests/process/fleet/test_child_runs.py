"""Run the child-run guide's curl example in a shell agent on a one-slot worker."""

import json
import re
import shutil
import tempfile
from pathlib import Path

import pytest

from oah.client import Client
from oah.testing.fleet import Fleet
from tests.support.plugins.warm import warm
from tests.support.source import ROOT

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]


def test_a_child_runs_in_the_slot_of_the_run_that_waits_for_it(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "how-to" / "child-runs.md").read_text()
    [lines] = re.findall(r"```sh\n(.*?)```", page, flags=re.S)
    script = tmp_path / "script.sh"
    script.write_text(f"set -eu\n{lines}\n")
    directory = Path(tempfile.mkdtemp(prefix="oah-c-", dir="/tmp"))
    env = {"OAH_WORKER__SLOTS": "1"}
    with Fleet(
        directory / "d", api_with_workers=True, redis_url="memory://", env=env, lease_seconds=30, starter=warm()
    ) as fleet:
        client = fleet.client
        session = client.create_session("shell", cwd=str(tmp_path))["id"]
        done = client.wait(client.submit(session, f"bash {script}", timeout=90)["id"], timeout=90)
        output = client.output(done["id"])
        assert done["status"] == "completed" and done["exit_code"] == 0, (done["error"], output)
        assert output.count("six times seven") == 1, output
        [child] = client.runs(parent=done["id"])
        assert (child["status"], child["class"], child["attempt"]) == ("completed", "subagent", 1)
        below = client.session(child["session_id"])
        assert (below["state"], below["parent_run_id"]) == ("closed", done["id"])
        event_types = [event.type for event in client.stream(done["id"], after=0) if event.type != "run.output"]
        assert event_types == ["run.queued", "run.started", "run.waiting_tool", "run.resumed", "run.completed"]
        check_child_stays_within_its_parents_reach(client)
    shutil.rmtree(directory, ignore_errors=True)


def check_child_stays_within_its_parents_reach(client: Client) -> None:
    other = client.execute("echo private > n.txt; pwd", session=client.create_session("shell"), timeout=60)
    parent = client.create_session("shell", max_processes=500)
    request = """curl -fsS -H "Authorization: Bearer $OAH_RUN_KEY" $OAH_API_URL/v1/sessions --json '{"cwd": "'%s'"}'"""
    outcomes = []
    for cwd in (other["output"].strip(), "$PWD"):
        created = client.execute(f"echo shared > n.txt; {request % cwd}", session=parent, timeout=60, check=True)
        child = json.loads(created["output"])
        assert child["max_processes"] == 500
        result = client.execute("cat n.txt", session=child, timeout=60)
        outcomes.append(result["error"]["code"] if result["error"] else result["output"].strip())
    assert outcomes == ["cwd_forbidden", "shared"]
