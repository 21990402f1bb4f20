"""A run is refused if it has a restriction that this release cannot enforce."""

import pytest

from oah.core.policy.sessions.restrictions import require_known_restrictions
from oah.errors import AgentError
from tests.support.samples.breakers import session_value
from tests.support.samples.run_values import run_value


@pytest.mark.parametrize(
    "options",
    [{}, {"permissions": "read_only"}, {"max_processes": 9}, {"colour": "red"}, {"repository": {"colour": "red"}}],
)
def test_known_restrictions_and_other_unknown_options_pass(options):
    assert require_known_restrictions(run_value(options={"colour": "red"}), session_value(options=options)) is None


@pytest.mark.parametrize(
    ("run", "session", "names"),
    [
        ({}, {"denied_paths": []}, "denied_paths"),
        ({}, {"repository": {"require_signature": True}}, "repository.require_signature"),
        ({"max_pages": 1}, {}, "max_pages"),
        ({"publish": {"allowed_files": []}}, {}, "publish.allowed_files"),
        ({}, {"permissions": "paranoid"}, "permissions=paranoid"),
        ({}, {"project_config": "signed"}, "project_config=signed"),
        ({"max_pages": 1}, {"denied_paths": []}, "denied_paths, max_pages"),
    ],
)
def test_refusal_names_each_unknown_restriction_and_the_remedy(run, session, names):
    with pytest.raises(AgentError) as refused:
        require_known_restrictions(run_value(options=run), session_value(options=session))
    error = refused.value
    assert error.message == f"a later release has stored the restriction {names}, which this release cannot enforce"
    assert (error.code, error.hint) == ("restriction_unknown", "upgrade the workers, then run: oah run requeue run_1")
