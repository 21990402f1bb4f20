"""Tests for request validation."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.policy.access import admission
from oah.core.policy.access.admission import AdmissionRules
from oah.errors import InvalidRequest, PayloadTooLarge

RULES = AdmissionRules(input_bytes=100, document_bytes=200)
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize("text", ["ls", "a" * 100, "naïve ☃ 𝄞", "tab\tand\nnewline", "\x1b[31m"])
def test_valid_text_is_accepted(text):
    assert admission.validate_run_input(text, RULES) == text


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("", "empty_input"),
        (" \n\t", "empty_input"),
        ("a\0b", "invalid_text"),
        ("a\ud800b", "invalid_text"),
        ("\udcff", "invalid_text"),
    ],
)
def test_empty_or_invalid_text_is_rejected(text, code):
    with pytest.raises(InvalidRequest) as caught:
        admission.validate_run_input(text, RULES)
    assert caught.value.code == code


@pytest.mark.parametrize("text", ["a" * 101, "é" * 51, "𝄞" * 26])
def test_size_is_counted_in_bytes(text):
    with pytest.raises(PayloadTooLarge):
        admission.validate_run_input(text, RULES)


def nested(depth):
    value = {}
    for _ in range(depth):
        value = {"a": value}
    return value


@pytest.mark.parametrize(
    "value",
    [{"a": "b\0"}, {"\ud800": 1}, {"a": [float("nan")]}, {"a": float("inf")}, {"a": 2**63}, {"a": {1, 2}}, nested(18)],
)
def test_unstorable_documents_are_rejected(value):
    with pytest.raises(InvalidRequest):
        admission.validate_document(value, field_name="metadata", rules=RULES)


def test_document_size_is_limited():
    assert admission.validate_document({"a": ["b", 1, None, True, 1.5, {"c": "d"}]}, field_name="metadata", rules=RULES)
    with pytest.raises(PayloadTooLarge):
        admission.validate_document({"a": ["x" * 50] * 5}, field_name="metadata", rules=RULES)


@pytest.mark.parametrize("name", ["", "1A", "A B", "A=B", "Ä", "A" * 200])
def test_invalid_environment_names_are_rejected(name):
    with pytest.raises(InvalidRequest):
        admission.validate_environment({name: "x"}, RULES)


@pytest.mark.parametrize("key", ["", "a b", "ä", "a\n", "x" * 256])
def test_invalid_idempotency_keys_are_rejected(key):
    assert admission.validate_idempotency_key(None) is None
    assert admission.validate_idempotency_key("k-1") == "k-1"
    with pytest.raises(InvalidRequest):
        admission.validate_idempotency_key(key)


@pytest.mark.parametrize("seconds", [-1, 0, float("nan"), float("inf"), 1e300])
def test_invalid_durations_are_rejected(seconds):
    with pytest.raises(InvalidRequest):
        admission.validate_duration(seconds, field_name="timeout", rules=RULES)


def test_delay_may_be_zero_or_omitted():
    assert admission.validate_duration(0, field_name="delay", rules=RULES, zero=True) == timedelta(0)
    assert admission.validate_duration(1.5, field_name="delay", rules=RULES) == timedelta(seconds=1.5)
    assert admission.validate_duration(None, field_name="delay", rules=RULES) is None


@pytest.mark.parametrize(
    "value",
    [
        datetime(2030, 1, 1),
        datetime(2099, 1, 1, tzinfo=UTC),
        datetime.max.replace(tzinfo=UTC),
        datetime.min.replace(tzinfo=UTC),
    ],
)
def test_naive_or_distant_timestamps_are_rejected(value):
    assert admission.validate_timestamp(NOW, field_name="run_at", now=NOW, rules=RULES) == NOW
    with pytest.raises(InvalidRequest):
        admission.validate_timestamp(value, field_name="run_at", now=NOW, rules=RULES)
