"""Ask questions in a terminal so that only text typed after a question can answer it."""

import os
import sys
import termios
from contextlib import suppress

import click

from oah.cli.errors import print_warning
from oah.errors import InvalidRequest


def discard_typed_input(descriptor: int) -> None:
    """Discard a terminal's unread input, including an unfinished line. Pipes and files are left alone."""
    with suppress(OSError):
        if os.tcgetpgrp(descriptor) not in (0, os.getpgrp()):
            return  # The input belongs to the foreground job, and flushing it would stop this process.
    with suppress(termios.error):
        termios.tcflush(descriptor, termios.TCIFLUSH)


def confirm(question: str, *, abort: bool = False) -> bool:
    """Ask for yes or no on standard error. With `abort`, a refusal raises click.Abort.

    Raises InvalidRequest if standard input is not a terminal and ends without an answer.
    """
    no_answer = InvalidRequest("standard input has no answer", hint="confirm with --yes")
    if sys.stdin is None:  # The caller has closed it.
        raise no_answer
    with suppress(OSError, ValueError):  # It may have no descriptor.
        discard_typed_input(sys.stdin.fileno())
    try:
        agreed = click.confirm(question, err=True)
    except click.Abort as error:
        if isinstance(error.__context__, EOFError) and not sys.stdin.isatty():
            click.echo(err=True)
            raise no_answer from None
        raise
    if abort and not agreed:
        raise click.Abort
    return agreed


def warn_of_unlisted(count: int, noun: str) -> None:
    """Say how many items a confirmed action has left alone, because they started to match after its question."""
    if count:
        print_warning(f"{count} more {noun}(s) match now, and were left alone; repeat the command to include them")
