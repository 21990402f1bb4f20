"""Environment files, grants, spare directories, direct sessions and reviews stay usable after an upgrade."""

import pytest

from oah.adapters.mock_model import mock_model
from tests.compatibility import restored, stored_environments, stored_review, stored_watch, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.versions import list_cases
from tests.support import eventually

pytestmark = [pytest.mark.process, pytest.mark.system]

SHOW_ENVIRONMENT = f"""
cat installed; echo "$STAGE"; test "$TOOLS" = "$PWD/tools" && echo exported
git ls-remote --heads {stored_work.ORIGIN}/bot/protos.git | cut -f2
"""
ENVIRONMENT = ["1.1", "test", "exported", "refs/heads/main"]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.6.0"))
def upgraded(request):
    with short_directory() as directory, stored_work.forge() as server:
        manifest = restored.unpack(request.param, directory)
        manifest["spares"] = list(directory.glob("*/.spares/*"))
        stored_watch.restore_forge(server, directory, manifest["watch"]["comments"])
        stored_review.restore_forge(server, directory, manifest["review"]["comments"])
        stored_environments.restore_forge(server, directory)
        settings = stored_work.settings(server) | stored_watch.SETTINGS | stored_environments.settings()
        with restored.upgrade(request, directory, **settings) as api:
            for name in ("APP_TOKEN", "BLOG_TOKEN"):  # Each Gitea issues its own token.
                api.call("PUT", f"/v1/secrets/{name}", {"value": server.token})
            yield api, manifest, server


def test_session_keeps_its_setup_variables_grant_and_check(upgraded):
    api, manifest, _ = upgraded
    session = manifest["environment"]["session"]
    assert api.output(api.submit(session, f"{SHOW_ENVIRONMENT}cat change")).split() == [*ENVIRONMENT, "1"]
    broken = api.finish(api.submit(session, "touch broken"), "failed")
    assert api.call("GET", f"/v1/runs/{broken}")["error"]["code"] == "check_failed"


def test_spare_of_the_release_is_deleted_and_a_new_session_starts(upgraded):
    api, manifest, _ = upgraded
    session = api.create("/v1/sessions", agent="shell", repository="app")
    assert api.output(api.submit(session, SHOW_ENVIRONMENT)).split() == ENVIRONMENT
    assert manifest["spares"]
    eventually(lambda: not any(path.exists() for path in manifest["spares"]), within=60)


def test_direct_session_continues_its_conversation(upgraded):
    api, manifest, _ = upgraded
    with mock_model() as model:
        api.call("PUT", "/v1/secrets/MODEL_URL", {"value": model.url})
        assert "turns=2 " in api.output(api.submit(manifest["direct"], "second-prompt"))


def test_finished_review_is_not_repeated_and_the_next_one_is_posted(upgraded):
    api, manifest, server = upgraded
    first, _ = stored_review.request_review(api, server)
    assert first == manifest["review"]["session"]
    assert len(stored_review.list_reviews(server)) == 2
