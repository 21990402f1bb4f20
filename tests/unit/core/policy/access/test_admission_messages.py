"""A refusal of external input names the field."""

from datetime import UTC, datetime

import pytest

from oah.core.policy.access import admission
from oah.errors import InvalidRequest, PayloadTooLarge
from tests.support.case_ids import plain_id

RULES = admission.AdmissionRules(input_bytes=100, document_depth=2)
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    "value",
    ["\0", "\ud800", "x" * 200, float("nan"), 2**63, b"bytes", {"\0": 1}, ["\0"], [[["deep"]]]],
    ids=plain_id,
)
def test_refused_option_is_named(value):
    with pytest.raises((InvalidRequest, PayloadTooLarge), match=r"^metadata "):
        admission.validate_options({"metadata": {"key": value}}, RULES)


@pytest.mark.parametrize("text", [" ", "x" * 101])
def test_refused_input_is_named(text):
    with pytest.raises((InvalidRequest, PayloadTooLarge), match=r"^input "):
        admission.validate_run_input(text, RULES)


@pytest.mark.parametrize(("env", "name"), [({"1A": ""}, "1A"), ({"AB": {"x": "y"}}, "AB"), ({"A": "\0"}, "env")])
def test_refused_variable_is_named(env, name):
    with pytest.raises(InvalidRequest, match=rf"\b{name}\b"):
        admission.validate_environment(env, RULES)


@pytest.mark.parametrize("seconds", [-1, 1e12])
def test_refused_duration_is_named(seconds):
    with pytest.raises(InvalidRequest, match=r"^delay "):
        admission.validate_duration(seconds, field_name="delay", rules=RULES)


@pytest.mark.parametrize("value", [NOW.replace(tzinfo=None), NOW.replace(year=2050)])
def test_refused_timestamp_is_named(value):
    with pytest.raises(InvalidRequest, match=r"^deadline "):
        admission.validate_timestamp(value, field_name="deadline", now=NOW, rules=RULES)
