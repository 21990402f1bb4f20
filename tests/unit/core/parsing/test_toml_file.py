"""Test the TOML files for which the standard library would need quadratic time."""

import pytest

from oah.core.parsing.toml_file import read_as_json


def test_configuration_with_a_very_long_key_is_refused():
    assert read_as_json('a."b.c" = 2026-01-02') == {"a": {"b.c": "2026-01-02"}}
    with pytest.raises(ValueError, match="more than 64 parts"):
        read_as_json(f"{'a.' * 100}a = 1")
