"""A patch cannot hide or reorder its own lines in a terminal, and stays exact in a pipe."""

import sys

import pytest

from oah.cli.display.patch_output import print_patch


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (b"+echo HIDDEN #\x1b[2K\x1b[1A", r"+echo HIDDEN #\x1b[2K\x1b[1A"),
        (b"+bad\r+good\x08\x0c", r"+bad\r+good\x08\x0c"),
        ("+a\u202eb\u2066\u200b\x9b".encode(), r"+a\u202eb\u2066\u200b\x9b"),
        (b"+Latin-1 \x9b\xe9", r"+Latin-1 \x9b\xe9"),
        (b"+changed\r", r"+changed\r"),
        (b" unchanged\r", " unchanged"),
        ("+\tcafé 日本".encode(), "+\tcafé 日本"),
    ],
)
def test_terminal_shows_every_character_and_a_pipe_gets_the_bytes(capsysbinary, monkeypatch, line, shown):
    print_patch(line + b"\n")
    assert capsysbinary.readouterr().out == line + b"\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_patch(line + b"\n")
    assert capsysbinary.readouterr().out.decode() == f"{shown}\n"
