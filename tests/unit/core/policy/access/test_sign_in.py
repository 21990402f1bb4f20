"""Which claims of an identity provider count."""

import pytest

from oah.core.model.access.actor import normalize_name
from oah.core.model.access.person import AccessRule, Person
from oah.core.model.access.workspace import Scope
from oah.core.policy.access.sign_in import (
    MAX_NAME_LENGTH,
    highest_scope,
    match_rules,
    parse_person,
    read_person,
)
from oah.errors import Forbidden, Unauthorized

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


@pytest.mark.parametrize(("value", "is_verified"), [(True, True), ("true", True), ("false", False), (None, False)])
def test_address_counts_only_if_it_is_verified(value, is_verified):
    assert (read(email_verified=value).email is not None) is is_verified


@pytest.mark.parametrize("name", ["d", "d" * MAX_NAME_LENGTH])
def test_name_claim_replaces_the_address(name):
    assert read_person({"sub": "1", "login": name}, groups_claim="groups", name_claim="login").name == name


@pytest.mark.parametrize("name", [None, 7, "", "a\nb", "d" * (MAX_NAME_LENGTH + 1)])
def test_invalid_name_fails_the_sign_in(name):
    with pytest.raises(Unauthorized, match="login") as refusal:
        read_person({"sub": "1", "login": name}, groups_claim="groups", name_claim="login")
    assert refusal.value.code == "sign_in_failed"


@pytest.mark.parametrize(
    ("claim", "claims", "groups"),
    [
        ("groups", {}, set()),
        ("groups", {"groups": "ops"}, {"ops"}),
        ("groups", {"groups": ["ops", 7, "dev"], "hasgroups": True}, {"ops", "dev"}),
        ("https://a.test/roles", {"https://a.test/roles": ["ops"]}, {"ops"}),
        ("access.oah.roles", {"access": {"oah": {"roles": ["ops"]}}}, {"ops"}),
        ("access.roles", {"access": "roles"}, set()),
    ],
)
def test_groups_come_from_a_claims_name_or_its_path(claim, claims, groups):
    person = read_person({"sub": "1", **claims}, groups_claim=claim, name_claim=None)
    assert (person.groups, person.remarks) == (groups, ())


@pytest.mark.parametrize(
    ("name", "recorded"),
    [
        ("Dev@Example.test", "dev@example.test"),
        ("\N{KELVIN SIGN}@A.test", "\N{KELVIN SIGN}@a.test"),
        ("Dev", "Dev"),
        ("id:Ab@C", "id:Ab@C"),
    ],
)
def test_only_the_ascii_letters_of_an_address_are_lowercased(name, recorded):
    assert normalize_name(name) == parse_person(name) == parse_person(f"person:{name}") == recorded


@pytest.mark.parametrize(
    ("rule", "email", "applies"),
    [
        ({"group": "ops"}, None, True),
        ({"group": "dev"}, "dev@a.test", False),
        ({"email": "Dev@A.test"}, "dev@a.test", True),
        ({"email": "dev@a.test"}, "other@a.test", False),
        ({"email": "*@a.test"}, "dev@a.test", True),
        ({"email": "*@a.test"}, None, False),
        ({"email": "*@a.test"}, "dev@sub.a.test", False),
        ({"email": "*@a.test"}, '"dev@b.test"@a.test', True),
        ({"email": "*@a.test"}, "dev@a.test@b.test", False),
    ],
)
def test_rule_applies_to_a_group_an_address_or_a_domain(rule, email, applies):
    everybody = AccessRule(group="all", workspace="open", scope=Scope.RUN)
    rule = AccessRule(workspace="default", scope=Scope.RUN, **rule)
    person = Person(name="dev", email=email, groups=frozenset({"all", "ops"}))
    assert match_rules(person, [rule, everybody]) == [rule] * applies + [everybody]


def test_refusal_says_what_the_provider_reported():
    with pytest.raises(Forbidden) as refusal:
        match_rules(read(email="dev@other.test", groups=["ops"]), [STAFF])
    assert refusal.value.code == "no_access"
    assert "dev@other.test" in refusal.value.hint and "ops" in refusal.value.hint


def test_highest_scope_implies_the_others():
    assert highest_scope([Scope.RUN, Scope.ADMIN, Scope.READ]) is Scope.ADMIN
    assert highest_scope([Scope.RUN, Scope.OPERATE]) is Scope.OPERATE
