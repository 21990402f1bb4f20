"""The exact bounds of admitted input."""

import math
from datetime import UTC, datetime, timedelta, timezone

import pytest

from oah.core.policy.access import admission
from oah.errors import OahError
from tests.support.case_ids import plain_id
from tests.support.samples.run_values import at

RULES = admission.AdmissionRules(input_bytes=40, document_bytes=20, document_depth=2, furthest=timedelta(days=1))
DAY = 86_400


def outcome(check, *arguments, **options):
    try:
        return check(*arguments, **options)
    except OahError as error:
        return error.code


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        ("éé", {}, "éé"),
        ("ééx", {}, "payload_too_large"),
        (" ", {}, " "),
        (" ", {"empty": False}, "invalid_request"),
        ("a\0", {}, "invalid_text"),
        ("\ud800", {}, "invalid_text"),
    ],
)
def test_text(text, options, expected):
    assert outcome(admission.validate_text, text, field_name="note", limit=4, **options) == expected


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("a\tb\n" + "x" * 4000, None),
        ("x" * 3000 + "\n" + "x" * 3000, None),
        ("\ud800", None),
        ("x " * 2001, "payload_too_large"),
        ("é" * 2001, "payload_too_large"),
        ("a\x1b", "invalid_text"),
        ("a\r", "invalid_text"),
    ],
    ids=plain_id,
)
def test_typed_text(text, code):
    assert outcome(admission.validate_typed_text, text) == code


@pytest.mark.parametrize(
    ("document", "code"),
    [
        ({"a": "x" * 11}, None),
        ({"a": "x" * 12}, "payload_too_large"),
        ({"a": ["x" * 9]}, None),
        ({"a": ["x" * 10]}, "payload_too_large"),
        ({"abcdefg": 1}, None),
        ({"abcdefgh": None}, "payload_too_large"),
        ({"a": [[]]}, None),
        ({"a": [[1]]}, "invalid_request"),
        ({"a": {"b": {}}}, None),
        ({"a": {"b": {"c": ""}}}, "invalid_request"),
        ({"a": 2**63 - 1}, None),
        ({"a": 2**63}, "invalid_request"),
        ({"a": -(2**63)}, None),
        ({"a": -(2**63) - 1}, "invalid_request"),
        ({"a": 0.5}, None),
        ({"a": math.nan}, "invalid_request"),
        ({"a": b""}, "invalid_request"),
        ({"\0": 1}, "invalid_text"),
    ],
)
def test_document(document, code):
    assert outcome(admission.validate_document, document, field_name="labels", rules=RULES) == (code or document)


@pytest.mark.parametrize(("size", "code"), [(37, None), (38, "payload_too_large")])
def test_option_may_be_as_large_as_an_input(size, code):
    assert outcome(admission.validate_options, {"system": "x" * size}, RULES) == code


@pytest.mark.parametrize(
    ("value", "code"),
    [
        ("text", None),
        ({"secret": "KEY"}, None),
        ({"secret": "../KEY"}, "invalid_secret_name"),
        ({"secret": "KEY", "other": ""}, "invalid_secret_name"),
        ("x" * 70_000, "payload_too_large"),
    ],
    ids=plain_id,
)
def test_variable(value, code):
    assert outcome(admission.validate_environment, {"A": value}, admission.AdmissionRules()) == (code or {"A": value})


@pytest.mark.parametrize(("name", "is_valid"), [("gpu-1.a_b", True), ("x" * 63, True), ("x" * 64, False), ("A", False)])
def test_name(name, is_valid):
    assert outcome(admission.validate_name, name, field_name="pool") == (name if is_valid else "invalid_request")


@pytest.mark.parametrize(("key", "is_valid"), [(None, True), ("x" * 255, True), ("x" * 256, False), ("", False)])
def test_idempotency_key(key, is_valid):
    assert outcome(admission.validate_idempotency_key, key) == (key if is_valid else "invalid_idempotency_key")


@pytest.mark.parametrize(("priority", "is_valid"), [(-101, False), (-100, True), (100, True), (101, False)])
def test_priority(priority, is_valid):
    assert outcome(admission.validate_priority, priority) == (priority if is_valid else "invalid_request")


@pytest.mark.parametrize(
    ("seconds", "zero", "is_valid"),
    [
        (0, False, False),
        (0, True, True),
        (-0.1, True, False),
        (0.5, False, True),
        (DAY, False, True),
        (DAY + 1, True, False),
    ],
)
def test_duration(seconds, zero, is_valid):
    found = outcome(admission.validate_duration, seconds, field_name="delay", rules=RULES, zero=zero)
    assert found == (timedelta(seconds=seconds) if is_valid else "invalid_request")


@pytest.mark.parametrize(
    ("value", "is_valid"),
    [
        (None, True),
        (at(DAY), True),
        (at(-DAY), True),
        (at(DAY + 1), False),
        (at(-DAY - 1), False),
        (at(0).replace(tzinfo=None), False),
        (datetime.min.replace(tzinfo=timezone(timedelta(hours=5))), False),
        (datetime.max.replace(tzinfo=UTC), False),
    ],
)
def test_timestamp(value, is_valid):
    found = outcome(admission.validate_timestamp, value, field_name="at", now=at(0), rules=RULES)
    assert found == (value if is_valid else "invalid_request")
