"""Test which of a user's provider variables reach a session, and that a key stays with its destination."""

from dataclasses import replace

import pytest

from oah.core.model.providers.provider_rules import MODEL_VARIABLE, ProviderKind, ProviderRules
from oah.core.policy.providers.caller import EXPORTED_ENDPOINTS, Caller, combine_environment, refer_to
from oah.core.policy.providers.choice import PassedVariables, UserProvider
from oah.errors import AgentError, InvalidRequest
from tests.support.mocks.worker_doubles import started

CLOUD = ProviderKind(
    name="cloud",
    selector="USE_CLOUD",
    keys=("CLOUD_KEY",),
    endpoint="CLOUD_BASE",
    destination=("REGION",),
    variables=("CLOUD_MODEL",),
)
RULES = ProviderRules(
    keys=("KEY", "TOKEN"),
    endpoint="BASE",
    default_url="https://maker.test",
    settings_variable="CONFIG",
    kinds=(CLOUD, ProviderKind(name="opaque", selector="USE_OPAQUE")),
    headers="HEADERS",
    variables=("SMALL_*", "MODEL"),
    model="MODEL",
    caller_variables=("KEY", "TOKEN", "BASE"),
)
A, B = "https://a.test", "https://b.test"
IN_CLOUD = {"USE_CLOUD": "1", "REGION": "west", "CLOUD_KEY": "c"}
CLOUD_REFERENCES = IN_CLOUD | {"CLOUD_KEY": refer_to("CLOUD_KEY")}
KEY = {"KEY": refer_to("KEY")}


@pytest.mark.parametrize(
    ("environment", "values"),
    [
        ({"KEY": "k", "TOKEN": "", "SMALL_MODEL": "s", "REGION": "west", "HOME": "/"}, {"KEY": "k"}),
        ({"BASE": A, "SMALL_MODEL": "s", "HEADERS": "h"}, {"BASE": A, "SMALL_MODEL": "s", "HEADERS": "h"}),
        ({"BASE": A, MODEL_VARIABLE: "m"}, {"BASE": A, "MODEL": "m"}),
        ({"BASE": A, MODEL_VARIABLE: "m", "MODEL": "own"}, {"BASE": A, "MODEL": "own"}),
        (IN_CLOUD | {"CLOUD_MODEL": "m", "KEY": "k"}, IN_CLOUD | {"CLOUD_MODEL": "m", "KEY": "k"}),
        (IN_CLOUD | {"SMALL_MODEL": "s"}, IN_CLOUD | {"SMALL_MODEL": "s"}),
    ],
)
def test_only_the_variables_of_the_selected_provider_are_taken(environment, values):
    assert UserProvider(RULES, environment).choose().values == values


@pytest.mark.parametrize(
    ("environment", "settings", "options", "own", "key"),
    [
        ({"KEY": "env"}, {"KEY": "set"}, {}, (), "env"),
        ({"KEY": "env"}, {"KEY": "set"}, {"loaded": ["KEY"]}, (), "set"),
        ({}, {"KEY": "set"}, {}, (), "set"),
        ({"KEY": "env"}, {"KEY": "set", "BASE": B}, {}, (), "set"),
        ({"KEY": "env"}, {"KEY": "set", "BASE": B}, {}, ["BASE"], "env"),
        ({"KEY": "env", "BASE": A}, {"KEY": "set", "BASE": B}, {}, (), "env"),
        ({"KEY": "env", "BASE": A}, {"KEY": "set", "BASE": B}, {"prefers_settings": True}, (), "set"),
        ({"KEY": "env", "BASE": A}, {"KEY": "set", **IN_CLOUD}, {}, (), "set"),
    ],
)
def test_settings_that_name_a_destination_apply_whole_or_not_at_all(environment, settings, options, own, key):
    assert UserProvider(RULES, environment, settings, **options).choose(own).values["KEY"] == key


@pytest.mark.parametrize(
    ("loaded", "names", "passed", "values"),
    [
        ([], [], [], {"KEY": "env", "BASE": B}),
        ([], ["BASE"], [], {"KEY": "env"}),
        (["BASE"], [], [], {"KEY": "env"}),
        (["BASE"], ["BASE"], ["BASE"], {"KEY": "env", "BASE": B}),
    ],
)
def test_existing_session_needs_no_address_that_its_agent_loads(loaded, names, passed, values):
    user = UserProvider(RULES, {"KEY": "env"}, {"BASE": B}, loaded=loaded)
    assert user.choose_again(names, passed).values == values


def test_existing_session_keeps_settings_without_a_destination():
    assert UserProvider(RULES, {}, {"KEY": "set"}).choose_again([], []).values == {"KEY": "set"}


@pytest.mark.parametrize(
    ("environment", "env", "defaults", "passed", "destination"),
    [
        ({"KEY": "k", "BASE": A, "HEADERS": "h"}, {}, {}, KEY | {"BASE": A}, ("BASE",)),
        ({"KEY": "k", "BASE": A}, {"BASE": B}, {}, KEY, ()),
        ({"KEY": "k"}, {}, {"KEY": "default"}, KEY, ()),
        ({"BASE": A, "SMALL_MODEL": "s"}, {"KEY": "own"}, {}, {"BASE": A}, ("BASE",)),
        ({"BASE": A, "SMALL_MODEL": "s"}, {}, {"KEY": "default"}, {"BASE": A}, ("BASE",)),
        ({"KEY": "k", "BASE": A, "SMALL_MODEL": "s"}, {"KEY": "own"}, {}, {"BASE": A}, ("BASE",)),
        ({"KEY": "k"}, {}, {"TOKEN": "default", "BASE": B}, {}, ()),
        ({"KEY": "k", "BASE": B}, {}, {"TOKEN": "default", "BASE": B}, KEY | {"BASE": B}, ("BASE",)),
        (IN_CLOUD | {"KEY": "k"}, {}, {}, CLOUD_REFERENCES, ("USE_CLOUD", "REGION")),
        (IN_CLOUD, {}, {"KEY": "default"}, CLOUD_REFERENCES, ("USE_CLOUD", "REGION")),
        (IN_CLOUD, {"BASE": B}, {}, {}, ()),
        (IN_CLOUD, {"KEY": "own"}, {}, {}, ()),
        (IN_CLOUD, {}, {"USE_CLOUD": "0"}, {}, ()),
        (IN_CLOUD, {}, {"USE_OPAQUE": "1"}, {}, ()),
        ({"USE_OPAQUE": "1", "KEY": "k"}, {}, {}, KEY, ()),
    ],
)
def test_new_session_gets_the_users_provider_unless_it_has_chosen_its_own(
    environment, env, defaults, passed, destination
):
    found = UserProvider(RULES, environment).pass_to_session(env, defaults, shared=False)
    assert (found.env, set(found.destination)) == (passed, set(destination))


@pytest.mark.parametrize(("defaults", "expected"), [({}, PassedVariables(KEY, ())), ({"KEY": "default"}, None)])
def test_session_with_a_key_on_a_shared_server_gets_nothing(defaults, expected):
    assert UserProvider(RULES, {"KEY": "k"}).pass_to_session({}, defaults, shared=True) == expected


def test_default_key_is_not_sent_to_the_users_address():
    with pytest.raises(InvalidRequest, match="BASE") as refused:
        UserProvider(RULES, {"BASE": A}).pass_to_session({}, {"KEY": "default", "BASE": B}, shared=False)
    assert "BASE" in refused.value.hint


def test_choice_depends_on_routing_variables_and_on_those_that_it_took():
    sources = UserProvider(RULES, {"BASE": A, "SMALL_MODEL": "s", "HOME": "/"}).list_sources()
    assert set(sources) == {"USE_CLOUD", "USE_OPAQUE", "CLOUD_BASE", "KEY", "TOKEN", "BASE", "HEADERS", "SMALL_MODEL"}


def combine(env, exported, passed=""):
    session = replace(started("ses_1", "a").session, env=env, metadata={EXPORTED_ENDPOINTS: passed})
    return combine_environment(session, Caller(session_id="ses_1", exported=exported), RULES)


def test_trailing_slash_does_not_make_another_address():
    assert combine({"BASE": f"{A}/"}, KEY | {"BASE": A}) == KEY | {"BASE": f"{A}/"}


@pytest.mark.parametrize(
    ("env", "exported", "passed", "facts"),
    [
        ({"BASE": A}, KEY | {"BASE": B}, "BASE", [A, B, "export the same BASE"]),
        ({}, KEY | {"BASE": B}, "", [B, "unset BASE"]),
        ({"BASE": A}, KEY | {"BASE": refer_to("BASE")}, "", [A, "secret"]),
        ({}, CLOUD_REFERENCES, "", ["cloud", "--env USE_CLOUD=1"]),
        ({"USE_CLOUD": "1"}, KEY, "USE_CLOUD", ["cloud", "export USE_CLOUD=1"]),
    ],
)
def test_prompt_for_another_provider_is_refused_with_a_remedy(env, exported, passed, facts):
    with pytest.raises(AgentError) as refused:
        combine(env, exported, passed)
    assert refused.value.code == "secret_missing"
    assert [fact for fact in facts if fact not in f"{refused.value.message} {refused.value.hint}"] == []
