"""Work that a release kept back from a push stays back after an upgrade, until it is published."""

import pytest

from tests.compatibility import restored, stored_holds, stored_pending, stored_review, stored_watch, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.stored_holds import COMMENTS, REPOSITORY, list_pushed_files
from tests.compatibility.versions import list_cases
from tests.support import eventually

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.11.0"))
def upgraded(request):
    with short_directory() as directory, stored_work.forge() as server:
        manifest = restored.unpack(request.param, directory)
        stored_watch.restore_forge(server, directory, manifest["watch"]["comments"])
        stored_review.restore_forge(server, directory, manifest["review"]["comments"])
        stored_pending.restore_forge(server, directory, manifest["pending"]["comments"])
        stored_holds.restore_forge(server, directory, manifest["holds"]["comments"])
        with restored.upgrade(request, directory, **stored_work.settings(server), **stored_watch.SETTINGS) as api:
            api.call("PUT", "/v1/secrets/STORE_TOKEN", {"value": server.token})  # Each Gitea issues its own token.
            yield api, manifest["holds"], server


def test_comment_waits_until_the_preview_is_published(upgraded):
    def find_branch(name):
        branches = [each["name"] for each in server.call("GET", f"{REPOSITORY}/branches")]
        return [each for each in branches if name in list_pushed_files(server, each)]

    api, holds, server = upgraded
    server.call("POST", COMMENTS, body="/oah Write task-second")
    stored_holds.await_comment(server, "nobody has asked to publish")
    assert find_branch("task-preview") == []
    api.finish(api.create(f"/v1/sessions/{holds['preview']}/publish"))
    [branch] = eventually(lambda: find_branch("task-second"), within=120, every=0.5)
    assert "task-preview" in list_pushed_files(server, branch)


def test_commit_that_had_a_conflict_is_pushed_after_a_merge(upgraded):
    api, holds, server = upgraded
    branch = f"oah/{holds['conflict']}"
    refused = api.finish(api.create(f"/v1/sessions/{holds['conflict']}/publish"), "failed")
    assert api.call("GET", f"/v1/runs/{refused}")["error"]["code"] == "publish_conflict"
    merge = f"git -c user.name=a -c user.email=a@a.test merge -X ours --no-edit origin/{branch}"
    api.finish(api.submit(holds["conflict"], merge, publish={}))
    eventually(lambda: "kept" in list_pushed_files(server, branch), within=60, every=0.2)


def test_queued_publication_pushes_the_diff_that_it_names(upgraded):
    api, holds, server = upgraded
    api.call("POST", f"/v1/sessions/{holds['named']}/resume")
    api.finish(holds["publication"])
    eventually(lambda: "named" in list_pushed_files(server, f"oah/{holds['named']}"), within=60, every=0.2)
