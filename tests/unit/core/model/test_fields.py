"""Every field of a session and a run is classified."""

from typing import get_args

import pytest
from pydantic import BaseModel

from oah.api.schemas.requests import SessionChanges
from oah.core.model.fields import RUN_FIELDS, SESSION_FIELDS, Update
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec

TABLES = [(SessionSpec, SESSION_FIELDS), (RunSpec, RUN_FIELDS)]
NESTED_WITHOUT_PATH = {
    "worktree": "ref",
    "repository": "url name ref secret setup check fix_turns timeout_seconds known_hosts web_url api_secret app_id "
    "branch base pull_request author signing_secret hooks setup_hosts pool setup_exports env reads "
    "environment_branches sensitive_files team_skills environment_file fresh_setup",
    "env": "secret",
    "mcp_servers": "type command args env url headers",
    "attachments": "data sha256",
    "retry": "initial_seconds factor max_seconds jitter on",
    "recovery": "strategy max_attempts",
    "publish": "pull_request title body draft require_diff skip_agent await_corrections require_discard",
}


def list_nested_fields(annotation):
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return set(annotation.model_fields)
    return {name for each in get_args(annotation) for name in list_nested_fields(each)}


@pytest.mark.parametrize(("spec", "table"), TABLES)
def test_every_field_has_a_rule(spec, table):
    assert table.keys() == spec.model_fields.keys(), "declare the field in oah/core/model/fields.py"


@pytest.mark.parametrize(("spec", "table"), TABLES)
def test_every_nested_field_is_known_to_name_a_path_or_not(spec, table):
    for name, field in spec.model_fields.items():
        paths = {each.removeprefix(f"{name}.") for each in table[name].paths if each != name}
        assert list_nested_fields(field.annotation) == paths | set(NESTED_WITHOUT_PATH.get(name, "").split()), name


def test_update_takes_exactly_the_changeable_fields():
    changeable = {name for name, rule in SESSION_FIELDS.items() if rule.update is not Update.FIXED}
    assert SessionChanges.model_fields.keys() - {"own_permissions", "withdraw_approvals"} == changeable
