"""Which claims of an identity provider count."""

import pytest

from oah.core.model.person import AccessRule
from oah.core.model.workspace import Scope
from oah.core.policy.access.sign_in import match_rules, read_person
from oah.errors import Forbidden

GOOGLE = "https://accounts.google.com"
STAFF = AccessRule(email="*@example.test", workspace="default", scope=Scope.RUN)


def read(**claims):
    defaults = {"sub": "1", "email": "dev@example.test", "email_verified": True}
    return read_person(defaults | claims, groups_claim="groups", name_claim=None)


@pytest.mark.parametrize(
    ("claims", "email"),
    [
        ({"iss": GOOGLE}, None),
        ({"iss": "accounts.google.com"}, None),
        ({"iss": GOOGLE, "hd": ""}, None),
        ({"iss": GOOGLE, "email": "dev@notgmail.com"}, None),
        ({"iss": GOOGLE, "hd": "example.test", "email_verified": False}, None),
        ({"iss": GOOGLE, "hd": "example.test"}, "dev@example.test"),
        ({"iss": GOOGLE, "hd": "parent.test"}, "dev@example.test"),
        ({"iss": GOOGLE, "email": "Dev@Gmail.com"}, "dev@gmail.com"),
        ({"iss": GOOGLE, "email": "dev@googlemail.com"}, "dev@googlemail.com"),
        ({"iss": "https://id.example.test"}, "dev@example.test"),
    ],
)
def test_google_verifies_only_the_addresses_that_it_manages(claims, email):
    person = read(**claims)
    assert (person.email, person.name) == (email, email or "id:1")


def test_personal_google_account_is_refused_with_the_reason():
    with pytest.raises(Forbidden) as refusal:
        match_rules(read(iss=GOOGLE), [STAFF])
    assert "dev@example.test is a personal Google account" in refusal.value.hint


@pytest.mark.parametrize("claims", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}])
def test_person_with_too_many_groups_for_a_token_is_told(claims):
    with pytest.raises(Forbidden) as refusal:
        match_rules(read(email=None, **claims), [STAFF])
    assert "too many groups" in refusal.value.hint and "app roles" in refusal.value.hint
