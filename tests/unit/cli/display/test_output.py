"""A caller's text cannot put control characters on an administrator's terminal."""

import sys

import pytest
from pydantic import TypeAdapter, ValidationError

from oah.api.schemas.requests import SessionKey
from oah.cli.display.output import format_cell, print_fields, print_reply


def test_names_and_values_are_one_printable_line(capsys):
    print_fields({"metadata": {"a\x1b]0;x\x07\nb": "c\x9b\nd"}})
    assert capsys.readouterr().out == "metadata.a ]0;x  b  c  d\n"


@pytest.mark.parametrize("character", ["\x1b", "\n"])
def test_session_key_has_no_control_character(character):
    with pytest.raises(ValidationError, match="control character"):
        TypeAdapter(SessionKey).validate_python(f"ticket{character}")


@pytest.mark.parametrize("reply", ["a\x1b[2J\x1b]0;title\x07\tb\n", b"a\x1b[2J\x1b]0;title\x07\tb\n"])
@pytest.mark.parametrize("is_terminal", [False, True])
def test_reply_has_its_control_codes_only_in_a_pipe(capsys, monkeypatch, reply, is_terminal):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    print_reply(reply)
    printed = capsys.readouterr().out
    assert printed.endswith("\tb\n")
    assert ("\x1b[2J\x1b]0;title\x07" in printed, "\x1b" in printed) == (not is_terminal, not is_terminal)


def test_missing_value_is_a_dash_also_inside_a_table():
    assert (format_cell(None), format_cell({"session": None, "attempt": 0})) == ("-", "session=-,attempt=0")
