"""Tests for extracting and streaming a reply from the screen."""

from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.screens.partial_reply import PartialReply
from oah.core.dialogue.screens.reply import ReplyRules, extract_reply, is_reply_truncated
from oah.core.dialogue.terminal.screen import Screen
from tests.support.samples.screens import COMPOSER, PROMPT, composed, pattern, screen

REPLY_RULES = ReplyRules(echo=pattern(r"^> (.*)$"), begin=pattern(r"^● (.*)$"), noise=(pattern("^✻ "),))


def read_reply_text(shown: Screen, text: str = "hello", *, rules: ReplyRules = REPLY_RULES, mark: int = 0) -> str:
    return extract_reply(shown, text, rules, COMPOSER, mark=mark)


def test_reply_is_text_between_echo_and_composer() -> None:
    shown = composed(above="old\n> hello\n\n● first\n  second\n✻ Cooked for 2s\n")
    assert read_reply_text(shown) == "first\nsecond"


def test_wrapped_echo_is_recognised() -> None:
    shown = composed(above="> a long text that was\n> wrapped\n● answer")
    assert read_reply_text(shown, "a long text that was wrapped") == "answer"


def test_reply_quoting_input_is_kept_intact() -> None:
    assert read_reply_text(composed(above="> hello\n● you said hello\n  hello again")) == "you said hello\nhello again"


def test_text_before_mark_is_ignored() -> None:
    shown = composed(above="● an old answer\n> hello\n● new")
    assert read_reply_text(shown, mark=1) == "new"


def test_reply_longer_than_scrollback_returns_tail() -> None:
    lines = composed(above="  row 9\n✻ Cooked for 2s\n").lines
    shown = Screen(lines=lines, columns=80, above=("  row 7", "  row 8"), scrolled=90)
    assert read_reply_text(shown, mark=10) == "row 7\nrow 8\nrow 9"
    assert is_reply_truncated(shown, "hello", REPLY_RULES, COMPOSER, mark=10)
    assert read_reply_text(shown, mark=88) == ""


def test_reply_includes_scrollback() -> None:
    lines = composed(above="  tail").lines
    shown = Screen(lines=lines, columns=80, above=("> hello", "● head", "  middle"), scrolled=3)
    assert read_reply_text(shown) == "head\nmiddle\ntail"


def test_alternate_screen_returns_visible_reply() -> None:
    shown = Screen(lines=composed(above="  still\n  here").lines, columns=80, alternate=True)
    assert read_reply_text(shown) == "still\nhere"


def test_reply_is_extracted_at_plain_prompt() -> None:
    rules = ReplyRules(echo=pattern(r"^\$ (.*)$"))
    shown = screen("$ old\nx\n$ ls\nfile a\nfile b\n$ ")
    assert extract_reply(shown, "ls", rules, PROMPT, mark=2) == "file a\nfile b"


def test_missing_reply_is_empty() -> None:
    assert read_reply_text(composed(above="> hello")) == ""
    assert read_reply_text(composed()) == ""


# Streaming


def test_lines_are_emitted_once_stable() -> None:
    growing = PartialReply()
    assert growing.update("a") == ""
    assert growing.update("a\nb") == "a\n"
    assert growing.update("a\nbc\nd") == ""
    assert growing.update("a\nbc\nd") == "bc\n"
    assert growing.finish("a\nbc\nd") == "d"


def test_redrawn_reply_is_emitted_in_final_form() -> None:
    growing = PartialReply()
    growing.update("a\nb\nc")
    assert growing.update("a\nb\nc") == "a\nb\n"
    assert growing.update("x\ny\nz") == ""
    assert growing.finish("x\ny\nz") == "\nx\ny\nz"


@given(st.lists(st.text(alphabet="ab\n", max_size=6), max_size=8))
def test_append_only_reply_is_streamed_exactly(parts: list[str]) -> None:
    growing, reply_, shown = PartialReply(), "", ""
    for part in parts:
        reply_ += part
        shown += growing.update(reply_)
    assert shown + growing.finish(reply_) == reply_
