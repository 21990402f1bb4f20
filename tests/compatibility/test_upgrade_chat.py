"""A Slack thread, a person's budget and a keyed schedule of a release go on working after an upgrade."""

import pytest

from oah.adapters.mock_model import mock_model
from oah.client import Client
from oah.errors import LimitReached
from tests.compatibility import restored, stored_chat, stored_environments
from tests.compatibility.deployment import short_directory
from tests.compatibility.stored_chat import END, SCHEDULE
from tests.compatibility.versions import list_cases
from tests.support.mocks.mock_slack import read_tag, read_text

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.11.0"))
def upgraded(request):
    with short_directory() as directory:
        manifest = restored.unpack(request.param, directory)
        with restored.upgrade(request, directory, **stored_environments.settings()) as api:
            yield api, manifest


def test_thread_continues_without_a_repeated_post(upgraded):
    api, manifest = upgraded
    stored = manifest["thread"]
    with stored_chat.open_team(api) as team:
        stored_chat.restore_thread(team, stored)
        with team.serve(key=stored["key"]):
            team.await_passes()
            team.admin.resume_session(stored["session"])
            team.slack.await_posts(stored["root"], END, 2)
            team.slack.mention("cat log", stored["root"])
            assert read_text(team.slack.await_posts(stored["root"], END, 3)[2]).startswith("first\nsecond\n")
        marks = [*map(read_tag, team.slack.list_posts(stored["root"]))]
    assert len(marks) == len(set(marks))


def test_budget_refuses_the_person_who_has_used_it_up(upgraded):
    api, manifest = upgraded
    with mock_model() as model, Client(str(api.base_url), manifest["thread"]["key"]) as client:
        env = {"ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": "dummy"}
        person = client.acting_for("dev@example.test")
        person.execute("hello", agent=stored_environments.DIRECT_AGENT, env=env, timeout=180, check=True)
        with pytest.raises(LimitReached) as refusal:
            person.execute("true", agent="shell")
    assert refusal.value.code == "person_budget_exhausted"


def test_secret_of_a_schedules_earlier_run_is_masked_in_a_run_without_it(upgraded):
    api, manifest = upgraded
    run = api.call("POST", "/v1/runs", {"session": stored_chat.KEYED_SESSION, "input": "cat secret"})
    assert run["session_id"] == manifest["reminder"]["session"]
    assert api.output(run["id"]).strip() == "*" * len(stored_chat.SECRET)


def test_schedule_fires_in_its_conversation_with_its_own_secret(upgraded):
    api, manifest = upgraded
    run = api.call("POST", f"{SCHEDULE}/trigger")["run_id"]
    assert api.output(run).split() == ["opened", "reminded", "reminded"]
    assert api.call("GET", f"/v1/runs/{run}")["session_id"] == manifest["reminder"]["session"]
    assert api.call("GET", f"/v1/sessions/{manifest['reminder']['session']}/files/secret") == f"{stored_chat.SECRET}\n"
