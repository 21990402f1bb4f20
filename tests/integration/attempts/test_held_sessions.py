"""A rollout keeps a session's files, or an operator sees the held sessions and releases them together."""

import json
import re
import shlex

import pytest
from click.testing import CliRunner

from oah.cli.doctor.files import examine_files
from oah.cli.main import oah

pytestmark = pytest.mark.expensive


def invoke(site, line, *, typed=None):
    return CliRunner().invoke(oah, shlex.split(line)[1:], env=site.command_env, input=typed)


def list_held(client):
    return [each for each in client.problems() if each["kind"] == "session_held"]


@pytest.mark.parametrize("limits", [{}, {"work_bytes": 0}])
def test_home_of_70_mb_survives_a_rollout(site, limits):
    site.start_worker(settings={"limits": limits})
    site.agent.will(lambda turn: turn.call_tool(f"truncate -s 70M {turn.spec.home}/tool"))
    assert site.run()["file_warnings"] == []
    site.worker.stop()
    site.start_worker(settings={"limits": limits})
    site.agent.will(lambda turn: turn.call_tool(f"test $(wc -c < {turn.spec.home}/tool) = 73400320"))
    assert site.run()["code"] is None


@pytest.mark.journey
def test_held_sessions_are_one_problem_whose_command_releases_only_them(site):
    client, sessions = site.client, []
    site.start_worker(settings={"limits": {"work_bytes": 1000}})
    for _ in range(4):
        site.open_session()
        site.agent.will("seq 9999 > large")
        site.run()
        sessions.append(site.session)
    *held, closed, paused = sessions
    client.pause_session(paused)
    site.worker.stop()
    place = site.store.sessions.get_session(paused, None).home.place
    lost = [(each, place) for each in sessions]
    site.store.conversations.unbind_homes(lost)  # The leader does this when the wait for the host is over.
    assert list_held(client) == []

    site.start_worker()
    runs = []
    for site.session in (*held, closed):
        runs.append(site.submit())
        site.await_hold(runs[-1])
    client.close_session(closed, cancel=True)
    [problem] = list_held(client)
    assert [each.check for each in examine_files(client)] == ["files_not_saved"]
    assert (problem["culprit"], problem["runs"], problem["summary"][:12]) == ("default", 2, "2 session(s)")
    other = client.create_workspace("other")["id"]
    assert site.store.problems.read_facts(other).held_sessions == []

    [command] = problem["commands"]
    listed = json.loads(invoke(site, f"{command} --dry-run --json").stdout)["items"]
    assert sorted(each["id"] for each in listed) == held
    elsewhere = invoke(site, "oah session resume --missing-files --workspace other --yes")
    assert (elsewhere.exit_code, elsewhere.output) == (0, "no session is held for missing files\n")
    refused = invoke(site, command, typed="n\n")
    assert (refused.exit_code != 0, "no usable snapshot" in refused.stderr) == (True, True)
    assert list_held(client) == [problem]

    site.store.conversations.unbind_homes(lost)
    assert sorted(re.findall(r"ses_\d", invoke(site, f"{command} --yes").stdout)) == held
    assert list_held(client) == []
    assert [site.result(run)["code"] for run in runs[:2]] == [None, None]
    assert client.session(paused)["holds"]
