"""Find regular expressions that need more than linear time, by giving them long texts built from their own parts.

A linear pattern needs about a millisecond for such a text, and a quadratic one needs seconds.
"""

import ast
import importlib
import random
import re
import signal
from contextlib import contextmanager
from re import _compiler, _constants, _parser

from tests.support.source import ROOT

LENGTH = 100_000
CPU_SECONDS = 1.0
_SAMPLES = 3
_ALPHABET = " \t\naA0_-./:=,'\"<([`*#\\"
_SEARCHES = {"search", "sub", "subn", "split", "findall", "finditer"}
_MATCHES = {"match", "fullmatch"}
_REPEATS = (_constants.MAX_REPEAT, _constants.MIN_REPEAT, _constants.POSSESSIVE_REPEAT)
_CHARACTERS = (_constants.IN, _constants.ANY, _constants.NOT_LITERAL)


class Runaway(BaseException):
    """A call has not ended within its generous CPU limit."""


@contextmanager
def limit_cpu(seconds=CPU_SECONDS):
    """Raise `Runaway` in the main thread. The timer counts CPU time, so a busy machine does not shorten it."""

    def interrupt(*_):
        raise Runaway

    previous = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def find_runaway_text(pattern, methods=("search",)):
    """Return the start of a text on which a pattern runs away, or None."""
    for text in _build_texts(pattern):
        given = text if isinstance(pattern.pattern, str) else text.encode(errors="replace")
        try:
            with limit_cpu():
                for method in methods:
                    pattern.subn(given[:0], given) if method == "search" else getattr(pattern, method)(given)
        except Runaway:
            return text[:40]
    return None


def _build_texts(pattern):
    """Repeat each part that the pattern repeats, alone and with all that precedes it, and end with a mismatch."""
    chance, parts = random.Random(1), {}
    source = pattern.pattern if isinstance(pattern.pattern, str) else pattern.pattern.decode("latin-1")
    for _ in range(_SAMPLES * (1 + min(source.count("|"), 3))):
        sampler = _Sampler(chance, sorted({*_ALPHABET, *source}), pattern.flags & re.DOTALL, parts)
        sampler.walk(_parser.parse(source, pattern.flags))
    return [f"{start}{part * (LENGTH // len(part))}\0\n\n!" for start, part in parts if part]


class _Sampler:
    """Builds one random match. It adds each repeatable part to `parts`, with the text before it."""

    def __init__(self, chance, alphabet, flags, parts):
        self._chance, self._alphabet, self._flags, self._parts = chance, alphabet, flags, parts
        self._text = ""

    def walk(self, items):
        for kind, value in items:
            if kind is _constants.LITERAL:
                self._text += chr(value)
            elif kind in _CHARACTERS:
                self._text += self._chance.choice(self._list_characters(items, (kind, value)))
            elif kind is _constants.BRANCH:
                self.walk(self._chance.choice(value[1]))
            elif kind in (_constants.SUBPATTERN, _constants.ATOMIC_GROUP):
                self.walk(value[-1] if kind is _constants.SUBPATTERN else value)
            elif kind in _REPEATS:
                self._repeat(*value)

    def _repeat(self, least, most, body):
        start = self._text
        self.walk(body)
        part = self._text[len(start) :]
        if most == _constants.MAXREPEAT:
            parts = [
                part,
                *(each for each in " \na" if len(body) == 1 and each in self._list_characters(body, body[0])),
            ]
            self._parts.update(dict.fromkeys([*((start, each) for each in parts), ("", start + part)]))
        self._text = start + part * max(least, self._chance.randrange(2))

    def _list_characters(self, items, item):
        if item[0] not in _CHARACTERS:
            return []
        single = _compiler.compile(_parser.SubPattern(items.state, [item]), self._flags)
        return [each for each in self._alphabet if single.match(each)] or ["é"]


def list_patterns(path):
    """Yield the name, the compiled form and the used methods of each pattern that a module defines."""
    calls = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
    calls = [each for each in calls if isinstance(each.func, ast.Attribute) and isinstance(each.func.value, ast.Name)]
    own = [each for each in calls if each.func.value.id == "re" and each.func.attr != "escape"]
    if not own:
        return
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    seen = set()
    for name, value in vars(module).items():
        used = {each.func.attr for each in calls if each.func.value.id == name}
        for pattern in _find_compiled(value):
            seen.add(pattern.pattern)
            yield name, pattern, _choose_methods(used)
    for call in own:
        try:  # A pattern that is built from a function's variables cannot be checked.
            source = eval(compile(ast.Expression(call.args[0]), str(path), "eval"), dict(vars(module)))
        except NameError:
            continue
        if isinstance(source, str | bytes) and source not in seen:
            flags = [
                getattr(re, each.attr)
                for each in ast.walk(call)
                if isinstance(each, ast.Attribute) and each.attr in re.RegexFlag.__members__
            ]
            yield repr(source)[:40], re.compile(source, sum(set(flags))), _choose_methods({call.func.attr})


def _choose_methods(used):
    return sorted(used & _MATCHES) if used & _MATCHES and not used & _SEARCHES else ["search"]


def _find_compiled(value):
    if isinstance(value, re.Pattern):
        yield value
    elif type(value) in (tuple, list, dict):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _find_compiled(each)
