"""Piped input of `oah exec` is context or answers, and never both."""

import os
import select
import sys
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from oah.cli.commands.start import standard_input
from oah.cli.commands.start.run_follower import RunFollower
from oah.cli.commands.start.standard_input import StandardInput
from oah.cli.display.confirmation import confirm
from oah.cli.errors import OneLineErrors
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
    with pytest.raises(InvalidRequest, match="not valid UTF-8"):
        StandardInput(None).read_context(lambda: True)


@pytest.fixture
def type_text(monkeypatch):
    """Make standard input a terminal, and return a function that types complete lines into it."""
    keyboard, terminal = os.openpty()

    def type_lines(text):
        os.write(keyboard, text.encode())
        assert select.select([terminal], [], [], 30)[0]

    with open(terminal) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        yield type_lines
    os.close(keyboard)


def answer_one_question(stdin, labels=("Yes", "No")):
    choices = [{"key": str(number), "words": words} for number, words in enumerate(labels, 1)]
    text = "\n".join(["rm -r keep", *(f"  {each['key']}. {each['words']}" for each in choices)])
    question = {"number": 1, "kind": "permission", "name": "permission", "text": text, "choices": choices}
    sent = []
    client = SimpleNamespace(
        stream=lambda run_id, after: [SimpleNamespace(type="run.waiting_tool", data={})],
        run=lambda run_id: {"question": {**question, "answered": False, "free": False, "until": None}},
        send_input=lambda run_id, answer, question: sent.append(answer),
    )
    RunFollower(client, "run_1", stdin, approve=False, quiet=False, shared=False).follow()
    return sent


def test_text_typed_before_a_question_does_not_answer_it(type_text, monkeypatch):
    type_text("1\n")
    monkeypatch.setattr(click, "echo", lambda text="", **_: "rm -r keep" in text and type_text("2\n"))
    assert answer_one_question(StandardInput(None)) == ["2"]


@pytest.mark.parametrize(("typed", "key"), [("1", "3"), ("2", "2"), ("3", "1"), ("no", "no")])
def test_terminal_numbers_yes_first_whatever_the_programs_order(type_text, monkeypatch, typed, key):
    def echo(text="", **_):
        if "rm -r keep" in text:
            assert "1: Yes\n  2: Yes, always\n  3: No\n" in text
            assert "1. No" not in text and "3. Yes" not in text
            type_text(f"{typed}\n")

    monkeypatch.setattr(click, "echo", echo)
    assert answer_one_question(StandardInput(None), ("No", "Yes, always", "Yes")) == [key]


def test_piped_number_keeps_the_programs_meaning(pipe):
    pipe.write("1\n")
    assert answer_one_question(StandardInput(None), ("No", "Yes")) == ["1"]


def test_piped_answers_are_kept_for_their_questions(pipe):
    pipe.write("1\n2\n")
    stdin = StandardInput(None)
    assert [answer_one_question(stdin), answer_one_question(stdin)] == [["1"], ["2"]]


def test_text_typed_before_a_confirmation_does_not_answer_it(type_text, monkeypatch):
    type_text("y\n")
    monkeypatch.setattr(click.termui, "visible_prompt_func", lambda _: type_text("n\n") or sys.stdin.readline())
    assert confirm("Cancel 3 run(s)?") is False


@pytest.mark.parametrize(
    ("mode", "position", "context", "left", "notice"),
    [
        (None, 0, "a.py\nyes\n", b"", "added 2 line(s) of standard input to the prompt; in a shell loop, pass --stdin"),
        (None, 5, "", b"yes\n", "ignoring a partly read file on standard input; pass --stdin=prompt"),
        (None, 9, "", b"", ""),
        ("prompt", 5, "yes\n", b"", ""),
    ],
)
def test_partly_read_file_is_left_to_the_loop(monkeypatch, tmp_path, capsys, mode, position, context, left, notice):
    monkeypatch.setattr(standard_input, "_open_terminal", lambda: None)
    (tmp_path / "list").write_text("a.py\nyes\n")
    with open(tmp_path / "list", "rb", buffering=0) as file:
        monkeypatch.setattr(sys, "stdin", file)
        file.seek(position)
        stdin = StandardInput(mode)
        assert (stdin.read_context(lambda: True), first_answer(stdin), file.read()) == (context, None, left)
    printed = capsys.readouterr().err
    assert printed.startswith(notice) if notice else not printed


def test_lost_worker_is_mentioned(capsys):
    client = SimpleNamespace(stream=lambda run_id, after: [SimpleNamespace(type="run.recovered", attempt=1, data={})])
    RunFollower(client, "run_1", StandardInput("ignore"), approve=False, quiet=False, shared=False).follow()
    assert "attempt 1 lost its worker" in capsys.readouterr().err


def test_output_of_a_step_starts_on_a_new_line(capsys):
    events = [
        SimpleNamespace(type="run.output", data={"text": "Done."}),
        SimpleNamespace(type="run.step_started", data={"kind": "step", "name": "check"}),
        SimpleNamespace(type="run.output", data={"text": "3 passed\n"}),
    ]
    client = SimpleNamespace(stream=lambda run_id, after: events)
    RunFollower(client, "run_1", StandardInput("ignore"), approve=False, quiet=False, shared=False).follow()
    assert capsys.readouterr().err == "Done.\n3 passed\n"


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        ("```\nExit code 1\nno such file\n```", ": no such file"),
        ([{"type": "text", "text": "no such file"}], ": no such file"),
        ({"formatted_output": "", "exit_code": 2}, ": exit code 2"),
        (None, ""),
    ],
)
def test_failed_call_shows_its_reason(capsys, output, reason):
    step = {"kind": "tool", "name": "Bash", "outcome": "failed", "data": {"output": output}}
    client = SimpleNamespace(stream=lambda run_id, after: [SimpleNamespace(type="run.step_finished", data=step)])
    RunFollower(client, "run_1", StandardInput("ignore"), approve=False, quiet=False, shared=False).follow()
    assert capsys.readouterr().err == f"> Bash: failed{reason}\n"


@pytest.mark.parametrize(("typed", "code", "has_hint"), [("", 2, True), ("n\n", 0, False)])
def test_question_without_any_answer_is_a_usage_error_that_names_yes(typed, code, has_hint):
    result = CliRunner().invoke(OneLineErrors("ask", callback=lambda: confirm("Delete?")), input=typed)
    assert (result.exit_code, "--yes" in result.stderr) == (code, has_hint)


def test_question_with_closed_input_is_a_usage_error(monkeypatch):
    monkeypatch.setattr(sys, "stdin", None)
    with pytest.raises(InvalidRequest, match="has no answer"):
        confirm("Delete?")


def test_interrupt_of_a_question_without_a_terminal_is_no_usage_error():
    def interrupt(prompt):
        raise KeyboardInterrupt

    def ask():
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("click.termui.visible_prompt_func", interrupt)
            confirm("Delete?")

    assert CliRunner().invoke(OneLineErrors("ask", callback=ask)).exit_code == 130
