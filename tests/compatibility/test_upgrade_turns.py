"""Bound secrets, checkpoints, sleeping runs and watches of each release stay usable after an upgrade."""

import json

import pytest

from tests.compatibility import restored, stored_turns, stored_watch, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.versions import list_cases
from tests.support import eventually
from tests.support.mocks.provider import scripted_provider

pytestmark = [pytest.mark.process, pytest.mark.system]

ARCHIVES = list_cases("sqlite", "postgresql", since="0.4.0")


@pytest.fixture(scope="module", params=ARCHIVES)
def upgraded(request):
    with short_directory() as directory, scripted_provider() as provider:
        turns = restored.unpack(request.param, directory)["turns"]
        with restored.upgrade(request, directory, http_proxy=provider.url, no_proxy="127.0.0.1") as api:
            yield api, turns, provider


def test_bound_key_reaches_its_origin_but_not_the_agent(upgraded):
    api, turns, provider = upgraded
    script = 'curl -sf --noproxy "*" -o /dev/null -H "X-Api-Key: $KEY" "$OAH_PROXY_URL/user" && echo "$KEY" | rev'
    seen_by_agent = api.output(api.submit(turns["bound"]["session"], script))[::-1]
    [request] = [each for each in provider.requests if each.path == f"{stored_turns.ORIGIN}/user"]
    assert request.headers["X-Api-Key"] == stored_turns.KEY
    assert seen_by_agent not in ("", stored_turns.KEY)


def test_interrupted_turn_continues_from_its_checkpoint(upgraded):
    api, turns, _ = upgraded
    run = api.finish(turns["interrupted"]["run"])
    assert api.call("GET", f"/v1/runs/{run}/attempts")["items"][-1]["continued_from"]["checkpoint_at"]
    assert api.call("GET", f"/v1/sessions/{turns['interrupted']['session']}/files/log") == "before\nafter\n"


def test_answer_wakes_a_sleeping_run(upgraded, tmp_path):
    """The archive comes from another host, where the session's own directory may differ. OAH therefore asks again."""
    api, turns, _ = upgraded
    run = turns["asleep"]["run"]

    def list_questions():
        return [step for step in api.call("GET", f"/v1/runs/{run}/steps")["items"] if step["kind"] == "wait"]

    assert stored_turns.is_asleep(api, run)
    api.call("POST", f"/v1/runs/{run}/input", {"input": "yes"})
    eventually(lambda: [each for each in list_questions() if each["attempt"] == 2], within=30, every=0.2)
    api.call("POST", f"/v1/runs/{run}/input", {"input": "yes"})
    api.finish(run)
    api.finish(api.submit(turns["asleep"]["session"], json.dumps([f"cp ~/log {tmp_path}"])))
    assert (tmp_path / "log").read_text() == "before\napproved\n"


@pytest.mark.parametrize("archive", ARCHIVES)
def test_watch_continues_its_session_and_repeats_no_request(request, archive):
    with short_directory() as directory, stored_work.forge() as server:
        watch = restored.unpack(archive, directory)["watch"]
        stored_watch.restore_forge(server, directory, watch["comments"])
        with restored.upgrade(request, directory, **stored_work.settings(server), **stored_watch.SETTINGS) as api:
            api.call("PUT", "/v1/secrets/SITE_TOKEN", {"value": server.token})  # Each Gitea issues its own token.
            server.call("POST", stored_watch.COMMENTS, body="/oah Write task-page")
            replies = eventually(lambda: stored_watch.list_replies(server)[1:], within=120, every=0.5)
            runs = api.call("GET", f"/v1/runs?session={watch['session']}")["items"]
            newest = api.call("GET", f"/v1/runs/{runs[0]['id']}")
        [pull_request] = server.call("GET", f"/repos/bot/{stored_watch.NAME}/pulls")
    assert "task-page" in replies[0]
    assert [run["status"] for run in runs] == ["completed", "completed"]
    _, requests = newest["input"].split("Act on the following")  # The earlier discussion may precede them.
    assert "Write task-page" in requests and "Which pages exist?" not in requests
    assert pull_request["head"]["ref"] == f"oah/{watch['session']}"
