"""A keyed session, a run that a breaker holds and a child's unapplied work can be continued after an upgrade."""

from contextlib import closing

import pytest

from tests.compatibility import restored, stored_conversations, stored_environments, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.versions import list_cases

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.8.0"))
def upgraded(request):
    with short_directory() as directory, stored_work.forge() as server:
        manifest = restored.unpack(request.param, directory)
        stored_environments.restore_forge(server, directory)
        settings = stored_work.settings(server) | stored_environments.settings() | stored_conversations.SETTINGS
        with restored.upgrade(request, directory, **settings) as api:
            yield api, manifest, server


def test_key_names_the_same_session_and_its_files(upgraded):
    api, manifest, _ = upgraded
    run = api.call("POST", "/v1/runs", {"session": stored_conversations.KEYED_SESSION, "input": "cat ~/log"})
    assert (run["session_id"], api.output(run["id"])) == (manifest["keyed"], "first")


def test_held_run_completes_once_its_token_is_replaced(upgraded):
    api, manifest, server = upgraded
    api.call("PUT", "/v1/secrets/EXPIRED_TOKEN", {"value": server.token})
    api.call("POST", f"/v1/sessions/{manifest['breaker']['session']}/resume")
    assert api.output(manifest["breaker"]["run"]) == "1.1"


def test_lead_applies_the_rest_of_its_childs_change(upgraded):
    api, manifest, _ = upgraded
    lead = manifest["lead"]["session"]
    with closing(stored_conversations.NotesModel()) as model:
        api.call("PUT", "/v1/secrets/NOTES_MODEL_URL", {"value": model.url})
        assert stored_conversations.run_lead(api, lead, "Apply the rest.") == "Both notes are applied."
    assert api.call("GET", f"/v1/sessions/{lead}/files/notes") == "first\nsecond\n"


SINCE_0_9 = pytest.mark.parametrize("upgraded", list_cases("sqlite", "postgresql", since="0.9.0"), indirect=True)


@SINCE_0_9
def test_rewound_key_continues_without_its_dropped_turn_and_rewinds_again(upgraded):
    def read_log():
        run = api.call("POST", "/v1/runs", {"session": stored_conversations.REWOUND_SESSION, "input": "cat log"})
        return run["session_id"], api.output(run["id"]).split()

    api, manifest, _ = upgraded
    stored = manifest["rewound"]
    assert read_log() == (stored["session"], ["first", "third"])
    again = api.create(f"/v1/sessions/{stored['session']}/fork", rewind=True, run_id=stored["first"])
    assert read_log() == (again, ["first"])


@SINCE_0_9
def test_queued_update_applies_from_its_run_onwards(upgraded):
    api, manifest, _ = upgraded
    assert [api.output(run) for run in manifest["queued_update"]] == ["one", "two", "two"]
