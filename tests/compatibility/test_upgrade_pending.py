"""A preview, a held push and a review can be finished after an upgrade, and a child keeps its messages."""

import pytest

from tests.compatibility import restored, stored_pending, stored_review, stored_watch, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.stored_pending import CHANGE, ISSUE, PULL_REQUEST, REPOSITORY
from tests.compatibility.versions import list_cases
from tests.support import eventually

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.7.0"))
def upgraded(request):
    with short_directory() as directory, stored_work.forge() as server:
        manifest = restored.unpack(request.param, directory)
        stored_watch.restore_forge(server, directory, manifest["watch"]["comments"])
        stored_review.restore_forge(server, directory, manifest["review"]["comments"])
        stored_pending.restore_forge(server, directory, manifest["pending"]["comments"])
        with restored.upgrade(request, directory, **stored_work.settings(server), **stored_watch.SETTINGS) as api:
            api.call("PUT", "/v1/secrets/WIKI_TOKEN", {"value": server.token})  # Each Gitea issues its own token.
            yield api, manifest, server


def list_heads(server):
    return {each["name"]: each["commit"]["id"] for each in server.call("GET", f"{REPOSITORY}/branches")}


def test_review_in_progress_is_posted(upgraded):
    api, manifest, server = upgraded
    api.call("POST", f"/v1/sessions/{manifest['pending']['review']}/resume")
    assert stored_pending.await_comment(server, PULL_REQUEST, "<!-- oah:review")


def test_held_commit_is_pushed_only_when_a_writer_releases_it(upgraded):
    _, manifest, server = upgraded
    held = manifest["pending"]["held"]
    assert held not in list_heads(server).values()
    stored_pending.comment(server, ISSUE, f"/oah push {held}")
    eventually(lambda: held in list_heads(server).values(), within=120, every=0.5)


def test_preview_stays_ready_until_it_is_published(upgraded):
    api, _, server = upgraded
    assert [row["state"] for row in api.call("GET", CHANGE)["items"]] == ["ready"]
    assert "add-note" not in list_heads(server)
    api.call("POST", f"{CHANGE}/publish", {"title": "Add a note"})
    eventually(lambda: api.call("GET", CHANGE)["items"][0]["state"] == "open", within=120, every=0.5)
    assert server.http.get(f"{REPOSITORY}/raw/README", params={"ref": "add-note"}).text == "wiki\nnote\n"


def test_child_keeps_its_parent_its_result_and_its_messages(upgraded):
    """Its agent finds conversations by their directory, so it cannot resume from an archive that has moved."""
    api, manifest, _ = upgraded
    child = manifest["child"]
    assert api.call("GET", f"/v1/runs/{child['run']}")["parent_run_id"] == child["parent"]
    assert "first='child task'" in api.output(child["run"])
    assert stored_pending.list_message_states(api, child["session"]) == ["queued", "acked"]
    path = f"/v1/sessions/{child['session']}/messages"
    texts = [api.call("GET", f"{path}/{each['id']}")["text"] for each in api.call("GET", path)["items"]]
    assert texts == ["second message", "first message"]
