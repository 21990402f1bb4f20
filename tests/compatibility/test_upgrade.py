"""After `oah db upgrade`, current processes serve the data that each release wrote and finish its queued runs."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.compatibility import restored, stored_data
from tests.compatibility.deployment import Api, bearer, short_directory
from tests.compatibility.versions import list_cases

pytestmark = [pytest.mark.process, pytest.mark.system]

STORED = list_cases("sqlite", "postgresql")
Upgraded = tuple[Api, dict[str, Any]]


@pytest.fixture(scope="module", params=[*STORED, "0.1.0/sqlite-without-redis-data"])
def upgraded(request: pytest.FixtureRequest) -> Iterator[Upgraded]:
    database, _, redis_lost = request.param.partition("-")
    with short_directory() as directory:
        manifest = restored.unpack(database, directory)
        if redis_lost:
            (directory / "dump.rdb").unlink()
        with restored.upgrade(request, directory) as api:
            yield api, manifest


def differences(path: str, old: Any, new: Any) -> Iterator[str]:
    """List the released values that changed. New fields are allowed."""
    if isinstance(old, dict) and isinstance(new, dict):
        for field in old.keys() - {"counted_at"}:  # That is the time of the request.
            yield from differences(f"{path}.{field}", old[field], new.get(field, "<missing>"))
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from differences(f"{path}[{index}]", *pair)
    elif old != new:
        yield f"{path}: {old!r} became {new!r}"


def test_stored_resources_are_returned_unchanged(upgraded: Upgraded) -> None:
    api, manifest = upgraded
    current = {path: stored_data.read(api, path) for path in manifest["documents"]}
    changes = sorted(differences("", manifest["documents"], current))
    assert not changes, "\n".join(changes)


def test_queued_runs_complete_once_and_in_order(upgraded: Upgraded) -> None:
    api, manifest = upgraded
    assert [api.output(run) for run in manifest["queued"]] == ["start-1", "start-1-2", "start-1-2-3"]


@pytest.mark.parametrize("mode", stored_data.HOME_MODES)
def test_conversation_resumes_from_its_home(upgraded: Upgraded, mode: str) -> None:
    api, manifest = upgraded
    assert f"turns=2 first='remember {mode}'" in api.output(manifest["next_turns"][mode])


def test_paused_session_waits_until_resumed(upgraded: Upgraded) -> None:
    api, manifest = upgraded
    api.finish(manifest["queued"][-1])
    paused = manifest["paused"]
    assert api.call("GET", f"/v1/runs/{paused['run']}")["status"] == "queued"
    api.call("POST", f"/v1/sessions/{paused['session']}/resume")
    assert api.output(paused["run"]) == "resumed"


def test_repeated_submit_returns_the_original_run(upgraded: Upgraded) -> None:
    api, manifest = upgraded
    run = api.call("POST", f"/v1/sessions/{manifest['session']}/runs", **stored_data.IDEMPOTENT_REQUEST)
    assert run["id"] == manifest["runs"]["idempotent"]


def test_keys_keep_their_scope_and_revocation(upgraded: Upgraded) -> None:
    api, manifest = upgraded
    reader = bearer(manifest["keys"]["reader"])
    assert api.get("/v1/runs", headers=reader).status_code == 200
    assert api.post("/v1/sessions", json={"agent": "shell"}, headers=reader).status_code == 403
    assert api.get("/v1/runs", headers=bearer(manifest["keys"]["revoked"])).status_code == 401


def test_mailbox_delivers_old_messages_before_new_ones(upgraded: Upgraded) -> None:
    api, _ = upgraded
    api.call("POST", "/v1/mailboxes/inbox/messages", {"payload": "after"})
    items = api.call("POST", "/v1/mailboxes/inbox/receive", {"group": "readers", "limit": 5})["items"]
    assert [(item["seq"], item["payload"]) for item in items] == [(1, "before"), (2, "after")]


def test_schedule_submits_its_stored_run(upgraded: Upgraded) -> None:
    api, _ = upgraded
    assert api.output(api.call("POST", "/v1/schedules/nightly/trigger")["run_id"]) == "scheduled"
