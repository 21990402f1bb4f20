"""A caller's text cannot put control characters on an administrator's terminal."""

import pytest
from pydantic import TypeAdapter, ValidationError

from oah.api.schemas.requests import SessionKey
from oah.cli.display.output import print_fields


def test_names_and_values_are_one_printable_line(capsys):
    print_fields({"metadata": {"a\x1b]0;x\x07\nb": "c\x9b\nd"}})
    assert capsys.readouterr().out == "metadata.a ]0;x  b  c  d\n"


@pytest.mark.parametrize("character", ["\x1b", "\n"])
def test_session_key_has_no_control_character(character):
    with pytest.raises(ValidationError, match="control character"):
        TypeAdapter(SessionKey).validate_python(f"ticket{character}")
