"""A release's records of earlier requests still apply after an upgrade."""

import pytest

from tests.compatibility import restored, stored_requests
from tests.compatibility.deployment import short_directory
from tests.compatibility.stored_requests import MAILBOX, REPEATED, SECRET, TRIGGER
from tests.compatibility.versions import list_cases

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.fixture(scope="module", params=list_cases("sqlite", "postgresql", since="0.12.0"))
def upgraded(request):
    with short_directory() as directory:
        manifest = restored.unpack(request.param, directory)
        with restored.upgrade(request, directory) as api:
            yield api, manifest["requests"]


def test_repeated_trigger_returns_its_first_run(upgraded):
    api, stored = upgraded
    assert api.call("POST", TRIGGER, **REPEATED)["run_id"] == stored["triggered"]


def test_repeated_restart_returns_its_first_run(upgraded):
    api, stored = upgraded
    assert stored_requests.restart(api, stored["failed"]) == stored["restarted"]


def test_mailbox_that_is_created_again_continues_its_numbers(upgraded):
    api, _ = upgraded
    api.call("POST", "/v1/mailboxes", {"address": MAILBOX})
    assert api.call("POST", f"/v1/mailboxes/{MAILBOX}/messages", {"payload": "second"})["seq"] == 2


def test_secret_that_a_session_no_longer_has_is_masked(upgraded):
    api, stored = upgraded
    assert api.output(api.submit(stored["former_secret"], "cat secret")) == "*" * len(SECRET)
