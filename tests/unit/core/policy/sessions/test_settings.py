"""The rules for reading, comparing and changing a session's settings."""

import pytest

from oah.core.model.fields import SETTING_OPTIONS
from oah.core.options import APPROVALS_WITHDRAWN, OWN_PERMISSIONS, PENDING_SETTINGS
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.sessions import settings
from tests.support.samples.breakers import LANE, session_value
from tests.support.samples.run_values import run_value

SESSION = session_value(env={"A": "1"}, options={"model": "small", "permissions": "edit", "max_processes": 9})


def test_every_setting_is_read_even_if_it_is_not_set():
    expected = dict.fromkeys(SETTING_OPTIONS) | SESSION.options | {"env": {"A": "1"}}
    assert settings.read_settings(SESSION) == expected


@pytest.mark.parametrize(
    ("options", "defaults", "level"),
    [
        ({"permissions": "plan"}, {LANE.profile: "ask"}, "plan"),
        ({}, {LANE.profile: "ask"}, "ask"),
        ({}, {"other": "ask"}, "all"),
    ],
)
def test_level_is_the_sessions_or_else_the_profiles(options, defaults, level):
    assert settings.find_level(session_value(options=options), AdmissionRules(default_permissions=defaults)) == level


def test_only_other_values_are_changes():
    wanted = {"model": "small", "permissions": "all", "instructions": None, "env": {}}
    assert settings.find_changes(SESSION, wanted) == {"permissions": "all", "env": {}}


@pytest.mark.parametrize(
    ("changes", "columns"),
    [
        ({"title": "no setting"}, {}),
        ({"model": None}, {"options": {"model": None}}),
        ({APPROVALS_WITHDRAWN: 1}, {"options": {APPROVALS_WITHDRAWN: 1}}),
        ({"permissions": "all"}, {"options": {"permissions": "all", OWN_PERMISSIONS: None}}),
        ({"env": {"B": "2"}}, {"env": {"B": "2"}}),
        ({"env": None}, {"env": {}}),
    ],
)
def test_changes_become_columns(changes, columns):
    assert settings.to_columns(changes) == columns


@pytest.mark.parametrize(
    ("columns", "options", "env", "names"),
    [
        ({}, SESSION.options, {"A": "1"}, []),
        ({"env": {"B": "2"}}, SESSION.options, {"B": "2"}, ["env"]),
        ({"options": {"model": None}}, {"permissions": "edit", "max_processes": 9}, {"A": "1"}, ["model"]),
        ({"options": {"instructions": "x"}}, {**SESSION.options, "instructions": "x"}, {"A": "1"}, ["instructions"]),
    ],
)
def test_update_changes_only_what_it_names(columns, options, env, names):
    after = settings.apply_columns(SESSION, columns)
    assert (after.options, after.env, settings.list_changed_settings(SESSION, after)) == (options, env, names)


def test_copy_takes_back_every_later_right():
    options = {**SESSION.options, "permissions": "ask", OWN_PERMISSIONS: True, "mcp_servers": {"db": {}}}
    later = session_value(env={"TOKEN": "x"}, options=options)
    assert settings.apply_columns(later, settings.copy_settings(SESSION)) == SESSION
    assert settings.apply_columns(SESSION, settings.copy_settings(later)) == later


UPDATES = [
    {},
    {"env": {}},
    {"env": {"B": "2"}, "options": {"model": "large"}},
    {"options": {"model": None, "instructions": "x"}},
]


@pytest.mark.parametrize("earlier", UPDATES)
@pytest.mark.parametrize("later", UPDATES)
def test_merged_updates_have_the_effect_of_both(earlier, later):
    in_turn = settings.apply_columns(settings.apply_columns(SESSION, earlier), later)
    assert settings.apply_columns(SESSION, settings.merge_columns(earlier, later)) == in_turn


@pytest.mark.parametrize(
    ("run", "session", "may_differ"),
    [
        ({}, {}, False),
        ({"settings_version": 0}, {}, True),
        ({"options": {PENDING_SETTINGS: {}}}, {}, True),
        ({"position": 0}, {}, True),
        ({"position": 0}, {"key": None}, False),
        ({"position": 0}, {"queued_count": 0}, False),
    ],
)
def test_only_a_bound_or_overtaking_run_may_have_other_settings(run, session, may_differ):
    keyed = session_value(**{"key": "ticket-7", "queued_count": 1} | session)
    assert settings.may_have_other_settings(run_value(**run), keyed) is may_differ


@pytest.mark.parametrize(
    ("first", "later", "undone"),
    [
        ({"options": {"model": "large"}}, {"options": {"model": "small", "permissions": "all"}}, ["model"]),
        ({"options": {"model": "large"}}, {"options": {"model": "large"}, "env": {}}, []),
        ({"env": {"B": "2"}}, {"env": {}, "options": {"model": None}}, ["env"]),
        ({"env": {"B": "2"}}, {"env": {"B": "2"}}, []),
        ({"env": {}, "options": {"model": None}}, {"env": {"B": "2"}, "options": {"model": "x"}}, ["model", "env"]),
    ],
)
def test_later_update_undoes_only_what_the_first_has_set(first, later, undone):
    assert settings.list_undone_settings(settings.apply_columns(SESSION, first), first, later) == undone


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("env", None, None),
        ("env", {"TOKEN": "secret", "A": "1"}, ["A", "TOKEN"]),
        ("mcp_servers", {"db": {"url": "https://user:secret@db.example"}}, ["db"]),
        ("instructions", "secret", "6 characters"),
        ("model", "small", "small"),
    ],
)
def test_audit_omits_values_that_may_be_secret(name, value, shown):
    assert settings.describe_for_audit(name, value) == shown
