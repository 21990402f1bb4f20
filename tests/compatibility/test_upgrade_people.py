"""Sign-ins, people's keys and actors of each release stay valid after an upgrade."""

import pytest

from tests.compatibility import restored, stored_people
from tests.compatibility.deployment import bearer, short_directory
from tests.compatibility.stored_people import ACTOR
from tests.compatibility.versions import list_cases
from tests.support import eventually
from tests.support.mocks.mock_identity import mock_identity

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.mark.parametrize("archive", list_cases("sqlite", "postgresql", since="0.5.0"))
def test_person_keeps_their_access_and_their_work_until_it_is_revoked(request, archive):
    with short_directory() as directory, mock_identity() as provider:
        person = restored.unpack(archive, directory)["person"]
        with restored.upgrade(request, directory, **stored_people.settings(provider)) as api:
            credentials = [person["token"], person["key"], stored_people.sign_in(api, provider)]

            def list_own(kind, credential):
                items = api.call("GET", f"/v1/{kind}?actor=me", headers=bearer(credential))["items"]
                return [(each["id"], each["actor"]) for each in items]

            for token in (credentials[0], credentials[2]):
                assert list_own("sessions", token) == [(person["session"], ACTOR)]
                assert list_own("runs", token) == [(person["run"], ACTOR)]
            assert api.get("/v1/runs", headers=bearer(person["key"])).status_code == 200
            assert [each["actor"] for each in api.call("GET", "/v1/audit?action=person.")["items"]] == [ACTOR] * 2

            api.call("POST", "/v1/keys:revoke", {"person": "dev@example.test"})
            eventually(lambda: {api.get("/v1/runs", headers=bearer(each)).status_code for each in credentials} == {401})
