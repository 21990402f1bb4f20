"""Piped input of `oah exec` is context or answers, and never both."""

import os
import sys

import pytest

from oah.cli.commands.start import standard_input
from oah.cli.commands.start.standard_input import StandardInput
from oah.errors import InvalidRequest

TABLE = "1\n2\ntotal\n"


@pytest.fixture
def pipe(monkeypatch):
    monkeypatch.setattr(standard_input, "SILENCE_SECONDS", 0.01)
    monkeypatch.setattr(standard_input, "_open_terminal", lambda: None)
    reader, writer = os.pipe()
    with open(reader) as stdin, open(writer, "w", buffering=1) as file:
        monkeypatch.setattr(sys, "stdin", stdin)
        yield file


def first_answer(stdin, *, approves=True):
    try:
        return stdin.read_answer(lambda: True, approves=approves)
    except EOFError:
        return None


@pytest.mark.parametrize(
    ("mode", "for_model", "text", "context", "answer"),
    [
        (None, True, TABLE, TABLE, None),
        (None, True, "Yes\r\n2\n", "", "Yes"),
        (None, True, "no", "", "no"),
        (None, True, "", "", None),
        (None, False, TABLE, "", None),
        (None, False, "1\ntotal", "", None),
        ("prompt", True, "yes\n", "yes\n", None),
        ("answers", True, TABLE, "", "1"),
        ("ignore", True, "yes\n", "", None),
    ],
)
def test_piped_text(pipe, mode, for_model, text, context, answer):
    pipe.write(text)
    pipe.close()
    stdin = StandardInput(mode)
    assert (stdin.read_context(lambda: for_model), first_answer(stdin)) == (context, answer)


def test_empty_input_needs_no_profile(pipe, monkeypatch):
    pipe.close()
    assert StandardInput(None).read_context(pytest.fail) == ""
    with open(os.devnull) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        assert StandardInput(None).read_context(pytest.fail) == ""


def test_script_leaves_the_callers_input_unread(pipe):
    pipe.write(TABLE)
    pipe.close()
    assert (StandardInput(None).read_context(lambda: False), sys.stdin.read()) == ("", TABLE)


@pytest.mark.parametrize(("late", "answer"), [("yes\n", "yes"), (TABLE, None)])
def test_silent_pipe_does_not_hang_and_later_text_approves_nothing(pipe, capsys, late, answer):
    stdin = StandardInput(None)
    assert stdin.read_context(lambda: True) == ""
    assert "--stdin=prompt" in capsys.readouterr().err
    pipe.write(late)
    assert first_answer(stdin) == answer


def test_script_gets_any_text_as_its_answer(pipe):
    pipe.write("push to main\n")
    assert first_answer(StandardInput(None), approves=False) == "push to main"


def test_endless_yes_counts_as_answers():
    assert standard_input.has_only_answers(b"yes\n" * 20_000 + b"ye")


def test_invalid_bytes_in_a_log_are_escaped(pipe, capsys):
    pipe.buffer.write(b"caf\xe9 caf\xc3\xa9\n")
    pipe.close()
    assert StandardInput(None).read_context(lambda: True) == "caf\\xe9 café\n"
    assert "line 1" in capsys.readouterr().err


def test_binary_input_is_refused(pipe):
    pipe.buffer.write(b"\x89PNG\r\n\x1a\n\0")
    pipe.close()
    with pytest.raises(InvalidRequest, match="not UTF-8"):
        StandardInput(None).read_context(lambda: True)
