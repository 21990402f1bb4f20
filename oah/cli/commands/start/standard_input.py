"""Use the standard input of `oah exec` as context for the prompt, or as answers to the agent's questions."""

import fcntl
import os
import re
import select
import stat
import sys
import termios
from collections.abc import Callable
from contextlib import suppress

import click

from oah.cli.display.confirmation import discard_typed_input
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import MAX_INPUT_BYTES
from oah.core.parsing.text import decode_text
from oah.errors import InvalidRequest, PayloadTooLarge

SILENCE_SECONDS = 3.0
_POLL_SECONDS = 1.0
_CHUNK_BYTES = 65_536
_ANSWER = re.compile(
    rb"(?i)|[1-9]|y|n|yes|no|always|never|allow( once| always)?|deny|reject|cancel|/skip|/decline"
    rb"|(<(up|down|enter|esc)> ?)+|(yes|no), (proceed|allow|and|suggest)\b.*|(always|never): .*"
)


def has_only_answers(data: bytes) -> bool:
    """Return whether each line is an answer such as `yes` or `2`."""
    lines = data.removeprefix(b"\xef\xbb\xbf").splitlines()
    if len(lines) > 1 and lines[-2].startswith(lines[-1]):  # The output of `yes` may be read up to any byte.
        lines.pop()
    return all(_ANSWER.fullmatch(line.strip()) for line in lines)


class StandardInput:
    """Reads standard input in the `--stdin` mode, or by its content if `mode` is None."""

    def __init__(self, mode: str | None) -> None:
        self._mode = mode
        self._buffer = b""
        self._at_end = self._has_other_text = False
        self._descriptor: int | None = None
        with suppress(OSError, ValueError, AttributeError):  # Standard input may be closed.
            self._descriptor = None if mode == "ignore" else sys.stdin.fileno()

    @property
    def is_terminal(self) -> bool:
        """Whether answers come from a terminal."""
        return self._descriptor is not None and os.isatty(self._descriptor)

    def read_context(self, is_for_model: Callable[[], bool]) -> str:
        """Return the text to add to the prompt. A script would execute that text, so it gets none by default."""
        if self._descriptor is None or self._mode == "answers":
            return ""
        if self._mode is None and not self._has_context(is_for_model):
            return ""
        while self._fill(SILENCE_SECONDS):
            pass
        if not self._at_end:
            click.echo("waiting for the end of standard input; pass --stdin=ignore to skip it", err=True)
        while self._fill(None):
            pass
        text = _decode(self._buffer)
        if self._mode is None:
            added = f"added {len(text.splitlines())} line(s) of standard input to the prompt"
            click.echo(f"{added}; in a shell loop, pass --stdin=ignore", err=True)
        self._buffer, self._at_end, self._descriptor = b"", False, _open_terminal()
        return text

    def _has_context(self, is_for_model: Callable[[], bool]) -> bool:
        """Return whether standard input holds text to add to the prompt.

        A partly read file is ignored, because it probably feeds a shell loop such as `while read`.
        """
        assert self._descriptor is not None
        if self.is_terminal or self._is_empty() or not is_for_model():
            return False
        status = os.fstat(self._descriptor)
        if stat.S_ISREG(status.st_mode) and (position := os.lseek(self._descriptor, 0, os.SEEK_CUR)):
            if position < status.st_size:
                click.echo("ignoring a partly read file on standard input; pass --stdin=prompt to send it", err=True)
            self._descriptor = _open_terminal()
            return False
        return self._starts_with_context()

    def _is_empty(self) -> bool:
        """Detect /dev/null and a closed, empty pipe without reading, because the input may be the caller's."""
        assert self._descriptor is not None
        status = os.fstat(self._descriptor)
        if stat.S_ISFIFO(status.st_mode) and select.select([self._descriptor], [], [], 0)[0]:
            return not any(fcntl.ioctl(self._descriptor, termios.FIONREAD, bytes(4)))
        return os.path.samestat(status, os.stat(os.devnull))

    def _starts_with_context(self) -> bool:
        while has_only_answers(self._buffer) and len(self._buffer) < _CHUNK_BYTES and self._fill(SILENCE_SECONDS):
            pass
        if not has_only_answers(self._buffer):
            return True
        if self._buffer.strip():
            click.echo("using standard input as answers; pass --stdin=prompt to send it to the agent", err=True)
        elif not self._at_end:
            print_warning(f"no standard input within {SILENCE_SECONDS:g} s; pass --stdin=prompt to wait for it")
        return False

    def discard_typed(self) -> None:
        """Discard the text typed in a terminal so far. Call this before showing a question."""
        if self._descriptor is not None and self.is_terminal:
            self._buffer = b""
            discard_typed_input(self._descriptor)

    def read_answer(self, is_open: Callable[[], bool], *, approves: bool) -> str | None:
        """Return the next line, or None once the question is no longer open. Raises EOFError or OSError.

        If the question `approves` something, a pipe that has carried other text than answers counts as ended.
        """
        if self.is_terminal:
            click.echo("answer: ", nl=False, err=True)
        while b"\n" not in self._buffer and not self._at_end and self._descriptor is not None:
            if not self._fill(_POLL_SECONDS) and not is_open():
                return None
        if approves and self._mode is None and not self.is_terminal:
            self._has_other_text |= not has_only_answers(self._buffer)
            if self._has_other_text:
                print_warning("standard input has other text than answers; pass --stdin=answers or --stdin=prompt")
                raise EOFError
        if not self._buffer:
            raise EOFError
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode("utf-8-sig", "replace").strip()

    def _fill(self, seconds: float | None) -> bool:
        """Wait for more input, and return whether any arrived."""
        if self._descriptor is None or self._at_end or not select.select([self._descriptor], [], [], seconds)[0]:
            return False
        try:
            data = os.read(self._descriptor, _CHUNK_BYTES)
        except OSError:  # nohup leaves standard input unreadable.
            data = b""
        self._buffer, self._at_end = self._buffer + data, not data
        if len(self._buffer) > MAX_INPUT_BYTES:
            raise PayloadTooLarge(f"standard input exceeds {MAX_INPUT_BYTES} bytes", code="input_too_large")
        return bool(data)


def _decode(data: bytes) -> str:
    """Decode piped text. A log or a diff may mix encodings, so only binary data is refused."""
    try:
        return decode_text(data, source="standard input")
    except InvalidRequest as error:
        if b"\0" in data:
            raise InvalidRequest(error.message, hint="send a binary file with --attach") from None
        print_warning(f"{error.message}; invalid bytes are sent as \\xNN")
        return data.decode(errors="backslashreplace")


def _open_terminal() -> int | None:
    """Open the terminal for answers, if this command is in its foreground."""
    with suppress(OSError):
        descriptor = os.open("/dev/tty", os.O_RDONLY)
        if os.tcgetpgrp(descriptor) == os.getpgrp():
            return descriptor
        os.close(descriptor)
    return None
