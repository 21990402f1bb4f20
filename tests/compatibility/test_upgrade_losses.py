"""Suspects resume after an upgrade, and an erased conversation stays erased."""

import pytest

from tests.compatibility import restored, stored_losses
from tests.compatibility.deployment import short_directory
from tests.compatibility.versions import list_cases

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.10.0"))
def upgraded(request):
    with short_directory() as directory:
        manifest = restored.unpack(request.param, directory)
        with restored.upgrade(request, directory) as api:
            yield api, manifest


def test_waiting_suspects_complete(upgraded):
    api, manifest = upgraded
    api.call("PUT", stored_losses.GATE, {"value": stored_losses.OPEN_GATE})
    for session in manifest["suspects"]:
        api.call("POST", f"/v1/sessions/{session}/resume")
    assert [api.output(run) for run in manifest["suspects"].values()] == ["resumed", "resumed"]


def test_erased_key_starts_an_empty_conversation(upgraded):
    api, manifest = upgraded
    erasure = manifest["erasure"]
    assert api.call("GET", f"/v1/erasures/{erasure['id']}")["state"] == "erased"
    assert api.get(f"/v1/sessions/{erasure['session']}").status_code == 404
    run = api.call("POST", "/v1/runs", {"session": stored_losses.ERASED_SESSION, "input": "cat ~/log || echo empty"})
    assert api.output(run["id"]).endswith("empty")
