"""Convert an answer to an agent's question into keystrokes."""

from collections.abc import Mapping
from dataclasses import dataclass

from oah.core.dialogue.input.injection import InjectionRules, sanitize_input
from oah.core.dialogue.screens.menu import Menu
from oah.core.model.runs.question import Question

_NAMED_KEYS = {
    "<enter>": b"\r",
    "<esc>": b"\x1b",
    "<tab>": b"\t",
    "<space>": b" ",
    "<up>": b"\x1b[A",
    "<down>": b"\x1b[B",
    "<right>": b"\x1b[C",
    "<left>": b"\x1b[D",
}
_MAX_NAMED_KEYS = 50


@dataclass(frozen=True, slots=True)
class AnswerKeys:
    """Input to send with pauses in between: each of `moves`, then `text`, then `key`. Any part may be empty."""

    text: bytes = b""
    key: bytes = b""
    moves: tuple[bytes, ...] = ()


def build_answer_keys(
    question: Question,
    answer: str,
    keys: Mapping[str, Mapping[str, str]],
    rules: InjectionRules,
    menu: Menu | None = None,
    *,
    reads_lines: bool = False,
) -> AnswerKeys | None:
    """Return the keystrokes for an answer, or None if the question does not accept it.

    `keys` maps a dialog name and a choice's key or `LABEL PREFIX*` to the input to type instead of the key. Free text
    is sanitized, joined into one line and submitted, unless it consists of key names such as `<enter>`. A program
    that `reads_lines` would never see a choice's key without Enter.
    """
    choice = question.match_choice(answer)
    line = " ".join(sanitize_input(answer).split())
    if menu is not None and (choice is not None or (menu.takes_text and line)):
        chosen, own = question.split_answer(line)
        return AnswerKeys(key=b"\r", moves=menu.keys_for(chosen, own.encode("utf-8", "replace")))
    if choice is not None:
        overrides = keys.get(question.name, {})
        by_label = (
            text for name, text in overrides.items() if name.endswith("*") and choice.words.startswith(name[:-1])
        )
        typed = f"{choice.key}\r" if reads_lines else choice.key
        return AnswerKeys(key=overrides.get(choice.key, next(by_label, typed)).encode())
    names = line.lower().replace("><", "> <").split()
    if question.free and 0 < len(names) <= _MAX_NAMED_KEYS and all(name in _NAMED_KEYS for name in names):
        return AnswerKeys(moves=tuple(_NAMED_KEYS[name] for name in names))
    return AnswerKeys(line.encode("utf-8", "replace"), rules.submit) if question.free and line else None
