"""Test how text is made storable at the database boundary."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.sql.db.text import encode_json, is_storable, require_storable, sanitize_text
from oah.errors import InvalidRequest

any_text = st.text(alphabet=st.characters(codec=None))
"""Arbitrary text, including surrogates."""


@given(any_text)
def test_cleaning_yields_valid_text_and_preserves_valid_input(text: str) -> None:
    assert is_storable(sanitize_text(text))
    if is_storable(text):
        assert sanitize_text(text) == text


def test_cleaning_replaces_only_unstorable_characters() -> None:
    assert sanitize_text("a\0b") == "a\ufffdb"
    assert sanitize_text("x\ud83d\ude00y") == "x\U0001f600y", "a pair of surrogates is one character"
    assert "\ufffd" in sanitize_text("\udcff")


def test_unstorable_input_error_names_field() -> None:
    with pytest.raises(InvalidRequest, match="title"):
        require_storable(input="fine", title="\0")
    with pytest.raises(InvalidRequest, match="metadata"):
        encode_json("metadata", {"a": ["\ud800"]})
    with pytest.raises(InvalidRequest, match="metadata"):
        encode_json("metadata", {"a": object()})
    assert encode_json("metadata", {}) == "{}"
    assert encode_json("metadata", {"backslash": "\\u0000 spelled out"})
